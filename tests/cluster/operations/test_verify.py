"""Tests for `verify` against the stub cluster, with and without waiting."""

from __future__ import annotations

import asyncio
import json
import re
import stat
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from stub_cluster import CLUSTER, PDS, RecordingListener, StubCluster, StubState

from drillyard.evidence import save as evidence
from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.report import ClusterStatus, MemberRow, Report, ReportOutcome, format_server_versions
from drillyard.model.member import Exit
from drillyard.model.observation import Probe
from drillyard.operations.up import verify
from drillyard.watch import observer
from drillyard.wire import errorpb
from tests.support.waiting import until_async

Change = Callable[[StubState], object]


def run_verify(directory: Path, change: Change = lambda world: None) -> Report:
    """Apply `change` to a new stub cluster and verify it once."""

    async def run() -> Report:
        async with StubCluster(directory) as stub:
            change(stub.world)
            with pytest.MonkeyPatch.context() as monkeypatch:
                if stub.world.hanging:
                    monkeypatch.setattr(observer, "SINGLE_CHECK_PATIENCE_S", 2.0)
                    monkeypatch.setattr(evidence, "PD_TIMEOUT_S", 1.0)
                return await verify(stub.access())

    return asyncio.run(run())


def check_result(report: Report, gate: HealthCheck) -> tuple[str, str]:
    row = next(row for row in report.gates if row.gate == gate)
    return row.status, row.text


def test_healthy_cluster_reports_server_kinds_and_versions(tmp_path: Path) -> None:
    report = run_verify(tmp_path)
    assert [row.status for row in report.gates] == [CheckStatus.HOLDS] * 6, report.gates
    assert report.ending is ReportOutcome.OK
    assert report.trouble is None
    assert report.proven == "emulated PD 8.1.0, emulated TiKV 8.1.0"
    assert report.cluster_id == CLUSTER
    assert report.pd_leader == "pd0"


def test_real_pd_is_distinguished_from_emulated_pd(tmp_path: Path) -> None:
    report = run_verify(tmp_path, lambda world: setattr(world, "pd_hash", "7179657d129b"))
    assert report.proven == "real PD 8.1.0, emulated TiKV 8.1.0"
    assert {row.name: row.kind for row in report.members}["pd1"] == "real"


def test_unknown_version_fails_no_check(tmp_path: Path) -> None:
    report = run_verify(tmp_path, override_response("members", 500, b"redirect failed"))
    assert report.is_ready
    assert report.proven == "emulated PD, emulated TiKV 8.1.0", "the kind falls back to the runtime's record"


def test_the_data_path_leaves_no_key_behind(tmp_path: Path) -> None:
    async def run() -> StubState:
        async with StubCluster(tmp_path) as stub:
            await verify(stub.access())
            return stub.world

    world = asyncio.run(run())
    assert world.puts == 1
    assert world.keys == {}


def test_pd_members_that_all_hang_are_waited_for_once(tmp_path: Path) -> None:
    worlds: list[StubState] = []

    def freeze(world: StubState) -> None:
        world.hanging.update(PDS)
        worlds.append(world)

    report = run_verify(tmp_path, freeze)
    assert sorted(worlds[0].asked_for_members) == list(PDS)
    assert check_result(report, HealthCheck.DATA_PATH) == (
        CheckStatus.UNKNOWN,
        "no PD member reports a leader",
    )


def test_paused_member_is_not_probed(tmp_path: Path) -> None:
    async def run() -> Report:
        async with StubCluster(tmp_path) as stub:
            stub.runtime.change("pd1", paused=True)
            return await verify(stub.access())

    words = "pd1 did not respond (pd-members, pd-self, pd-health): its process is paused"
    assert check_result(asyncio.run(run()), HealthCheck.PD_QUORUM) == (CheckStatus.UNKNOWN, words)


