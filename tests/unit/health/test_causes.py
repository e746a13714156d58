"""Tests for root cause diagnosis, with scenarios for each cause and for the precedence between causes."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from drillyard.health.causes import members, quorums, search
from drillyard.health.causes.catalogue import CAUSES, NOT_IN_DRILLS, VERIFY_CAUSES
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.causes.search import find_root_cause
from drillyard.health.causes.state_rules import STATE_RULES
from drillyard.health.checks import evaluate_health
from drillyard.health.exits import ExitedMember
from drillyard.health.facts import DiagnosisInput, WaitTiming
from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.observation import (
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedDiskSpace,
    ObservedLinks,
    ObservedPdMember,
    ObservedPdMembers,
    ObservedPeer,
    ObservedPlacement,
    ObservedProgress,
    ObservedRegion,
    ObservedRegions,
    ObservedStore,
    ObservedTimestamps,
    PeerRole,
    Probe,
    ProbeFailure,
    SelfReportedHealth,
)
from drillyard.model.topology import Role
from tests.support.readiness_scenes import (
    CLUSTER,
    NOW,
    PDS,
    TIKVS,
    healthy_observation,
    make_process,
    members_seen,
    stores_seen,
    with_failure,
    with_reading,
    with_response,
    with_store_entry,
    without_reading,
)

Change = Callable[[Observation], Observation]
NO_WAIT = WaitTiming()
LONG_AGO, JUST_NOW = NOW - 600, NOW - 2


def line(text: str, ago_s: float = 1.0, level: str = "WARN") -> str:
    stamp = datetime.fromtimestamp(NOW - ago_s, UTC).strftime("%Y/%m/%d %H:%M:%S.%f")[:-3]
    return f'[{stamp} +00:00] [{level}] [here.rs:1] ["{text}"]'


def ran_since(at: float, *names: str) -> Change:
    def change(seen: Observation) -> Observation:
        for name in names or (*PDS, *TIKVS):
            seen = with_response(Probe.PROCESS, make_process(True, 100, at), name)(seen)
        return seen

    return change


def gone(name: str, *, signal: int | None = 9, asked: bool = False, code: int | None = None) -> Change:
    by = EndedBy.KILL if asked else EndedBy.UNKNOWN
    how = {"code": code, "signal": signal, "asked": asked, "by": by, "ended_at": NOW - 5}
    seen = make_process(False, started_at=LONG_AGO, **how)
    return with_response(Probe.PROCESS, seen, name)


def paused(name: str) -> Change:
    return with_response(Probe.PROCESS, make_process(True, 100, LONG_AGO, paused=True), name)


def timed_out(name: str, *probes: Probe) -> Change:
    def change(seen: Observation) -> Observation:
        for probe in probes or (Probe.PD_MEMBERS, Probe.PD_SELF, Probe.PD_HEALTH):
            reading = seen.reading(probe, name)
            assert reading is not None
            seen = with_failure(seen, reading, ProbeFailure("timed-out", f"{name}: no answer within 1 s"))
        return seen

    return change


def without_probes(*probes: Probe) -> Change:
    def change(seen: Observation) -> Observation:
        for reading in [one for one in seen.readings if one.probe in probes]:
            seen = without_reading(seen, reading)
        return seen

    return change


NO_LEADER = replace(members_seen(), leader="")
FOREIGN = ObservedPdMembers(CLUSTER + 1, "pd0", members_seen().members)
STRANGER = ObservedPdMembers(
    CLUSTER, "pd9", (*members_seen().members, ObservedPdMember("pd9", ("http://127.0.0.1:1",)))
)
WITHOUT_PD1 = replace(members_seen(), members=tuple(one for one in members_seen().members if one.name != "pd1"))
SHORT = with_response(Probe.MISS_PEER, ObservedCount(1, (2,)))
NO_HEARTBEAT_YET = with_store_entry("tikv1", state="Down", last_heartbeat=0)
UNSERVED = with_response(Probe.DATA_PATH, ObservedDataPath(2, "tikv0", "write", "something odd"))


def end(
    name: str, *lines: str, signal: int | None = None, code: int | None = None, **more: bool | float
) -> ExitedMember:
    role = Role.PD if name in PDS else Role.TIKV
    at, asked, oom = float(more.get("at", NOW - 5)), bool(more.get("asked")), bool(more.get("oom"))
    how = Exit(code, signal, asked, at, is_oom=oom, by=EndedBy.KILL if asked else EndedBy.UNKNOWN)
    return ExitedMember(DeployedMember(name, role, running=False, exit=how), lines)


def with_member(ended: ExitedMember, **changes: object) -> ExitedMember:
    return replace(ended, member=replace(ended.member, **changes))


@dataclass(frozen=True)
class Case:
    name: str
    members: tuple[str, ...]
    changes: tuple[Change, ...]
    words: str = ""
    ends: tuple[ExitedMember, ...] = ()
    logs: dict[str, tuple[str, ...]] = field(default_factory=dict)
    pace: WaitTiming = NO_WAIT

    def facts(self) -> DiagnosisInput:
        seen = ran_since(LONG_AGO)(healthy_observation())
        for change in self.changes:
            seen = change(seen)
        return DiagnosisInput(seen, evaluate_health(seen), self.ends, self.logs, self.pace, " --name x")


BEHIND = with_reading("tikv0", Probe.PROGRESS, ObservedProgress(2, ("tikv2",), ("tikv1",)))
PENDING = with_response(Probe.PENDING_PEER, ObservedCount(1, (2,), stores=(2,)))
UNREACHED = Exit(None, None, False, NOW - 5, by=EndedBy.UNREACHED, error="it refuses connections")
TIFLASH = ObservedStore(9, "h9:3930", "Disconnected", NOW - 40, 0, 1, is_tiflash=True)
CASES = [
    # attached members and pods
    Case(
        "addresses-unreachable",
        ("tikv1",),
        (
            with_response(
                Probe.PROCESS, replace(make_process(True, 100, LONG_AGO), name="tikv1", unreachable=("h:1",)), "tikv1"
            ),
            timed_out("tikv1", Probe.STORE_SELF),
        ),
    ),
    Case("pd-down", ("pd1",), (gone("pd1"),), "refuses", ends=(with_member(end("pd1"), exit=UNREACHED),)),
    Case("store-down", ("tikv1",), (gone("tikv1"),), "refuses", ends=(with_member(end("tikv1"), exit=UNREACHED),)),
    Case(
        "tiflash-down", ("tiflash-9",), (with_response(Probe.STORES, replace(stores_seen(), tiflash=(TIFLASH,))),), "h9"
    ),
    Case(
        "crash-loop",
        ("tikv1",),
        (gone("tikv1"),),
        "after 4 starts",
        ends=(with_member(end("tikv1", code=1), is_in_crash_loop=True, starts=4),),
    ),
    # replication and connectivity problems
    Case("link-cut", ("tikv1",), (BEHIND, with_reading("tikv1", Probe.LINKS, ObservedLinks(("tikv0", "tikv2"))))),
    Case("replica-behind", ("tikv1",), (BEHIND,), "tikv1 is behind its leader tikv0 in region 2"),
    Case(
        "disk-full",
        ("tikv1",),
        (BEHIND, with_reading("tikv1", Probe.SPACE, ObservedDiskSpace(1 << 20, 64 << 20))),
        "1 MiB free",
    ),
    Case("replica-behind", ("tikv1",), (PENDING,), "PD reports lagging replicas on tikv1"),
    Case("disk-full", ("tikv1",), (PENDING, with_reading("tikv1", Probe.SPACE, ObservedDiskSpace(1 << 20, 64 << 20)))),
    Case(
        "link-cut",
        ("tikv1",),
        (with_reading("tikv1", Probe.LINKS, ObservedLinks(("tikv0", "tikv2"))),),
        logs={"pd0": (line("slow fdatasync"),)},
    ),
    Case(
        "bad-certificate",
        ("pd1",),
        (with_reading("pd1", Probe.PD_SELF, ProbeFailure("bad-certificate", "expired")),),
        "expired",
    ),
    Case(
        "not-serving",
        ("tikv1",),
        (ran_since(NOW - 30), timed_out("tikv1", Probe.STORE_SELF), with_store_entry("tikv1", last_heartbeat=NOW + 1)),
    ),
    # exits
    Case("out-of-memory", ("tikv1",), (gone("tikv1"),), ends=(end("tikv1", signal=9, oom=True),)),
    Case("disk-full", ("tikv1",), (gone("tikv1"),), ends=(end("tikv1", "No space left on device", code=1),)),
    Case("killed", ("tikv1",), (gone("tikv1"),), "external signal", ends=(end("tikv1", signal=9),)),
    Case("crashed", ("pd1",), (gone("pd1"),), "SIGSEGV", ends=(end("pd1", signal=11),)),
    Case(
        "stopped",
        ("tikv1",),
        (gone("tikv1", asked=True),),
        "tikv1 is not running: it was killed with `drillyard kill`",
        ends=(end("tikv1", signal=9, asked=True),),
    ),
    Case("unknown", ("tikv1",), (gone("tikv1", signal=None, code=7),), "with code 7", ends=(end("tikv1", code=7),)),
    Case("paused", ("tikv2",), (paused("tikv2"), timed_out("tikv2", Probe.STORE_SELF))),
    # host problems
    Case("machine-slept", (), (SHORT,), "42 s", pace=WaitTiming(50, 1, slept_s=42.0)),
    Case("clock-jump", (), (SHORT,), "was set 90 s back", pace=WaitTiming(5, 1, clock_set_s=-90.0)),
    Case("clock-jump", (), (SHORT,), "was set 3 s forwards", pace=WaitTiming(5, 1, clock_set_s=3.0)),
    Case(
        "clock-jump",
        ("pd0",),
        (SHORT, with_response(Probe.TIMESTAMPS, ObservedTimestamps((999_000_000, 1), (999_000_000, 2)))),
        "1000 s behind",
    ),
    Case("clock-jump", ("pd0",), (with_store_entry("tikv1", last_heartbeat=NOW - 3600),), "3600 s behind"),
    Case("clock-jump", ("pd0",), (with_store_entry("tikv1", last_heartbeat=NOW + 60),), "60 s ahead of"),
    # PD membership, quorum and leadership
    Case("foreign-cluster", ("pd1",), (with_response(Probe.PD_MEMBERS, FOREIGN, "pd1"),)),
    Case(
        "unknown",
        ("pd2", "pd0", "pd1"),
        (with_response(Probe.PD_MEMBERS, STRANGER, "pd2"),),
        "pd9, which Drillyard did not start",
    ),
    Case(
        "pd-quorum-lost",
        ("pd0", "pd2"),
        (gone("pd0", asked=True), paused("pd2"), without_probes(Probe.TIMESTAMPS)),
        "pd0 was killed with `drillyard kill`, pd2 is paused",
        ends=(end("pd0", signal=9, asked=True),),
    ),
    Case(
        "pd-quorum-lost",
        ("pd1", "pd2"),
        (gone("pd1", signal=9), gone("pd2", signal=9)),
        "pd1 was terminated by an external signal",
        ends=(end("pd1", signal=9), end("pd2", signal=9)),
    ),
    Case(
        "pd-quorum-lost",
        ("pd1", "pd2"),
        (
            timed_out("pd1"),
            timed_out("pd2"),
            with_response(Probe.PD_SELF, SelfReportedHealth(False, "HTTP 503"), "pd0"),
        ),
        "pd1 is not responding, pd2 is not responding",
    ),
    Case(
        "region-quorum-lost",
        ("tikv0", "tikv2"),
        (gone("tikv0"), gone("tikv2", asked=True)),
        ends=(end("tikv0", signal=9), end("tikv2", signal=9, asked=True)),
    ),
    Case("pd-no-leader", PDS, (with_response(Probe.PD_MEMBERS, NO_LEADER),)),
    Case(  # the old leader has stepped down, but the other members still report it as leader
        "pd-no-leader",
        PDS,
        (
            with_response(Probe.PD_MEMBERS, NO_LEADER, "pd0"),
            with_response(Probe.PD_SELF, SelfReportedHealth(False, "HTTP 503")),
        ),
    ),
    Case("pd-no-leader", PDS, (with_response(Probe.PD_SELF, SelfReportedHealth(False, "HTTP 503")),)),
    Case(
        "pd-leader-unreachable",
        ("pd1", "pd2"),
        tuple(timed_out(name, Probe.PD_HEALTH) for name in PDS),
        "cannot reach the PD leader pd0",
    ),
    Case(
        "pd-leader-unreachable",
        ("pd1", "pd2"),
        (timed_out("pd1", Probe.PD_HEALTH), timed_out("pd2", Probe.PD_HEALTH)),
        "pd0",
    ),
    # problems in running members
    Case(
        "disk-full",
        ("tikv1",),
        (
            with_response(
                Probe.DATA_PATH, ObservedDataPath(2, "tikv1", "write", "disk full, store 2", is_disk_full=True)
            ),
        ),
        "disk full",
    ),
    Case("disk-full", ("pd1",), (timed_out("pd1"),), logs={"pd1": (line("No space left on device"),)}),
    Case("pd-quota-full", ("pd1",), (UNSERVED,), logs={"pd1": (line("mvcc: database space exceeded"),)}),
    Case("open-files", ("tikv2",), (SHORT,), logs={"tikv2": (line("accept: Too many open files"),)}),
    Case("slow-disk", ("pd0",), (UNSERVED,), "took=2.5s", logs={"pd0": (line("slow fdatasync] [took=2.5s"),)}),
    Case("store-tombstone", ("tikv1",), (with_store_entry("tikv1", state="Tombstone"),)),
    Case(
        "store-tombstone",
        ("tikv1",),
        (with_store_entry("tikv1", gone=True),),
        logs={"tikv1": (line('store heartbeat failed"] [err="store is tombstone'),)},
    ),
    Case(
        "cpu-starved",
        ("tikv0", "tikv2"),
        (ran_since(NOW - 9), *(timed_out(name, Probe.STORE_SELF) for name in TIKVS)),
        "tikv0 and tikv2 waited for a CPU 90% of the time",
        pace=WaitTiming(9, 2, cpu_waits={"pd0": 0.8, "tikv0": 0.6, "tikv1": 0.1, "tikv2": 0.9}),
    ),
    Case(
        "cpu-starved",
        ("pd1",),
        (ran_since(NOW - 5), with_reading("pd1", Probe.LINKS, ObservedLinks(("pd0", "pd2")))),
        pace=WaitTiming(5, 2, cpu_waits={"pd1": 0.9}),
    ),
    Case("pd-removed", ("pd1",), (with_response(Probe.PD_MEMBERS, WITHOUT_PD1),)),
    Case("store-offline", ("tikv1",), (with_store_entry("tikv1", state="Offline"),)),
    Case("store-down", ("tikv1",), (with_store_entry("tikv1", state="Down", last_heartbeat=NOW - 4000),), "4000 s ago"),
    Case(
        "store-disconnected",
        ("tikv1",),
        (with_store_entry("tikv1", state="Disconnected", last_heartbeat=NOW - 21),),
        "21 s",
    ),
    # during a rolling restart, only the store that is catching up
    Case(
        "slow-start",
        ("tikv1",),
        (
            ran_since(NOW - 9, "tikv0"),
            ran_since(NOW - 3, "tikv1"),
            with_response(Probe.PENDING_PEER, ObservedCount(1, (2,), stores=(2,))),
        ),
        "3.0 s ago",
    ),
    # before a store's first heartbeat
    Case("slow-start", ("tikv1",), (ran_since(NOW - 9, "tikv1"), NO_HEARTBEAT_YET), "9.0 s ago"),
    Case(
        "slow-start",
        ("tikv1",),
        (ran_since(NOW - 9, "tikv1"), with_store_entry("tikv1", state="Disconnected", last_heartbeat=NOW - 90)),
    ),
    Case(
        "slow-disk",
        ("tikv1",),
        (ran_since(NOW - 9, "tikv1"), NO_HEARTBEAT_YET),
        logs={"tikv1": (line("slow fdatasync, took=2.5s"),)},
    ),
    Case("store-down", ("tikv1",), (ran_since(NOW - 31, "tikv1"), NO_HEARTBEAT_YET), "no heartbeat yet"),
    Case(
        "store-offline", ("tikv1",), (ran_since(JUST_NOW), with_store_entry("tikv1", state="Offline", last_heartbeat=0))
    ),
    Case(
        "disk-full",
        ("tikv2",),
        (with_response(Probe.PENDING_PEER, ObservedCount(1, (2,))), ran_since(JUST_NOW)),
        "disk is almost full, no snapshot is taken",
        logs={"tikv2": (line("the disk is almost full, no snapshot is taken"),)},
    ),
    Case(
        "low-space",
        ("tikv2",),
        (SHORT, with_store_entry("tikv2", capacity=100, available=10, region_count=200)),
        "10% left",
    ),
    Case(
        "too-few-stores",
        (),
        (SHORT, with_response(Probe.MAX_REPLICAS, ObservedCount(5))),
        "5 replicas per region, but the cluster has only 3",
    ),
    # causes that depend on elapsed time
    Case("not-serving", ("tikv1",), (timed_out("tikv1", Probe.STORE_SELF),), "no answer within 1 s"),
    Case("not-serving", ("pd2",), (timed_out("pd2"),)),
    Case(
        "hang",
        ("tikv1",),
        (ran_since(NOW - 9, "tikv1"), timed_out("tikv1", Probe.STORE_SELF)),
        "no progress for 9 s",
        pace=WaitTiming(9, 8.9),
    ),
    Case(
        "hang",
        ("tikv1",),
        (ran_since(NOW - 9, "tikv1"), timed_out("tikv1", Probe.STORE_SELF)),
        "no progress for 8 s",
        logs={"tikv1": tuple(line(f"trying again, attempt {n}", 8 - n) for n in range(8))},
    ),
    Case(
        "slow-start",
        ("tikv1",),
        (ran_since(NOW - 9, "tikv1"), timed_out("tikv1", Probe.STORE_SELF)),
        "9.0 s ago",
        pace=WaitTiming(9, 2),
    ),
    Case(
        "slow-start",
        ("tikv1",),
        (ran_since(NOW - 9, "tikv1"), timed_out("tikv1", Probe.STORE_SELF)),
        logs={"tikv1": (line("opening", 8), line("replaying", 3))},
    ),
    Case("unknown", ("tikv0",), (UNSERVED,), "the data-path check reports: could not write a key in region 2 on tikv0"),
]


@pytest.mark.parametrize("case", CASES, ids=[f"{at}-{case.name}" for at, case in enumerate(CASES)])
def test_scenario_has_expected_cause(case: Case) -> None:
    cause = find_root_cause(case.facts())
    assert cause is not None
    assert (cause.name, cause.members) == (case.name, case.members), cause
    assert case.words in cause.text
    assert cause.data
    assert cause.fix
    assert not re.search(r"[{}]", cause.text + cause.data + cause.fix), "unfilled placeholder"


LASTING = [case for case in CASES if case.name not in ("cpu-starved", "slow-start", "hang", "unknown")]


@pytest.mark.parametrize("case", LASTING, ids=[f"{at}-{case.name}" for at, case in enumerate(LASTING)])
def test_a_busy_machine_hides_no_lasting_cause(case: Case) -> None:
    busy = replace(case.pace, cpu_waits=dict.fromkeys((*PDS, *TIKVS), 0.9))
    cause = find_root_cause(replace(case, pace=busy).facts())
    assert (cause.name, cause.members) == (case.name, case.members)


@pytest.mark.parametrize("late", [{"pending": (12,)}, {"down": (12,)}])
def test_lagging_replica_missing_from_pd_counts_is_detected(late) -> None:
    region = ObservedRegion(2, tuple(ObservedPeer(10 + at, at, PeerRole.VOTER) for at in (1, 2, 3)), 1, **late)
    cause = find_root_cause(Case("", (), (with_reading("pd0", Probe.REGIONS, ObservedRegions((region,))),)).facts())
    assert (cause.name, cause.members) == ("replica-behind", ("tikv1",))


def test_every_state_rule_has_a_scenario() -> None:
    assert {known.name for known in STATE_RULES} <= {case.name for case in CASES}


@pytest.mark.parametrize("case", CASES, ids=[f"{at}-{case.name}" for at, case in enumerate(CASES)])
def test_suggested_commands_include_cluster_name(case: Case) -> None:
    facts = case.facts()
    cause = find_root_cause(replace(facts, ends=tuple(replace(one, option=" --name x") for one in facts.ends)))
    assert cause is not None
    for command in re.findall(r"`drillyard [^`]*`", cause.fix):
        assert command.endswith((" --name x`", " --help`"))


RECOVERY_FIXES: list[tuple[tuple[Change, ...], str]] = [
    ((gone("pd0", asked=True), paused("pd1")), "`drillyard start pd0 --name x`"),
    (
        (paused("pd0"), paused("pd1"), paused("pd2")),
        "`drillyard resume pd0 --name x` and `drillyard resume pd1 --name x`",
    ),
    (
        (timed_out("pd1"), timed_out("pd2"), with_response(Probe.PD_SELF, SelfReportedHealth(False), "pd0")),
        "find out why pd1 does not respond (`drillyard logs pd1 --name x`)",
    ),
    ((gone("tikv1", asked=True), paused("tikv0")), "`drillyard resume tikv0 --name x`"),
    (tuple(paused(name) for name in ("tikv0", "tikv1")), "`drillyard resume tikv0 --name x`"),
    ((paused("tikv0"),), "`drillyard resume tikv0 --name x`"),
    (tuple(gone(name) for name in (*PDS, *TIKVS)), "`drillyard up --name x`"),
]


@pytest.mark.parametrize(("changes", "fix"), RECOVERY_FIXES)
def test_fix_matches_state_of_each_member(changes: tuple[Change, ...], fix: str) -> None:
    ends_of = tuple(end(name, signal=9) for name in (*PDS, *TIKVS)) if "up" in fix else ()
    cause = find_root_cause(Case("", (), changes, ends=ends_of).facts())
    assert cause is not None
    assert cause.fix.rpartition(": ")[2] == fix


def test_a_healthy_cluster_has_no_cause_whatever_its_logs_say() -> None:
    logs = {name: (line("slow fdatasync"), line("Too many open files")) for name in (*PDS, *TIKVS)}
    seen = healthy_observation()
    assert (
        find_root_cause(DiagnosisInput(seen, evaluate_health(seen), words=logs, pace=WaitTiming(9, 1, slept_s=30)))
        is None
    )


def test_deliberately_stopped_cluster_has_no_cause() -> None:
    names = (*PDS, *TIKVS)
    seen = healthy_observation()
    for name in names:
        seen = gone(name, asked=True, signal=15)(seen)
    asked = tuple(end(name, signal=15, asked=True) for name in names)
    assert find_root_cause(DiagnosisInput(seen, evaluate_health(seen), asked)) is None
    cause = find_root_cause(DiagnosisInput(seen, evaluate_health(seen), (*asked[:-1], end("tikv2", signal=9))))
    assert cause is not None
    assert (cause.name, cause.members) == ("killed", ("tikv2",))


RACE, FULL = 'failed to get timestamp from PD: Other("dropped")', "No space left on device"
MISMATCH = "cluster ID mismatch, local 7 != remote 9"
# Each case is (test ID, expected cause or member, scenario).
PRECEDENCE: list[tuple[str, str, Case]] = [
    (
        "the root cause outranks an earlier exit",
        "cluster-id-mismatch",
        Case(
            "",
            (),
            (gone("tikv0"), gone("tikv1")),
            ends=(end("tikv0", RACE, code=1, at=NOW - 9), end("tikv1", MISMATCH, code=1)),
        ),
    ),
    (
        "the earlier of two similar exits wins",
        "tikv1",
        Case(
            "",
            (),
            (gone("tikv0"), gone("tikv1")),
            ends=(end("tikv0", FULL, code=1), end("tikv1", FULL, code=1, at=NOW - 9)),
        ),
    ),
    (
        "a logged exit reason outranks the quorum loss",
        "disk-full",
        Case("", (), (gone("pd0"), gone("pd1")), ends=(end("pd0", FULL, code=1), end("pd1", signal=9))),
    ),
    (
        "quorum loss outranks the kills that caused it",
        "pd-quorum-lost",
        Case("", (), (gone("pd0"), gone("pd1")), ends=(end("pd0", signal=9), end("pd1", signal=9))),
    ),
    (
        "PD quorum loss outranks region quorum loss",
        "pd-quorum-lost",
        Case("", (), tuple(gone(name) for name in ("pd0", "pd1", "tikv0", "tikv1"))),
    ),
    (
        "host sleep outranks missed heartbeats",
        "machine-slept",
        Case("", (), (with_store_entry("tikv1", state="Disconnected"),), pace=WaitTiming(9, 1, slept_s=30)),
    ),
    (
        "an exit outranks host sleep",
        "killed",
        Case("", (), (gone("tikv1"),), ends=(end("tikv1", signal=9),), pace=WaitTiming(9, 1, slept_s=4.0)),
    ),
    (
        "a stopped member outranks a small clock skew",
        "stopped",
        Case(
            "",
            (),
            (
                gone("tikv1", asked=True),
                with_response(Probe.TIMESTAMPS, ObservedTimestamps((1_000_007_000, 1), (1_000_007_000, 2))),
            ),
            ends=(end("tikv1", signal=15, asked=True),),
        ),
    ),
    (
        "quorum loss outranks an unrelated exit",
        "pd-quorum-lost",
        Case(
            "",
            (),
            (gone("pd0", asked=True), gone("pd1", asked=True), gone("tikv1")),
            ends=(
                end("tikv1", RACE, code=1),
                end("pd0", signal=15, asked=True),
                end("pd1", signal=15, asked=True),
            ),
        ),
    ),
    (
        "a shared exit reason outranks quorum loss even if the first member has restarted",
        "cluster-id-mismatch",
        Case(
            "",
            (),
            (gone("tikv1", code=1), gone("tikv2", code=1)),
            ends=tuple(end(name, MISMATCH, code=1, at=NOW - 9 + at) for at, name in enumerate(TIKVS)),
        ),
    ),
    (
        "a full disk outranks a disconnected store",
        "disk-full",
        Case(
            "",
            (),
            (with_store_entry("tikv1", state="Disconnected"), timed_out("tikv1", Probe.STORE_SELF)),
            logs={"tikv1": (line("No space left on device"),)},
        ),
    ),
    (
        "an exit outranks the store state in PD",
        "killed",
        Case("", (), (gone("tikv1"), with_store_entry("tikv1", state="Disconnected")), ends=(end("tikv1", signal=9),)),
    ),
    (
        "a pause outranks the store state in PD",
        "paused",
        Case("", (), (paused("tikv1"), with_store_entry("tikv1", state="Down"))),
    ),
    (
        "a slow disk outranks the missing PD leader",
        "slow-disk",
        Case("", (), (with_response(Probe.PD_MEMBERS, NO_LEADER),), logs={"pd2": (line("slow fdatasync"),)}),
    ),
    (
        "a clock jump outranks stale heartbeats",
        "clock-jump",
        Case(
            "",
            (),
            (with_store_entry("tikv0", last_heartbeat=NOW - 3600), with_store_entry("tikv1", state="Disconnected")),
        ),
    ),
]


@pytest.mark.parametrize(("wanted", "case"), [one[1:] for one in PRECEDENCE], ids=[one[0] for one in PRECEDENCE])
def test_root_cause_outranks_its_symptoms(wanted: str, case: Case) -> None:
    cause = find_root_cause(case.facts())
    assert cause is not None
    assert wanted in (cause.name, *cause.members), cause


LOOK_ALIKES: list[tuple[str, Case]] = [
    ("open-files", Case("", (), (SHORT,), logs={"tikv2": (line("Too many open files", ago_s=90),)})),
    ("open-files", Case("", (), (SHORT,), logs={"tikv2": ("Too many open files, at an unknown time",)})),
    ("pd-no-leader", Case("", (), (ran_since(JUST_NOW), with_response(Probe.PD_MEMBERS, NO_LEADER)))),
    ("pd-quorum-lost", Case("", (), (timed_out("pd1"), timed_out("pd2")))),
    ("pd-quorum-lost", Case("", (), (gone("pd1"),), ends=(end("pd1", signal=9),))),
    ("region-quorum-lost", Case("", (), (gone("tikv1"),), ends=(end("tikv1", signal=9),))),
    ("clock-jump", Case("", (), (with_store_entry("tikv1", last_heartbeat=NOW - 12),))),
    ("machine-slept", Case("", (), (SHORT,), pace=WaitTiming(9, 1, slept_s=2.0))),
    (
        "low-space",
        Case("", (), (with_store_entry("tikv2", capacity=100, available=10, region_count=200, state="Disconnected"),)),
    ),
    ("slow-start", Case("", (), (timed_out("tikv1", Probe.STORE_SELF),), pace=WaitTiming(9, 1))),
    ("machine-slept", Case("", (), (SHORT,), pace=WaitTiming(99, 1, slept_s=9.0, woke_ago_s=60.0))),
    ("hang", Case("", (), (ran_since(NOW - 40), SHORT), pace=WaitTiming(40, 8))),
    (
        "hang",
        Case("", (), (ran_since(NOW - 40), timed_out("pd0"), without_probes(Probe.STORE_SELF)), pace=WaitTiming(40, 2)),
    ),
    (
        "disk-full",
        Case("", (), (timed_out("pd1"), without_probes(Probe.STORE_SELF)), logs={"tikv0": (line("disk full"),)}),
    ),
    (
        "pd-leader-unreachable",
        Case("", (), (timed_out("pd2"), timed_out("pd0", Probe.PD_HEALTH), timed_out("pd1", Probe.PD_HEALTH))),
    ),
    ("foreign-cluster", Case("", (), (with_response(Probe.PD_MEMBERS, STRANGER, "pd2"),))),
]


@pytest.mark.parametrize(("name", "case"), LOOK_ALIKES, ids=[f"{at}-{one[0]}" for at, one in enumerate(LOOK_ALIKES)])
def test_similar_scenario_is_not_misdiagnosed(name: str, case: Case) -> None:
    cause = find_root_cause(case.facts())
    assert cause is not None
    assert cause.name != name


@pytest.mark.parametrize(
    ("text", "is_telling"),
    [
        (line("slow fdatasync"), True),
        (line("all is well", level="INFO"), False),
        (line("trouble", level="ERROR"), False),
        (line("cluster ID mismatch", level="FATAL"), True),
        (line("request cluster ID mismatch"), False),
        ("Too many open files", True),
        ("", False),
    ],
)
def test_recognised_log_lines(text: str, is_telling: bool) -> None:
    assert search.is_recognised_log_line(text) is is_telling


def test_every_cause_is_provoked_by_a_cluster_test() -> None:
    tests = Path(__file__).parents[2]
    sources = [path.read_text() for room in ("cluster", "real") for path in (tests / room).rglob("test_*.py")]
    provoked = {
        name
        for source in sources
        for names in re.findall(r"^@(?:pytest\.mark\.)?provokes\(([^)]*)\)", source, re.MULTILINE)
        for name in re.findall(r'"([a-z-]+)"', names)
    }
    assert provoked == set(VERIFY_CAUSES)


def test_cause_names_are_unique_and_ordered_by_precedence() -> None:
    names = list(VERIFY_CAUSES)
    assert len(names) == len(set(names)) >= 30
    assert all(re.fullmatch(r"[a-z][a-z-]+[a-z]", name) for name in names)
    assert names.index("pd-quorum-lost") < names.index("killed") < names.index("store-disconnected")
    assert {kind.name for kind in EXIT_RULES} < set(names)


def test_every_verify_cause_has_a_rule_and_description():
    assert {rule.name for rule in (*EXIT_RULES, *STATE_RULES)} | {"out-of-memory"} == set(VERIFY_CAUSES)
    assert set(VERIFY_CAUSES) - set(CAUSES) == set(NOT_IN_DRILLS)
    assert all(meaning.endswith(".") and "{" not in meaning for meaning in CAUSES.values())


def with_rules(*voter_counts: int) -> Change:
    totals = ObservedPlacement(leaderless=0, voters=3, wanted=3, voter_counts=voter_counts)
    return with_reading("pd0", Probe.PLACEMENT, totals)


def test_placement_rules_decide_how_many_stores_are_needed() -> None:
    cause = find_root_cause(Case("", (), (SHORT, with_rules(3, 5))).facts())
    assert "5 replicas in some regions" in cause.text
    assert "add-stores tikv=5" in cause.fix
    overridden = (SHORT, with_rules(3), with_response(Probe.MAX_REPLICAS, ObservedCount(5)))
    assert members.detect_too_few_stores(Case("", (), overridden).facts()) is None


@pytest.mark.parametrize(("voters", "is_only_copy"), [((1,), True), ((1, 3), True), ((3,), False)])
def test_placement_rules_decide_whether_a_store_may_hold_the_only_copy(voters, is_only_copy) -> None:
    ends = (end("tikv1", line("Corruption: bad block", level="FATAL"), code=1),)
    cause = find_root_cause(Case("", (), (gone("tikv1"), with_rules(*voters)), ends=ends).facts())
    assert (cause.name, "or a backup" in cause.fix) == ("data-corrupted", is_only_copy)


def test_stores_that_never_registered_cost_no_quorum() -> None:
    new = [change for name in TIKVS[1:] for change in (gone(name), with_store_entry(name, gone=True))]
    assert quorums.detect_lost_region_quorum(Case("", (), tuple(new)).facts()) is None
    assert quorums.detect_lost_region_quorum(Case("", (), (*new, gone("tikv0"))).facts()).members == ("tikv0",)
