"""Tests for classifying container exits and for translating Docker events into member events."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from fake_docker import ID, STARTED, ZERO, FakeDocker, container, record
from fake_docker import NOW as THE_TIME

from drillyard.model.deployment import Deployment, MemberEvent, RuntimeEventKind
from drillyard.model.member import EndedBy, Exit
from drillyard.model.topology import Member, Profile, Purpose, Role, Topology
from drillyard.runtimes.compose import compose_file, down, records
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.docker import Container, DockerEvent
from drillyard.runtimes.compose.exits import (
    ContainerWatcher,
    JournalSummary,
    RecentExit,
    last_exit,
    needs_event_lookup,
    recent_exits,
)
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.compose.runtime import ComposeRuntime
from drillyard.runtimes.home import Home
from drillyard.runtimes.journal import Journal

RUN = f"{ID[:12]}@{STARTED}"
NEXT_STARTED = "2026-09-20T09:00:00.5Z"
AT = 2000.0
THEN = "2026-09-20T08:15:30Z"
ENDED_THEN: dict[str, Any] = {"finished_at": AT, "ended_text": THEN}
NOTHING = JournalSummary()
KNOWN = JournalSummary(known_ends={"tikv0": THEN})


def asked_by(by: str) -> JournalSummary:
    return replace(NOTHING, asked={RUN: by})


def exited_container(code: int, **changes: Any) -> Container:
    return container(**{"status": "exited", "exit_code": code, "finished_at": AT, **changes})


# --- one container ---------------------------------------------------------------------------------------------------

EXITS: list[tuple[str, Container, JournalSummary, RecentExit | None, Exit | None]] = [
    ("it runs", container(), NOTHING, None, None),
    ("it is paused", container(status="paused"), NOTHING, None, None),
    ("it was never started", container(status="created", started_at=None), NOTHING, None, None),
    ("unexpected exit with code 0", exited_container(0), NOTHING, None, Exit(0, None, False, AT)),
    ("unexpected exit with code 1", exited_container(1), NOTHING, None, Exit(1, None, False, AT)),
    ("killed from outside", exited_container(137), NOTHING, None, Exit(None, 9, False, AT)),
    ("crashed", exited_container(139), NOTHING, None, Exit(None, 11, False, AT)),
    ("255 is not a signal", exited_container(255), NOTHING, None, Exit(255, None, False, AT)),
    ("128 is not a signal", exited_container(128), NOTHING, None, Exit(128, None, False, AT)),
    ("stopped", exited_container(0), asked_by("stop"), None, Exit(0, None, True, AT, "stop", by=EndedBy.STOP)),
    (
        "killed, as asked",
        exited_container(137),
        asked_by("kill"),
        None,
        Exit(None, 9, True, AT, "kill", by=EndedBy.KILL),
    ),
    (
        "restarted",
        exited_container(143),
        asked_by("restart"),
        None,
        Exit(None, 15, True, AT, "restart", by=EndedBy.RESTART),
    ),
    ("taken down", exited_container(0), asked_by("down"), None, Exit(0, None, True, AT, "down", by=EndedBy.DOWN)),
    *(
        (
            f"{by}, too slow",
            exited_container(137),
            asked_by(by),
            None,
            Exit(None, 9, True, AT, f"{by}, killed after the grace period", False, EndedBy(by), True),
        )
        for by in ("stop", "restart", "down")
    ),
    (
        "the stop request was for another run",
        exited_container(0, started_text=NEXT_STARTED),
        asked_by("stop"),
        None,
        Exit(0, None, False, AT),
    ),
    ("out of memory", exited_container(137, is_oom=True), NOTHING, None, Exit(None, 9, False, AT, "", True)),
    (
        "restarting",
        exited_container(1, status="restarting", restarts=2),
        NOTHING,
        None,
        Exit(1, None, False, AT, "Docker will restart it"),
    ),
    (
        "the daemon reports an error",
        exited_container(127, error="no such device"),
        NOTHING,
        None,
        Exit(127, None, False, AT, "no such device", error="no such device"),
    ),
    (
        "restarted by Docker, code forgotten",
        container(restarts=1, finished_at=AT),
        NOTHING,
        None,
        Exit(None, None, False, AT, "restarted by Docker"),
    ),
    (
        "restarted by Docker",
        container(restarts=1, finished_at=AT),
        NOTHING,
        RecentExit(1, False),
        Exit(1, None, False, AT, "restarted by Docker"),
    ),
    (
        "restarted several times",
        container(restarts=3, finished_at=AT),
        NOTHING,
        RecentExit(139, False),
        Exit(None, 11, False, AT, "restarted by Docker 3 times"),
    ),
    (
        "restarted after it was out of memory",
        container(restarts=1, finished_at=AT),
        NOTHING,
        RecentExit(137, True),
        Exit(None, 9, False, AT, "restarted by Docker", True),
    ),
    ("started by Drillyard after an exit", container(**ENDED_THEN), KNOWN, RecentExit(0), None),
    ("not started yet, with an old exit", exited_container(0, ended_text=THEN), KNOWN, None, None),
    (
        "started externally after a later exit",
        container(finished_at=AT, ended_text="later"),
        KNOWN,
        RecentExit(0, signal="15"),
        Exit(0, None, False, AT, "restarted outside Drillyard"),
    ),
    (
        "started by Drillyard, then restarted by Docker",
        container(restarts=1, finished_at=AT, ended_text="later"),
        KNOWN,
        RecentExit(1),
        Exit(1, None, False, AT, "restarted by Docker"),
    ),
    (
        "external docker stop, seen later",
        exited_container(0),
        NOTHING,
        RecentExit(0, signal="15"),
        Exit(0, None, False, AT, "signal 15 through Docker", by=EndedBy.DOCKER),
    ),
    (
        "the daemon failed to restart it",
        exited_container(128, ended_text=THEN, error="port is taken"),
        KNOWN,
        None,
        Exit(
            128, None, False, AT, "could not be started: port is taken", by=EndedBy.NOT_STARTED, error="port is taken"
        ),
    ),
]


@pytest.mark.parametrize(
    ("one", "book", "recent", "expected"), [case[1:] for case in EXITS], ids=[case[0] for case in EXITS]
)
def test_last_exit(one: Container, book: JournalSummary, recent: RecentExit | None, expected: Exit | None) -> None:
    assert last_exit("tikv0", one, book, recent) == expected


def test_a_container_that_could_not_be_started_says_why() -> None:
    one = container(status="created", exit_code=127, error="exec: no such file", started_at=None)
    found = last_exit("tikv0", one, NOTHING)
    assert found is not None
    assert (found.code, found.asked, found.note) == (127, False, "could not be started: exec: no such file")


# --- the whole cluster ---


@pytest.fixture
def plan(tmp_path: Path) -> ComposePlan:
    ports = {("pd0", Purpose.CLIENT): 12379, ("tikv0", Purpose.CLIENT): 30160, ("tikv0", Purpose.STATUS): 30180}
    directory = tmp_path / "deployments" / "default"
    made = ComposePlan("default", directory, "drillyard-default", compose_file.default_topology(), ports)
    compose_plans.save(made)
    return made


def write_journal(plan: ComposePlan, *records: tuple[str, str, dict[str, object]]) -> None:
    book = Journal(plan.directory / "journal.jsonl")
    for what, member, more in records:
        book.write(what, member, **more)
    book.close()


def build_deployment(
    plan: ComposePlan, *containers: Container, ends: dict[str, RecentExit] | None = None
) -> Deployment:
    by_service = {one.service: one for one in containers}
    return records.build_deployment(plan, by_service, JournalSummary.read(plan.directory), ends or {})


def test_members_have_no_containers_before_first_start(plan: ComposePlan) -> None:
    found = build_deployment(plan)
    assert (found.is_up, found.started_at) == (False, None)
    assert all(member.is_held_back and member.starts == 0 for member in found.members)
    assert all(member.container is None and member.argv == () for member in found.members)


def test_members_that_were_created_and_not_started_are_held_back(plan: ComposePlan) -> None:
    write_journal(plan, ("up", "", {}), *(("started", f"pd{at}", {}) for at in range(3)))
    pds = [container(f"pd{at}", id=f"pd{at}") for at in range(3)]
    tikvs = [container(f"tikv{at}", "created", id=f"tikv{at}", started_at=None) for at in range(3)]
    found = build_deployment(plan, *pds, *tikvs)
    assert found.is_up
    assert [member.name for member in found.members if member.is_held_back] == ["tikv0", "tikv1", "tikv2"]
    assert [member.starts for member in found.members] == [1, 1, 1, 0, 0, 0]
    assert not any(member.is_down for member in found.members)


def test_a_member_that_could_not_be_started_is_down_and_not_held_back(plan: ComposePlan) -> None:
    found = build_deployment(plan, container("pd0", "created", error="port is taken", exit_code=128)).member("pd0")
    assert found.is_down
    assert not found.is_held_back


def test_member_includes_container_details(plan: ComposePlan) -> None:
    one = container("pd0", "paused", health="unhealthy", probe_output="no leader", command=("--name=pd0",), kind="x")
    found = build_deployment(plan, one).member("pd0")
    assert (found.running, found.paused, found.pid, found.kind, found.argv) == (True, True, 4711, "x", ("--name=pd0",))
    assert found.container is not None
    assert (found.container.id, found.container.health, found.container.probe_output) == (
        ID[:12],
        "unhealthy",
        "no leader",
    )
    assert found.addresses == {"client": "pd0:2379", "peer": "pd0:2380"}
    assert found.files is None


def test_network_includes_hosts_and_published_ports(plan: ComposePlan) -> None:
    running = container("pd0", hosts={"drillyard-default_default": "172.18.0.2"})
    gone = container("pd1", "exited", finished_at=AT, hosts={"drillyard-default_default": "172.18.0.3"})
    network = build_deployment(plan, running, gone).network
    assert network is not None
    assert (network.name, network.hosts) == ("drillyard-default_default", {"pd0": "172.18.0.2"})
    assert network.published == {
        "pd0:2379": "127.0.0.1:12379",
        "tikv0:20160": "127.0.0.1:30160",
        "tikv0:20180": "127.0.0.1:30180",
    }
    empty = build_deployment(plan).network
    assert empty is not None
    assert empty.name == "drillyard-default_default"


def test_starts_and_restarts_are_counted_since_up(plan: ComposePlan) -> None:
    write_journal(
        plan,
        ("up", "", {}),
        ("started", "pd0", {}),
        ("started", "pd0", {"restarts": 5}),
        ("up", "", {}),
        ("started", "pd0", {}),
        ("started", "tikv0", {}),
        ("started", "tikv0", {"restarts": 2}),
        ("started", "tikv0", {"restarts": 0}),
    )
    found = build_deployment(plan, container("pd0"), container("tikv0", restarts=1, finished_at=AT))
    assert (found.member("pd0").starts, found.member("pd0").restarts) == (1, 0)
    assert (found.member("tikv0").starts, found.member("tikv0").restarts) == (6, 3), "Drillyard and Docker: 3 each"


def test_exit_before_up_is_ignored(plan: ComposePlan) -> None:
    """After a reboot or `docker compose stop`, the exited containers still exist when the cluster is next started."""
    ends = dict.fromkeys(("pd0", "tikv0", "tikv1"), THEN)
    asked: tuple[str, str, dict[str, object]] = ("stopping", "tikv0", {"by": "down", "run": RUN})
    write_journal(plan, asked, ("up", "", {"ends": ends}), ("started", "pd0", {"ended": THEN}))
    stopped = (exited_container(0, ended_text=THEN), exited_container(137, service="tikv1", id="b", ended_text=THEN))
    found = build_deployment(plan, container("pd0", **ENDED_THEN), *stopped)
    assert [found.member(name).exit for name in ("pd0", "tikv0", "tikv1")] == [None, None, None]
    assert found.member("tikv0").is_held_back
    assert found.member("tikv1").is_held_back
    assert not any(member.is_down for member in found.members)


def test_manually_removed_container_counts_as_exit(plan: ComposePlan) -> None:
    write_journal(plan, ("up", "", {"kinds": {"tikv0": "emulated"}}), ("started", "pd0", {}), ("started", "tikv0", {}))
    found = build_deployment(plan, container("pd0"))
    gone = found.member("tikv0")
    assert gone.exit is not None
    assert (gone.exit.asked, gone.exit.note, gone.is_held_back) == (False, "its container was removed", False)
    assert gone.kind == "emulated", "the kind must be remembered after the container is removed"
    assert found.member("tikv1").is_held_back, "tikv1 was never started"
    write_journal(plan, ("down", "", {}))
    assert build_deployment(plan).member("tikv0").exit is None, "removal by `down` is not an exit"


def test_exit_after_up_is_reported(plan: ComposePlan) -> None:
    write_journal(plan, ("up", "", {}), ("started", "tikv0", {}))
    found = build_deployment(plan, exited_container(1, ended_text="later")).member("tikv0")
    assert found.exit == Exit(1, None, False, AT), "the host's clock must not matter"
    assert found.is_down


def test_journal_records_stop_requests(plan: ComposePlan) -> None:
    write_journal(
        plan,
        ("stopping", "pd0", {"by": "stop", "run": "a@1"}),
        ("up", "", {}),
        ("stopping", "pd0", {"by": "kill", "run": "a@2"}),
    )
    book = JournalSummary.read(plan.directory)
    assert book.asked == {"a@1": "stop", "a@2": "kill"}, "requests from before `up` may still take effect"
    assert book.up_at is not None
    assert JournalSummary.read(plan.directory / "nowhere") == NOTHING


def test_journal_records_state_at_start(plan: ComposePlan) -> None:
    write_journal(
        plan,
        ("up", "", {"ends": {"pd0": "1", "tikv0": "2"}, "kinds": {"pd0": "real", "tikv0": "emulated"}}),
        ("started", "pd0", {"ended": "1"}),
        ("started", "tikv0", {"ended": "3"}),
    )
    book = JournalSummary.read(plan.directory)
    assert book.known_ends == {"pd0": "1", "tikv0": "3"}, "the latest start wins"
    assert book.kinds == {"pd0": "real", "tikv0": "emulated"}
    assert set(book.started_at) == {"pd0", "tikv0"}
    assert not book.is_down
    write_journal(plan, ("down", "", {}))
    assert JournalSummary.read(plan.directory).is_down
    write_journal(plan, ("up", "", {"ends": {"pd0": "4"}}))
    book = JournalSummary.read(plan.directory)
    assert (book.is_down, book.known_ends, book.starts, book.started_at) == (False, {"pd0": "4"}, {}, {})


def test_adoption_does_not_count_as_up(plan: ComposePlan) -> None:
    write_journal(plan, ("adopted", "", {"ends": {"kv": THEN}, "kinds": {"kv": "real"}}))
    book = JournalSummary.read(plan.directory)
    assert (book.up_at, book.is_down, book.known_ends, book.kinds) == (None, False, {"kv": THEN}, {"kv": "real"})
    found = build_deployment(adopted(plan), container("pd"), exited_container(0, service="kv", ended_text=THEN))
    assert found.member("kv").exit is None, "exits from before the adoption are ignored"
    gone = build_deployment(adopted(plan), container("pd")).member("kv").exit
    assert gone is not None
    assert gone.note == "its container was removed", "removal is reported for adopted members too"


def adopted(plan: ComposePlan) -> ComposePlan:
    topology = Topology(
        (
            Member("pd-a", Role.PD, "pd", {Purpose.CLIENT: 2379, Purpose.PEER: 2380}),
            Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20160, Purpose.STATUS: 20180}),
        ),
        Profile.UPSTREAM,
    )
    return replace(plan, asked=topology, published={}, adopted=True, services={"pd-a": "pd"})


def test_adopted_members_count_one_initial_start(plan: ComposePlan) -> None:
    found = build_deployment(
        adopted(plan), container("pd", started_at=900.0), container("kv", restarts=1, finished_at=AT)
    )
    assert [(member.name, member.starts) for member in found.members] == [("pd-a", 1), ("kv", 2)]
    assert found.started_at == 900.0
    assert found.member("pd-a").running


def test_start_after_adoption_adds_to_start_count(plan: ComposePlan) -> None:
    write_journal(plan, ("started", "pd-a", {"restarts": 0}))
    found = build_deployment(adopted(plan), container("pd"), container("kv"))
    assert found.member("pd-a").starts == 2


def test_up_resets_start_counts_of_adopted_project(plan: ComposePlan) -> None:
    write_journal(plan, ("adopted", "", {}), ("up", "", {}), ("started", "pd-a", {}))
    found = build_deployment(adopted(plan), container("pd"), container("kv", "exited", finished_at=AT))
    assert [(member.name, member.starts) for member in found.members] == [("pd-a", 1), ("kv", 0)]


def line(action: str, at: float, **attributes: str) -> str:
    actor = {"ID": ID, "Attributes": {"com.docker.compose.service": "tikv0", **attributes}}
    return json.dumps({"Action": action, "Actor": actor, "timeNano": int(at * 1e9)}) + "\n"


PAST_EVENTS = [
    ("one exit event", line("die", 5, exitCode="1"), Exit(1, None, False, 1789892130.0, "")),
    (
        "only the latest exit counts",
        line("die", 5, exitCode="1") + line("die", 6, exitCode="139"),
        Exit(None, 11, False, 1789892130.0, ""),
    ),
    (
        "out of memory",
        line("oom", 5) + line("die", 6, exitCode="137"),
        Exit(None, 9, False, 1789892130.0, "", True),
    ),
    (
        "only an earlier exit was an OOM kill",
        line("oom", 5) + line("die", 6, exitCode="137") + line("die", 7, exitCode="1"),
        Exit(1, None, False, 1789892130.0, ""),
    ),
    ("no events", "", Exit(None, None, False, 1789892130.0, "")),
]


@pytest.mark.parametrize(
    ("events", "expected"), [case[1:] for case in PAST_EVENTS], ids=[case[0] for case in PAST_EVENTS]
)
def test_exit_before_automatic_restart_is_recovered_from_events(
    plan: ComposePlan, tmp_path: Path, events: str, expected: Exit
) -> None:
    fake = FakeDocker(tmp_path)
    fake.set_containers(record("tikv0", file=plan.file, state={"FinishedAt": THEN}, RestartCount=1))
    fake.respond_with_time()
    fake.respond("events *", events)
    runtime = ComposeRuntime(Home(tmp_path), fake.docker)
    found = asyncio.run(runtime.deployment("default")).member("tikv0")
    assert found.exit == replace(expected, note="restarted by Docker")
    assert (found.running, found.restarts) == (True, 1)
    assert "--since 1789892040.000" in fake.calls[-1], "the query must include the events that led to the exit"


def test_events_are_not_queried_without_an_exit(plan: ComposePlan, tmp_path: Path) -> None:
    fake = FakeDocker(tmp_path)
    fake.set_containers(record("tikv0", file=plan.file))
    asyncio.run(ComposeRuntime(Home(tmp_path), fake.docker).deployment("default"))
    assert len(fake.calls) == 2


def test_signal_of_unobserved_exit_is_recovered_from_events(plan: ComposePlan, tmp_path: Path) -> None:
    fake = FakeDocker(tmp_path)
    fake.set_containers(record("tikv0", file=plan.file, state={"Status": "exited", "FinishedAt": THEN}))
    fake.respond_with_time()
    fake.respond("events *", line("kill", 5, signal="15") + line("die", 6, exitCode="0"))
    runtime = ComposeRuntime(Home(tmp_path), fake.docker)
    found = asyncio.run(runtime.deployment("default")).member("tikv0")
    assert found.exit == Exit(0, None, False, 1789892130.0, "signal 15 through Docker", by=EndedBy.DOCKER)
    assert down.STOP_TIMEOUT_S == 90.0
    assert f"--since 1789892040.000 --until {THE_TIME}" in fake.calls[-1], "must cover the stop timeout"
    write_journal(plan, ("stopping", "tikv0", {"by": "stop", "run": RUN}))
    asked = len(fake.calls)
    found = asyncio.run(runtime.deployment("default")).member("tikv0")
    assert found.exit == Exit(0, None, True, 1789892130.0, "stop", by=EndedBy.STOP)
    assert len(fake.calls) == asked + 2, "a requested exit needs no event lookup"


LOOKUP_CASES: list[tuple[str, Container, JournalSummary, bool]] = [
    ("never exited", container(), NOTHING, False),
    ("it was never started", container(status="created", started_at=None), NOTHING, False),
    ("exited unexpectedly", exited_container(1, ended_text=THEN), NOTHING, True),
    ("restarting", exited_container(1, status="restarting", ended_text=THEN), NOTHING, True),
    ("requested exit", exited_container(0, ended_text=THEN), asked_by("stop"), False),
    (
        "stop requested for another run",
        exited_container(0, ended_text=THEN, started_text=NEXT_STARTED),
        asked_by("stop"),
        True,
    ),
    ("restarted", container(**ENDED_THEN), NOTHING, True),
    ("restarted, with a pending stop request", container(**ENDED_THEN), asked_by("stop"), True),
    ("exited before Drillyard started it", container(**ENDED_THEN), KNOWN, False),
    ("old exit, not started yet", exited_container(0, ended_text=THEN), KNOWN, False),
    ("exited again", exited_container(0, ended_text="later"), KNOWN, True),
]


@pytest.mark.parametrize(
    ("one", "book", "needs_lookup"), [case[1:] for case in LOOKUP_CASES], ids=[case[0] for case in LOOKUP_CASES]
)
def test_needs_event_lookup(one: Container, book: JournalSummary, needs_lookup: bool) -> None:
    assert needs_event_lookup("tikv0", one, book) is needs_lookup


# --- events ----------------------------------------------------------------------------------------------------------


def make_watcher(plan: ComposePlan, *now: Container) -> ContainerWatcher:
    members = {member.name: member.name for member in plan.topology.members}
    return ContainerWatcher(plan.name, plan.directory, members, now)


def event(action: str, service: str = "tikv0", **changes: Any) -> DockerEvent:
    told: dict[str, Any] = {"action": action, "service": service, "container_id": ID, "at": AT, **changes}
    return DockerEvent(**told)


def died(code: int) -> DockerEvent:
    return event("die", exit_code=code)


def kill(number: int) -> DockerEvent:
    return event("kill", signal=str(number))


def start() -> DockerEvent:
    return event("start")


NOW, AGAIN = container(pid=4711), container(pid=4712, started_text=NEXT_STARTED, started_at=AT)
GONE = exited_container(137)
OOM = exited_container(137, is_oom=True)
DockerEvents = list[tuple[DockerEvent, Container | None]]
ExpectedEvents = list[tuple[RuntimeEventKind, int | None, Exit | None]]

# Events are in the order that Docker 20.10 sends them. Drillyard does not subscribe to `stop` and `restart`.
EVENTS: list[tuple[str, str, DockerEvents, ExpectedEvents]] = [
    (
        "external docker stop",
        "",
        [(kill(15), None), (died(0), exited_container(0))],
        [(RuntimeEventKind.EXITED, None, Exit(0, None, False, AT, "signal 15 through Docker", by=EndedBy.DOCKER))],
    ),
    (
        "external docker stop that times out",
        "",
        [(kill(15), None), (kill(9), None), (died(137), GONE)],
        [(RuntimeEventKind.EXITED, None, Exit(None, 9, False, AT, "signal 9 through Docker", by=EndedBy.DOCKER))],
    ),
    (
        "external docker kill",
        "",
        [(kill(9), None), (died(137), GONE)],
        [(RuntimeEventKind.EXITED, None, Exit(None, 9, False, AT, "signal 9 through Docker", by=EndedBy.DOCKER))],
    ),
    (
        "our stop",
        "stop",
        [(kill(15), None), (died(0), exited_container(0))],
        [(RuntimeEventKind.EXITED, None, Exit(0, None, True, AT, "stop", by=EndedBy.STOP))],
    ),
    (
        "our kill",
        "kill",
        [(kill(9), None), (died(137), GONE)],
        [(RuntimeEventKind.EXITED, None, Exit(None, 9, True, AT, "kill", by=EndedBy.KILL))],
    ),
    (
        "our restart",
        "restart",
        [(kill(15), None), (died(143), exited_container(143)), (start(), AGAIN)],
        [
            (RuntimeEventKind.EXITED, None, Exit(None, 15, True, AT, "restart", by=EndedBy.RESTART)),
            (RuntimeEventKind.STARTED, 4712, None),
        ],
    ),
    (
        "kill -9 of the process",
        "",
        [(died(137), GONE)],
        [(RuntimeEventKind.EXITED, None, Exit(None, 9, False, AT))],
    ),
    (
        "out of memory, with an oom event",
        "",
        [(event("oom"), None), (died(137), GONE)],
        [(RuntimeEventKind.EXITED, None, Exit(None, 9, False, AT, "", True))],
    ),
    (
        "out of memory, without an oom event",
        "",
        [(died(137), OOM)],
        [(RuntimeEventKind.EXITED, None, Exit(None, 9, False, AT, "", True))],
    ),
    (
        "a health check was out of memory",
        "",
        [(event("oom"), None), (died(1), exited_container(1))],
        [(RuntimeEventKind.EXITED, None, Exit(1, None, False, AT))],
    ),
    (
        "paused and resumed",
        "",
        [(event("pause"), None), (event("unpause"), None)],
        [(RuntimeEventKind.PAUSED, None, None), (RuntimeEventKind.RESUMED, None, None)],
    ),
    (
        "a stop request does not apply to the next run",
        "stop",
        [(died(1), AGAIN), (start(), AGAIN), (died(1), None)],
        [
            (RuntimeEventKind.EXITED, None, Exit(1, None, True, AT, "stop", by=EndedBy.STOP)),
            (RuntimeEventKind.STARTED, 4712, None),
            (RuntimeEventKind.EXITED, None, Exit(1, None, False, AT)),
        ],
    ),
    (
        "a signal from the previous run is ignored",
        "",
        [(kill(9), None), (died(137), GONE), (start(), AGAIN), (died(1), exited_container(1))],
        [
            (RuntimeEventKind.EXITED, None, Exit(None, 9, False, AT, "signal 9 through Docker", by=EndedBy.DOCKER)),
            (RuntimeEventKind.STARTED, 4712, None),
            (RuntimeEventKind.EXITED, None, Exit(1, None, False, AT)),
        ],
    ),
    ("a container that is not a member", "", [(event("die", "grafana", exit_code=1), None)], []),
    ("an event without a service", "", [(event("start", ""), None)], []),
    ("something else", "", [(event("exec_die"), None)], []),
]


@pytest.mark.parametrize(("by", "seen", "told"), [case[1:] for case in EVENTS], ids=[case[0] for case in EVENTS])
def test_docker_events_are_translated(plan: ComposePlan, by: str, seen: DockerEvents, told: ExpectedEvents) -> None:
    watcher = make_watcher(plan, NOW)
    if by:
        write_journal(plan, ("stopping", "tikv0", {"by": by, "run": NOW.run}))
    found = [ours for happened, now in seen if (ours := watcher.translate(happened, now)) is not None]
    assert [(ours.kind, ours.pid, ours.exit) for ours in found] == told
    assert all((ours.deployment, ours.member, ours.at) == ("default", "tikv0", AT) for ours in found)
    assert not any(ours.is_replay for ours in found)


def test_watcher_tracks_run_that_starts_during_watch(plan: ComposePlan) -> None:
    """The member is started after the watch begins, and is then stopped by Drillyard."""
    watcher = make_watcher(plan, container(status="created", started_text=ZERO))
    watcher.translate(start(), NOW)
    write_journal(plan, ("stopping", "tikv0", {"by": "stop", "run": NOW.run}))
    told = watcher.translate(died(0), exited_container(0))
    assert told is not None
    assert told.exit == Exit(0, None, True, AT, "stop", by=EndedBy.STOP)


def test_watch_starts_with_current_member_states(plan: ComposePlan) -> None:
    containers = {
        "pd0": container("pd0", started_at=900.0),
        "pd1": container("pd1", "paused", started_at=901.0),
        "pd2": exited_container(1, service="pd2"),
        "tikv0": container(status="created", started_at=None),
        "tikv1": container("tikv1", restarts=1, finished_at=AT, started_at=902.0),
        "grafana": container("grafana"),
    }
    replays = list(make_watcher(plan, *containers.values()).initial_events())
    name = plan.name
    assert replays == [
        MemberEvent(name, "pd0", RuntimeEventKind.STARTED, 900.0, 4711, is_replay=True),
        MemberEvent(name, "pd1", RuntimeEventKind.PAUSED, 901.0, 4711, is_replay=True),
        MemberEvent(name, "pd2", RuntimeEventKind.EXITED, AT, None, Exit(1, None, False, AT), is_replay=True),
        MemberEvent(name, "tikv1", RuntimeEventKind.STARTED, 902.0, 4711, is_replay=True),
    ]


def test_watch_streams_docker_events(plan: ComposePlan, tmp_path: Path) -> None:
    fake = FakeDocker(tmp_path)
    fake.set_containers(record("tikv0", file=plan.file))
    fake.respond_with_time()
    fake.respond("events *", line("pause", 5) + line("unpause", 6) + line("die", 7, exitCode="0"))
    runtime = ComposeRuntime(Home(tmp_path), fake.docker)

    async def run() -> list[RuntimeEventKind]:
        return [one.kind async for one in runtime.watch("default")]

    assert asyncio.run(run()) == [
        RuntimeEventKind.STARTED,
        RuntimeEventKind.PAUSED,
        RuntimeEventKind.RESUMED,
        RuntimeEventKind.EXITED,
    ]
    assert fake.calls[0] == "info --format {{.SystemTime}}", "the time must be read first, or events could be missed"
    events = next(call for call in fake.calls if call.startswith("events "))
    assert events.endswith(f"--since {THE_TIME}")


def for_container(other: str, happened: DockerEvent) -> DockerEvent:
    return replace(happened, container_id=other)


RECENT: list[tuple[str, list[DockerEvent], dict[str, RecentExit]]] = [
    ("nothing", [], {}),
    ("it died", [died(1)], {ID: RecentExit(1)}),
    ("the latest exit wins", [died(1), start(), died(139), start()], {ID: RecentExit(139)}),
    ("docker stop", [kill(15), died(0)], {ID: RecentExit(0, signal="15")}),
    ("docker stop, too slow", [kill(15), kill(9), died(137)], {ID: RecentExit(137, signal="9")}),
    ("docker restart", [kill(15), died(143), start()], {ID: RecentExit(143, signal="15")}),
    ("docker kill, then a crash", [kill(9), died(137), start(), died(1)], {ID: RecentExit(1)}),
    ("a signal without an exit, then a start", [kill(15), start(), died(1)], {ID: RecentExit(1)}),
    ("non-fatal signals", [kill(1), kill(10), died(1)], {ID: RecentExit(1)}),
    ("out of memory", [event("oom"), died(137)], {ID: RecentExit(137, is_oom=True)}),
    ("a health check out of memory", [event("oom"), died(1)], {ID: RecentExit(1)}),
    ("OOM in an earlier run", [event("oom"), died(137), start(), died(137)], {ID: RecentExit(137)}),
    ("health check OOM in an earlier run", [event("oom"), died(1), start(), died(137)], {ID: RecentExit(137)}),
    ("an exit without a code", [event("die")], {}),
    ("no exit event", [start(), event("pause"), event("unpause")], {}),
    (
        "containers are tracked separately",
        [
            for_container("a", kill(9)),
            for_container("b", event("oom")),
            for_container("b", died(137)),
            for_container("a", died(137)),
            for_container("c", kill(15)),
        ],
        {"a": RecentExit(137, signal="9"), "b": RecentExit(137, is_oom=True)},
    ),
]


@pytest.mark.parametrize(("events", "ends"), [case[1:] for case in RECENT], ids=[case[0] for case in RECENT])
def test_recent_exits(events: list[DockerEvent], ends: dict[str, RecentExit]) -> None:
    assert recent_exits(events) == ends


# --- adopted projects ---

WITH_EQUALS = ("--client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://pd:2379", "--data-dir=/data")
WITH_SPACE = ("--addr", "0.0.0.0:20160", "--advertise-addr", "kv:20161", "--pd-endpoints", "pd:2379")
BARE_PD = ("--initial-cluster=pd=http://pd:2380",)
WITH_PROGRAM = ("/bin/tikv-server", "--pd=pd:2379", "--advertise-addr=kv:20160")
JOINING_PD = ("/pd-server", "--name=pd", "--join=http://pd0:2379", "--config=/pd.toml")
OTHER_SPELLING = ("/tikv-server", "-A", "0.0.0.0:20160", "--pd-endpoint=pd:2379")
EMULATED = ("/run-server", "python3", "-P", "-m", "drillyard.emulator.tikv.server", "--pd=pd:2379")
SEVERAL = ("--client-urls", "http://0.0.0.0:2379", "--advertise-client-urls", "https://a.example:1/,http://b:2")


@pytest.mark.parametrize(
    ("service", "command", "member"),
    [
        ("pd", WITH_EQUALS, Member("pd", Role.PD, "pd", {Purpose.CLIENT: 2379, Purpose.PEER: 2380})),
        (
            "pd",
            (*WITH_EQUALS, "--name=pd-a", "--advertise-peer-urls=http://10.1.2.3:2390"),
            Member("pd-a", Role.PD, "pd", {Purpose.CLIENT: 2379, Purpose.PEER: 2390}),
        ),
        ("pd", BARE_PD, Member("pd", Role.PD, "pd", {Purpose.CLIENT: 2379, Purpose.PEER: 2380})),
        ("pd", SEVERAL, Member("pd", Role.PD, "a.example", {Purpose.CLIENT: 1, Purpose.PEER: 2380})),
        ("kv", WITH_SPACE, Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20161, Purpose.STATUS: 20180})),
        ("pd", JOINING_PD, Member("pd", Role.PD, "pd", {Purpose.CLIENT: 2379, Purpose.PEER: 2380})),
        ("kv", OTHER_SPELLING, Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20160, Purpose.STATUS: 20180})),
        ("kv", EMULATED, Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20160, Purpose.STATUS: 20180})),
        ("kv", WITH_PROGRAM, Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20160, Purpose.STATUS: 20180})),
        (
            "kv",
            ("--pd=pd:2379", "--name=other", "--advertise-status-addr=kv:7"),
            Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20160, Purpose.STATUS: 7}),
        ),
    ],
    ids=[
        "equals",
        "another name",
        "minimal flags",
        "several urls",
        "spaces",
        "a PD that joins",
        "another spelling",
        "an emulated one",
        "with its program",
        "TiKV has no name",
    ],
)
def test_member_is_inferred_from_command_line(service: str, command: tuple[str, ...], member: Member) -> None:
    members, services, _ = compose_plans.infer_members([container(service, command=command)])
    assert members == (member,)
    assert services == ({} if member.name == service else {member.name: service})


def test_inference_keeps_ports_and_skips_other_services() -> None:
    found = [
        container("kv", command=WITH_SPACE, published={20161: 30161, 20180: 30180, 9999: 1}),
        container("grafana", command=("--config=/etc/grafana.ini",), published={3000: 3000}),
        container("init", command=("sh", "-c", "--pd-ctl x")),
        container("cdc", command=("/cdc", "server", "--addr=0.0.0.0:8300", "--pd=http://pd:2379")),
        container("tso", command=("/pd-server", "services", "tso", "--backend-endpoints=http://pd:2379")),
        container("pd", command=(*WITH_EQUALS, "--name=pd-a"), published={2379: 12379}),
    ]
    members, services, published = compose_plans.infer_members(found)
    assert [member.name for member in members] == ["pd-a", "kv"], "PD members come first"
    assert services == {"pd-a": "pd"}
    assert published == {
        ("pd-a", Purpose.CLIENT): 12379,
        ("kv", Purpose.CLIENT): 30161,
        ("kv", Purpose.STATUS): 30180,
    }