def test_write_probe_to_hung_store_has_shorter_timeout(tmp_path: Path) -> None:
    report = run_verify(tmp_path, lambda world: world.hanging.add("tikv0"))
    assert check_result(report, HealthCheck.STORES_UP)[1].endswith("timed out after 2000 ms")
    assert check_result(report, HealthCheck.DATA_PATH)[1].endswith(
        "could not write a key on tikv0: no response within 1000 ms"
    )


def test_hung_members_are_probed_concurrently(tmp_path: Path) -> None:
    seen = status_while_hanging(tmp_path, {"pd1", "tikv2"}).observation
    pd, store = seen.reading(Probe.PD_SELF, "pd1"), seen.reading(Probe.STORE_SELF, "tikv2")
    assert pd is not None
    assert store is not None
    assert store.asked_at < pd.answered_at


def test_a_leader_that_hangs_is_asked_once(tmp_path: Path) -> None:
    seen = status_while_hanging(tmp_path, {"pd0"}).observation
    own = seen.reading(Probe.PD_MEMBERS, "pd0")
    assert own is not None
    assert own.failure is not None
    for probe in (Probe.TIMESTAMPS, Probe.STORES, Probe.REGION_COUNT, Probe.REGIONS):
        reading = seen.reading(probe, "pd0")
        assert reading is not None
        assert reading.failure == own.failure


def status_while_hanging(directory: Path, hanging: set[str]) -> ClusterStatus:
    """Return the cluster status that `verify` sees while the given members hang."""

    async def run() -> ClusterStatus:
        async with StubCluster(directory) as stub:
            stub.world.hanging = hanging
            heard = RecordingListener()
            await verify(stub.access(heard))
            return heard.pictures[-1]

    return asyncio.run(run())


def override_response(path: str, status: int, text: bytes) -> Change:
    return lambda world: world.bodies.__setitem__(f"/pd/api/v1/{path}", (status, text))


NOT_LEADER = errorpb.Error(message="peer is not leader", not_leader=errorpb.NotLeader(region_id=2))

BAD_RESPONSES: list[tuple[str, Change, HealthCheck, CheckStatus, str]] = [
    (
        "HTTP 200 with an unhealthy member",
        lambda world: world.health.update(pd2=False),
        HealthCheck.PD_QUORUM,
        CheckStatus.VIOLATED,
        "pd2 is marked unhealthy in the health list from pd0",
    ),
    (
        "a PD without quorum",
        lambda world: world.own_health.update(pd1=False),
        HealthCheck.PD_QUORUM,
        CheckStatus.VIOLATED,
        "pd1 reports itself unhealthy",
    ),
    (
        "503 while there is no leader",
        override_response("health", 503, b"no leader"),
        HealthCheck.PD_QUORUM,
        CheckStatus.UNKNOWN,
        "returned HTTP 503: no leader",
    ),
    (
        "forwarding fails",
        override_response("stores", 500, b"[PD:apiutil:ErrRedirect]redirect failed"),
        HealthCheck.STORES_UP,
        CheckStatus.UNKNOWN,
        "returned HTTP 500: [PD:apiutil:ErrRedirect]redirect failed",
    ),
    (
        "a foreign PD at one address",
        lambda world: world.cluster_id.update(pd1=42),
        HealthCheck.PD_QUORUM,
        CheckStatus.VIOLATED,
        "the PD members disagree about the cluster ID",
    ),
    (
        "split brain",
        lambda world: world.leader.update(pd2="pd1"),
        HealthCheck.PD_QUORUM,
        CheckStatus.VIOLATED,
        "disagree about the leader",
    ),
    (
        "a PD that hangs",
        lambda world: world.hanging.add("pd1"),
        HealthCheck.PD_QUORUM,
        CheckStatus.UNKNOWN,
        "pd1 did not respond (pd-members, pd-self, pd-health)",
    ),
    (
        "a TiKV that hangs but is still Up for PD",
        lambda world: world.hanging.add("tikv2"),
        HealthCheck.STORES_UP,
        CheckStatus.UNKNOWN,
        "tikv2 did not respond (store-self)",
    ),
    (
        "timestamps go backwards",
        lambda world: world.timestamps.__setitem__(slice(None), [(500, 9), (500, 8)]),
        HealthCheck.TIMESTAMPS,
        CheckStatus.VIOLATED,
        "timestamps do not increase",
    ),
    (
        "a store missing",
        lambda world: world.store_state.pop("tikv1"),
        HealthCheck.STORES_UP,
        CheckStatus.VIOLATED,
        "tikv1 is not registered with PD",
    ),
    (
        "a stale heartbeat",
        lambda world: world.heartbeat_age_s.update(tikv0=12.0),
        HealthCheck.STORES_UP,
        CheckStatus.VIOLATED,
        "tikv0 is Up in PD's list, but its last heartbeat was 12",
    ),
    (
        "a heartbeat from the previous run",
        lambda world: world.heartbeat_age_s.update(tikv0=60.0),
        HealthCheck.STORES_UP,
        CheckStatus.VIOLATED,
        "tikv0 is Up in PD's list, but has sent no heartbeat since it was started",
    ),
    (
        "not JSON",
        override_response("stores", 200, b"<html>"),
        HealthCheck.STORES_UP,
        CheckStatus.UNKNOWN,
        "the response is not JSON: '<html>'",
    ),
    (
        "unexpected JSON",
        override_response("stores", 200, b"[]"),
        HealthCheck.STORES_UP,
        CheckStatus.UNKNOWN,
        "the response has no field 'stores'",
    ),
    (
        "a non-numeric count",
        override_response("regions/count", 200, b'{"count": "many"}'),
        HealthCheck.REPLICATED,
        CheckStatus.UNKNOWN,
        "expected a number in the response, got 'many'",
    ),
    (
        "a region short of a peer",
        lambda world: world.checks.update({"miss-peer": 1}),
        HealthCheck.REPLICATED,
        CheckStatus.VIOLATED,
        "1 region (ID 2) with too few replicas",
    ),
    (
        "replicas that do not add up",
        lambda world: setattr(world, "max_replicas", 5),
        HealthCheck.REPLICATED,
        CheckStatus.VIOLATED,
        "1 region with 3 of 5 replicas",
    ),
    (
        "a store rejects writes",
        lambda world: setattr(world, "refusal", NOT_LEADER),
        HealthCheck.DATA_PATH,
        CheckStatus.VIOLATED,
        "could not write a key in region 2 on tikv0: not leader: peer is not leader",
    ),
    (
        "a store loses acknowledged writes",
        lambda world: setattr(world, "loses_writes", True),
        HealthCheck.DATA_PATH,
        CheckStatus.VIOLATED,
        "could not read back a key in region 2 on tikv0: expected b'1', got None",
    ),
]


@pytest.mark.parametrize(
    ("change", "gate", "status", "words"), [case[1:] for case in BAD_RESPONSES], ids=[case[0] for case in BAD_RESPONSES]
)
def test_bad_response_is_explained_by_its_health_check(
    tmp_path: Path, change: Change, gate: HealthCheck, status: CheckStatus, words: str
) -> None:
    report = run_verify(tmp_path, change)
    told, text = check_result(report, gate)
    assert told == status, report.gates
    assert words in text
    assert report.ending is ReportOutcome.NOT_READY
    assert report.trouble is not None
    assert report.trouble.next_command.startswith("drillyard ")


def test_a_member_whose_ports_are_closed_is_unknown_not_broken(tmp_path: Path) -> None:
    async def run() -> Report:
        async with StubCluster(tmp_path) as stub:
            await stub.cut("pd2")
            return await verify(stub.access())

    status, text = check_result(asyncio.run(run()), HealthCheck.PD_QUORUM)
    assert status == CheckStatus.UNKNOWN
    assert "pd2 did not respond" in text
    assert "nothing is listening at" in text


@pytest.mark.parametrize(("member", "gate"), [("pd2", HealthCheck.PD_QUORUM), ("tikv1", HealthCheck.STORES_UP)])
def test_listener_on_port_of_exited_member_is_ignored(tmp_path: Path, member: str, gate: HealthCheck) -> None:
    async def run() -> Report:
        async with StubCluster(tmp_path) as stub:  # the stub keeps listening after the simulated exit
            stub.runtime.end(member, Exit(None, 9, True, 0.0))
            return await verify(stub.access())

    status, text = check_result(asyncio.run(run()), gate)
    # PD still lists the exited store as Up, which fails the check outright.
    assert status == (CheckStatus.VIOLATED if member == "tikv1" else CheckStatus.UNKNOWN)
    if member == "tikv1":
        assert text == "tikv1 is not running, although PD still lists it as Up"
    else:
        assert f"{member} did not respond" in text
        assert "its process is not running" in text


def test_changed_cluster_id_is_reported_as_foreign_cluster(tmp_path: Path) -> None:
    assert run_verify(tmp_path).is_ready

    def another(world: StubState) -> None:
        world.cluster_id.update(dict.fromkeys(PDS, 42))

    status, text = check_result(run_verify(tmp_path, another), HealthCheck.PD_QUORUM)
    assert status == CheckStatus.VIOLATED
    assert f"pd0 reports cluster ID 42 instead of {CLUSTER}: this is a foreign cluster" in text


# --- waiting ---------------------------------------------------------------------------------------------------------


class RepairingListener(RecordingListener):
    """A listener that records the first failing check in each status update and then runs the next repair step."""

    def __init__(self, steps: list[Callable[[], object]]) -> None:
        super().__init__()
        self._steps = steps
        self.closed: list[str] = []

    def see(self, picture: ClusterStatus) -> None:
        super().see(picture)
        closed = picture.readiness.first_closed
        self.closed.append(closed.gate.value if closed else "")
        if self._steps:
            self._steps.pop(0)()


def test_checks_pass_in_order_during_a_wait(tmp_path: Path) -> None:
    async def run() -> tuple[Report, RepairingListener]:
        async with StubCluster(tmp_path) as stub:
            world = stub.world
            world.leader = dict.fromkeys(PDS, "")
            world.store_state = {}
            world.checks = {"pending-peer": 1}
            healer = RepairingListener(
                [
                    lambda: world.leader.update(dict.fromkeys(PDS, "pd0")),
                    lambda: world.store_state.update(tikv0="Up", tikv1="Up", tikv2="Up"),
                    lambda: world.checks.clear(),
                ]
            )
            return await verify(stub.access(healer), wait_s=60), healer

    report, healer = asyncio.run(run())
    assert report.ending is ReportOutcome.OK
    assert healer.closed == ["pd-quorum", "stores-up", "replicated", ""]
    assert all(row.open_after_s is not None for row in report.gates)
    opened = [entry.gate for entry in report.timeline if entry.gate]
    assert opened == [gate.value for gate in HealthCheck]


def test_checks_after_a_failed_one_are_skipped_during_a_wait(tmp_path: Path) -> None:
    async def run() -> ClusterStatus:
        async with StubCluster(tmp_path) as stub:
            stub.world.checks = {"miss-peer": 1}
            heard = RepairingListener([lambda: stub.world.checks.clear()])
            await verify(stub.access(heard), wait_s=60)
            assert stub.world.puts == 1, "no key may be written while an earlier check is failing"
            return heard.pictures[0]

    first = asyncio.run(run())
    assert first.readiness.of(HealthCheck.DATA_PATH).status is CheckStatus.UNKNOWN
    assert first.readiness.of(HealthCheck.DATA_PATH).text == "not probed yet (data-path)"


def test_an_exit_ends_the_wait_at_once_and_leaves_evidence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The exit event must interrupt the probes, even while other members hang."""
    monkeypatch.setattr(evidence, "PD_TIMEOUT_S", 2.0)

    async def run() -> tuple[Report, StubCluster]:
        async with StubCluster(tmp_path) as stub:
            stub.world.hanging = {"pd1", "pd2"}
            waiting = asyncio.create_task(verify(stub.access(), wait_s=3600))
            await until_async(lambda: stub.runtime._events, "verify watches the members", timeout_s=60)
            stub.runtime.end("tikv1", Exit(7, None, asked=False, at=time.time()))
            return await waiting, stub

    report, _ = asyncio.run(run())
    trouble = report.trouble
    assert report.ending is ReportOutcome.MEMBER_EXITED
    assert trouble is not None
    assert trouble.text == ("stub is not healthy: tikv1 is not running: it exited with code 7")
    assert trouble.culprit == "tikv1"
    assert trouble.log_lines == ('[INFO] ["Welcome, I am tikv1"]',)
    assert trouble.next_command == "drillyard logs tikv1 --name stub"
    assert "5 of 6 members running (tikv1 exited)" in trouble.state
    bundle = Path(trouble.evidence)
    assert stat.S_IMODE(bundle.stat().st_mode) == 0o700
    members = json.loads((bundle / "members.json").read_text())
    assert next(one for one in members if one["name"] == "tikv1")["exit"]["code"] == 7
    assert (bundle / "logs" / "tikv1.log").read_text() == '[INFO] ["Welcome, I am tikv1"]\n'
    assert "tikv1 exited: exit code 7, unexpected" in (bundle / "timeline.txt").read_text()
    assert "GET /pd/api/v1/stores\nHTTP 200" in (bundle / "pd" / "pd0.txt").read_text()
    assert "no response: " in (bundle / "pd" / "pd1.txt").read_text()
    for path in bundle.rglob("*"):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path


def test_down_cluster_summary_lists_unexpected_exits(tmp_path: Path) -> None:
    async def run() -> Report:
        async with StubCluster(tmp_path) as stub:
            for member in (await stub.runtime.deployment("stub")).members:
                asked = member.name != "tikv1"
                stub.runtime.end(member.name, Exit(0 if asked else 7, None, asked, time.time()))
            return await verify(stub.access())

    trouble = asyncio.run(run()).trouble
    assert trouble is not None
    assert trouble.is_down
    assert trouble.text == "stub is down: no member is running (tikv1 exited with code 7)"
    assert trouble.next_command == "drillyard up --name stub"
    assert len(trouble.lacks) == 6, "all six members must be listed"


def test_timeout_reports_the_first_failed_check_and_the_next_command(tmp_path: Path) -> None:
    async def run() -> Report:
        async with StubCluster(tmp_path) as stub:
            stub.world.store_state["tikv2"] = "Disconnected"
            return await verify(stub.access(), wait_s=0.3)

    report = asyncio.run(run())
    trouble = report.trouble
    assert report.ending is ReportOutcome.NOT_READY
    assert trouble is not None
    words = r"stub is not healthy after \d+\.\d s: PD receives no heartbeats from tikv2"
    assert re.match(words, trouble.text), trouble.text
    assert trouble.gate == "stores-up"
    assert trouble.last_reading.startswith("stores on pd0 at ")
    assert trouble.next_command == "drillyard logs tikv2 --name stub"
    readings = json.loads((Path(trouble.evidence) / "readings.json").read_text())
    assert {reading["probe"] for reading in readings} >= {"process", "pd-members", "stores"}


READINGS: list[tuple[Change, str]] = [
    (
        lambda world: world.health.update(pd2=False),
        r"pd-health on pd0 at [\d:.]+: pd0 healthy, pd1 healthy, pd2 not healthy",
    ),
    (
        lambda world: world.leader.update(dict.fromkeys(PDS, "")),
        r"pd-members on pd0 at [\d:.]+: leader unknown, members",
    ),
    (lambda world: world.own_health.update(pd1=False), r"pd-self on pd1 at [\d:.]+: unhealthy: HTTP 503"),
    (
        lambda world: world.store_state.pop("tikv1"),
        r"stores on pd0 at [\d:.]+: 127.0.0.1:\d+ Up \(regions: 1, leaders: 1\), 127",
    ),
    (lambda world: world.checks.update({"miss-peer": 1}), r"miss-peer on pd0 at [\d:.]+: 1 \(region 2\)"),
    (lambda world: setattr(world, "refusal", NOT_LEADER), r"data-path at [\d:.]+: write in region 2: not leader"),
    (lambda world: world.hanging.add("pd1"), r"pd-members on pd1 at [\d:.]+: no response: .* timed out after 2000 ms"),
]


@pytest.mark.parametrize(("change", "words"), READINGS, ids=[words.split(" at ")[0] for _, words in READINGS])
def test_last_probe_result_is_formatted(tmp_path: Path, change: Change, words: str) -> None:
    trouble = run_verify(tmp_path, change).trouble
    assert trouble is not None
    assert re.match(words, trouble.last_reading), trouble.last_reading


def test_cancellation_saves_evidence_and_propagates(tmp_path: Path) -> None:
    heard = RecordingListener()

    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            stub.world.checks = {"miss-peer": 1}
            waiting = asyncio.create_task(verify(stub.access(heard), wait_s=3600))
            await until_async(lambda: heard.pictures, "the first status", timeout_s=60)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

    asyncio.run(run())
    assert heard.trouble is not None
    assert heard.trouble.ending is ReportOutcome.INTERRUPTED
    assert "6 of 6 members running" in heard.trouble.state
    assert (Path(heard.trouble.evidence) / "readings.json").exists()


def test_bundles_saved_in_the_same_second_get_distinct_names(tmp_path: Path) -> None:
    async def run() -> list[Path]:
        async with StubCluster(tmp_path) as stub:
            scene = evidence.BundleSubject("twice", await stub.runtime.deployment("stub"))
            return [await evidence.save(stub.access().runtime, scene, 1_000_000.5) for _ in range(2)]

    first, second = asyncio.run(run())
    assert first.name == "19700112T134640Z-twice"
    assert second.name == "19700112T134640Z-twice-2"


def test_failure_to_save_evidence_is_reported_and_blocks_removal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(path: Path, content: str | bytes) -> None:
        raise OSError(28, "No space left on device", str(path))

    monkeypatch.setattr("drillyard.evidence.bundle._write", full)

    async def run() -> Report:
        async with StubCluster(tmp_path) as stub:
            stub.world.checks = {"miss-peer": 1}
            return await verify(stub.access(), wait_s=0.1)

    report = asyncio.run(run())
    assert report.trouble is not None
    assert report.trouble.evidence == "evidence could not be saved: No space left on device"
    assert report.trouble.gate == "replicated", "the failing check must still be reported"
    assert not report.may_be_removed


@pytest.mark.parametrize(
    ("versions", "words"),
    [
        ([("pd", "emulated", "8.1.0"), ("pd", "emulated", "")], "emulated PD 8.1.0"),
        ([("pd", "emulated", ""), ("pd", "emulated", "")], "emulated PD"),
        ([("tikv", "emulated", "8.1.0"), ("pd", "real", "6.6.0")], "real PD 6.6.0, emulated TiKV 8.1.0"),
        ([("pd", "real", "8.1.0"), ("pd", "real", "6.6.0")], "real PD 6.6.0, real PD 8.1.0"),
    ],
)
def test_format_server_versions(versions: list[tuple[str, str, str]], words: str) -> None:
    rows = [
        MemberRow(f"m{at}", role, kind, "running", 1, None, "", None, {}, Path(), version)
        for at, (role, kind, version) in enumerate(versions)
    ]
    assert format_server_versions(rows) == words
