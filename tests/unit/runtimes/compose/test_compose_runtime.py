"""Tests for the Docker commands that the Compose runtime runs to start, resize, stop and inspect a cluster."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from fake_docker import STARTED, ZERO, FakeDocker, record

from drillyard.errors import Misuse, PlanDiffers, WrongState
from drillyard.model.deployment import Operation
from drillyard.model.member import EndedBy, Exit
from drillyard.model.topology import Member, Profile, Purpose, Role, Topology
from drillyard.runtimes import journal
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.docker import DockerCommandFailed
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.compose.runtime import ComposeRuntime
from drillyard.runtimes.home import Home
from drillyard.system import ports
from drillyard.system.waiting import Clock, Deadline, poll_until

FOREVER_S = 60.0
ENDED = "2026-09-20T08:45:00Z"
ENDED_AT = 1789893900.0
PORTS = {("pd0", Purpose.CLIENT): 12379, ("tikv0", Purpose.CLIENT): 30160, ("tikv0", Purpose.STATUS): 30180}
READ_ONLY_COMMANDS = (
    *("ps ", "container inspect ", "image inspect ", "network ls ", "volume ls "),
    *("version ", "compose version ", "info ", "events "),
)
DOWN = "compose --env-file /dev/null -p drillyard-default down --remove-orphans"
GONE = "Error response from daemon: No such container: x"


@pytest.fixture
def fake(tmp_path: Path) -> FakeDocker:
    return FakeDocker(tmp_path)


@pytest.fixture
def runtime(tmp_path: Path, fake: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> ComposeRuntime:
    monkeypatch.setattr(ports, "is_free", lambda host, port: True)
    return ComposeRuntime(Home(tmp_path / "home"), fake.docker)


@pytest.fixture
def plan(runtime: ComposeRuntime) -> ComposePlan:
    """Return a saved plan with two PD members and two TiKV stores."""
    return save_plan(runtime, compose_file.default_topology(2, 2))


def save_plan(runtime: ComposeRuntime, topology: Topology, **changes: Any) -> ComposePlan:
    directory = runtime.home.directory("default")
    made = replace(ComposePlan("default", directory, "drillyard-default", topology, PORTS), **changes)
    compose_plans.save(made)
    return made


def id_of(service: str) -> str:
    return f"{service}-".ljust(64, "0")


def run_of(service: str) -> str:
    return f"{id_of(service)[:12]}@{STARTED}"


def container_record(plan: ComposePlan, service: str, status: str = "running", **state: Any) -> dict[str, Any]:
    """Return the `docker inspect` record of a container in the plan's project."""
    told = {"Status": status, "Restarting": status == "restarting", **state}
    if status == "created":
        told = {"StartedAt": ZERO, **told}
    if status in ("exited", "restarting"):
        told = {"FinishedAt": ENDED, "Pid": 0, **told}
    return record(service, file=plan.file, state=told, Id=id_of(service))


def all_records(plan: ComposePlan, status: str = "running") -> list[dict[str, Any]]:
    return [container_record(plan, member.name, status) for member in plan.topology.members]


def mutating_calls(fake: FakeDocker) -> list[str]:
    """Return the Docker calls that are not read-only."""
    return [call for call in fake.calls if not call.startswith(READ_ONLY_COMMANDS)]


def journal_entries(plan: ComposePlan, what: str) -> list[dict[str, Any]]:
    return [entry for entry in journal.read(plan.directory / "journal.jsonl") if entry["what"] == what]


def compose(plan: ComposePlan, *words: str) -> str:
    """Return the expected arguments of a `docker compose` call for this plan."""
    options = ("-p", plan.project, "-f", str(plan.file), "--project-directory", str(plan.directory))
    return " ".join(("compose --env-file /dev/null", *options, *words))


# --- container ownership ---

Act = Callable[[ComposeRuntime, ComposePlan], Awaitable[object]]
ACTS: list[tuple[str, Act]] = [
    ("deployment", lambda runtime, plan: runtime.deployment()),
    ("stop", lambda runtime, plan: runtime.stop()),
    ("stop with the data", lambda runtime, plan: runtime.stop(delete_data=True)),
    ("start", lambda runtime, plan: runtime.start(plan)),
    ("start of the rest", lambda runtime, plan: runtime.start_remaining("default")),
    ("kill of a member", lambda runtime, plan: runtime.operate_member("default", "pd0", Operation.KILL)),
    ("diagnostics", lambda runtime, plan: runtime.diagnostics("default")),
]


def stub_preflight(fake: FakeDocker, version: str = "2.30.0") -> None:
    """Make the preflight checks find the daemon, the given Compose version and all images."""
    fake.respond("version --format *", {"Server": {"Version": "29.0.0", "Arch": "amd64"}})
    fake.respond("compose version *", {"version": version})
    fake.respond("image inspect *", [{"Architecture": "amd64", "Config": {"Labels": {"drillyard.kind": "emulated"}}}])


@pytest.mark.parametrize("act", [case[1] for case in ACTS], ids=[case[0] for case in ACTS])
@pytest.mark.parametrize("is_readable", [True, False], ids=["", "with a damaged plan"])
def test_containers_from_another_home_are_not_touched(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker, act: Act, is_readable: bool
) -> None:
    theirs = "/another/home/deployments/default/docker-compose.yaml"
    fake.set_containers(container_record(plan, "pd1"), record("pd0", file=theirs))
    stub_preflight(fake)
    if not is_readable:
        (plan.directory / "compose.json").write_text("{")
        act = ACTS[1][1]  # only `stop` works with a damaged plan

    async def run() -> None:
        await act(runtime, plan)

    with pytest.raises(PlanDiffers) as raised:
        asyncio.run(run())
    assert (
        raised.value.problem
        == f"project drillyard-default was started from {theirs}, which is outside this Drillyard home directory"
    )
    assert raised.value.fix == "use another name (--name), or set DRILLYARD_HOME to the directory that owns the project"
    assert mutating_calls(fake) == []
    assert not (plan.directory / "journal.jsonl").exists(), "nothing may be written to the journal"


def test_home_is_recognised_through_symlink(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker, tmp_path: Path
) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "home")
    fake.set_containers(record("pd0", file=tmp_path / "link" / "deployments" / "default" / "docker-compose.yaml"))
    assert asyncio.run(runtime.deployment()).member("pd0").running


def test_an_adopted_project_runs_from_its_owners_file(runtime: ComposeRuntime, fake: FakeDocker) -> None:
    topology = compose_file.container_topology(compose_file.default_topology(1, 1))
    save_plan(runtime, topology, adopted=True, project="mine")
    fake.set_containers(record("pd0", file="/home/me/docker-compose.yaml"))
    assert asyncio.run(runtime.deployment()).member("pd0").running


# --- start -----------------------------------------------------------------------------------------------------------


def stub_first_start(fake: FakeDocker, plan: ComposePlan, version: str = "2.30.0") -> None:
    """Set up the fake for a first start, in which the containers appear after `compose create`."""
    stub_preflight(fake, version)
    fake.set_containers()
    made = [container_record(plan, member.name, "created") for member in plan.topology.members]
    fake.program.with_name("made").write_text(json.dumps(made))
    fake.program.with_name("made-ids").write_text("".join(f"{each['Id']}\n" for each in made))
    fake.respond_with_script("compose * create *", 'cd "$(dirname "$0")"; cp made records.json; cp made-ids ids')
    fake.respond("compose * start *")


LEASE = (Member("pd0", Role.PD, config={"lease": 9}), Member("tikv0", Role.TIKV))
LAPTOP = compose_file.default_topology(3, 3, Profile.LAPTOP)
OLD: list[tuple[str, str, Topology, bool]] = [
    ("2.20.0, laptop profile", "2.20.0", LAPTOP, True),
    ("v2.20.0, custom settings", "v2.20.0", Topology(LEASE, Profile.UPSTREAM), True),
    ("2.23.0", "2.23.0", LAPTOP, True),
    ("2.20.0, fewer stores than replicas", "2.20.0", compose_file.default_topology(1, 1), True),
    ("2.20.0, the usual topology", "2.20.0", compose_file.default_topology(3, 3, Profile.UPSTREAM), True),
    ("2.23.1", "2.23.1", LAPTOP, False),
    ("unknown version", "dev", LAPTOP, False),
]


@pytest.mark.parametrize(
    ("version", "topology", "is_refused"), [case[1:] for case in OLD], ids=[case[0] for case in OLD]
)
def test_compose_must_support_inline_configs(
    runtime: ComposeRuntime, fake: FakeDocker, version: str, topology: Topology, is_refused: bool
) -> None:
    """The Compose file has inline configs, which older Compose versions do not support."""
    plan = save_plan(runtime, topology)
    stub_first_start(fake, plan, version)
    if not is_refused:
        assert len(asyncio.run(runtime.start(plan)).members) == len(topology.members)
        assert mutating_calls(fake)[0] == compose(plan, "create", "--remove-orphans")
        return
    with pytest.raises(DockerCommandFailed) as raised:
        asyncio.run(runtime.start(plan))
    told = version.lstrip("v")
    assert raised.value.problem == f"`docker compose` {told} does not support inline configuration files"
    fix = "install 2.23.1 or newer"
    assert raised.value.fix == fix
    assert mutating_calls(fake) == [], "nothing may be created"
    assert not plan.file.exists()


def test_start_creates_all_containers_but_starts_only_pd(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    stub_first_start(fake, plan)
    told: list[str] = []
    found = asyncio.run(runtime.start(plan, told.append))
    assert mutating_calls(fake) == [compose(plan, "create", "--remove-orphans"), compose(plan, "start", "pd0", "pd1")]
    assert [entry["member"] for entry in journal_entries(plan, "started")] == ["pd0", "pd1"]
    up = journal_entries(plan, "up")
    assert [(entry["ends"], set(entry["kinds"].values())) for entry in up] == [({}, {"emulated"})]
    assert [member.name for member in found.members if member.role is Role.TIKV and member.is_held_back] == [
        "tikv0",
        "tikv1",
    ]
    assert told == ["memory limits: 2 PD with 512m each, 2 TiKV with 1536m each"]
    remembered = compose_plans.load(plan.directory)
    assert remembered is not None
    assert remembered.environment["TIKV_OPEN_FILES"] == "4096", "the limit is the same for real and emulated stores"


def test_start_records_earlier_exits(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    """Exits from before the start are recorded in the journal so that they are not reported as new."""
    stub_preflight(fake)
    fake.set_containers(
        container_record(plan, "pd0", "exited"),
        container_record(plan, "pd1", "created"),
        container_record(plan, "tikv0", "exited", ExitCode=137),
    )
    fake.respond("compose * create *")
    fake.respond("compose * start *")
    found = asyncio.run(runtime.start(plan))
    assert [entry["ends"] for entry in journal_entries(plan, "up")] == [{"pd0": ENDED, "tikv0": ENDED}]
    assert [(entry["member"], entry["ended"]) for entry in journal_entries(plan, "started")] == [
        ("pd0", ENDED),
        ("pd1", ""),
    ]
    assert [member.exit for member in found.members] == [None] * 4
    assert found.member("tikv0").is_held_back


def test_cancelled_start_runs_to_completion(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    stub_preflight(fake)
    fake.set_containers()
    directory = fake.program.parent
    fake.respond_with_script(
        "compose * create *", 'cd "$(dirname "$0")"; : >creating; until [ -e go ]; do sleep 0.02; done'
    )
    fake.respond("compose * start *")

    async def is_creating() -> bool | None:
        return (directory / "creating").exists() or None

    async def run() -> None:
        starting = asyncio.create_task(runtime.start(plan))
        assert await poll_until(is_creating, Deadline.after(Clock(), FOREVER_S))
        starting.cancel()
        await asyncio.sleep(0)
        (directory / "go").touch()
        with pytest.raises(asyncio.CancelledError):
            await starting

    asyncio.run(run())
    assert mutating_calls(fake)[-1] == compose(plan, "start", "pd0", "pd1")


def test_start_resumes_interrupted_pd_startup(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    fake.set_containers(
        container_record(plan, "pd0"),
        container_record(plan, "pd1", "created"),
        container_record(plan, "tikv0", "created"),
        container_record(plan, "tikv1"),
    )
    stub_preflight(fake)
    fake.respond("compose * start *")
    asyncio.run(runtime.start(plan))
    assert mutating_calls(fake) == [compose(plan, "start", "pd1")], "stores are started later"
    assert [entry["member"] for entry in journal_entries(plan, "started")] == ["pd1"]
    assert journal_entries(plan, "up") == [], "a running cluster gets no new `up` record"


@pytest.mark.parametrize("status", ["running", "exited", "paused"])
def test_start_of_running_cluster_changes_nothing(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker, status: str
) -> None:
    """A member that exited by itself is left down so that the user can investigate."""
    fake.set_containers(
        container_record(plan, "pd0"),
        container_record(plan, "pd1", status, ExitCode=1),
        container_record(plan, "tikv0"),
        container_record(plan, "tikv1"),
    )
    stub_preflight(fake)
    fake.respond_with_time()
    fake.respond("events *")
    asyncio.run(runtime.start(plan))
    assert mutating_calls(fake) == []
    assert not (plan.directory / "journal.jsonl").exists()


# --- adopt -----------------------------------------------------------------------------------------------------------

FILE = "/home/me/docker-compose.yaml"
KV = ["--addr=0.0.0.0:20160", "--advertise-addr=kv:20160", "--pd=pd:2379"]
PD = ["--client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://pd:2379"]


def foreign_record(service: str, number: int, arguments: list[str], **state: Any) -> dict[str, Any]:
    name, server = f"{service}-{number}", "/tikv-server" if arguments is KV else "/pd-server"
    return record(service, file=FILE, state=state, Id=id_of(name), Name=f"/mine-{name}", Path=server, Args=arguments)


def test_a_project_is_adopted_as_it_is(runtime: ComposeRuntime, fake: FakeDocker) -> None:
    """A store's exit from before the adoption is not reported."""
    fake.set_containers(foreign_record("pd", 1, PD), foreign_record("kv", 1, KV, Status="exited", FinishedAt=ENDED))
    found = asyncio.run(runtime.adopt("mine", "own"))
    assert [(member.name, member.running, member.exit) for member in found.members] == [
        ("pd", True, None),
        ("kv", False, None),
    ]
    plan = compose_plans.load(runtime.home.directory("own"))
    assert plan is not None
    assert (plan.adopted, plan.project) == (True, "mine")
    (adopted,) = journal_entries(plan, "adopted")
    assert (adopted["ends"], adopted["kinds"]) == ({"kv": ENDED}, {"pd": "real", "kv": "real"})
    assert mutating_calls(fake) == [], "adoption must not change the project"


def test_service_with_several_containers_is_rejected(runtime: ComposeRuntime, fake: FakeDocker) -> None:
    fake.set_containers(foreign_record("pd", 1, PD), foreign_record("kv", 1, KV), foreign_record("kv", 2, KV))
    with pytest.raises(Misuse) as raised:
        asyncio.run(runtime.adopt("mine", "own"))
    assert raised.value.problem == "service 'kv' has several containers"
    assert raised.value.fix == "scale the service to one container"
    assert runtime.home.cluster_names() == (), "no plan may be saved"


def test_managed_project_cannot_be_adopted(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    fake.set_containers(*all_records(plan))
    with pytest.raises(Misuse) as raised:
        asyncio.run(runtime.adopt("drillyard-default", "own"))
    assert raised.value.problem == "project 'drillyard-default' is already managed as cluster 'default'"
    assert raised.value.fix == "use `--name default`"
    assert runtime.home.cluster_names() == ("default",)


# --- act on a member -------------------------------------------------------------------------------------------------


def test_crash_looping_member_cannot_be_started(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    fake.set_containers(container_record(plan, "pd0"), container_record(plan, "tikv0", "restarting", ExitCode=1))
    fake.respond_with_time()
    fake.respond("events *")
    with pytest.raises(WrongState) as raised:
        asyncio.run(runtime.operate_member("default", "tikv0", Operation.START))
    assert raised.value.problem == "tikv0 is crash-looping, and Docker keeps restarting it"
    assert raised.value.fix == "run `drillyard logs tikv0` to see why, or `drillyard stop tikv0` to stop it"
    assert mutating_calls(fake) == []
    assert journal_entries(plan, "started") == []


@pytest.mark.parametrize("others", ["running", "exited"], ids=["", "no other member is running"])
@pytest.mark.parametrize("by", ["stop", "kill"])
def test_restarting_member_can_be_stopped_or_killed(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker, by: str, others: str
) -> None:
    """`docker kill` fails on a restarting container, so `docker stop` is used. The exit still counts as unexpected."""
    fake.set_containers(
        container_record(plan, "pd0", others), container_record(plan, "tikv0", "restarting", ExitCode=1)
    )
    fake.respond_with_time()
    fake.respond("events *")
    after = [container_record(plan, "pd0", others), container_record(plan, "tikv0", "exited", ExitCode=1)]
    fake.program.with_name("after").write_text(json.dumps(after))
    fake.respond_with_script(f"stop {id_of('tikv0')}", 'cd "$(dirname "$0")"; cp after records.json')
    found = asyncio.run(runtime.operate_member("default", "tikv0", Operation(by)))
    assert found.exit == Exit(1, None, False, ENDED_AT)
    assert mutating_calls(fake) == [f"stop {id_of('tikv0')}"]
    assert journal_entries(plan, "stopping") == []


@pytest.mark.parametrize(
    ("by", "code", "expected"),
    [
        ("stop", 0, Exit(0, None, True, ENDED_AT, "stop", by=EndedBy.STOP)),
        ("kill", 137, Exit(None, 9, True, ENDED_AT, "kill", by=EndedBy.KILL)),
    ],
    ids=["stop", "kill"],
)
def test_stop_request_is_journalled_before_docker_call(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker, by: str, code: int, expected: Exit
) -> None:
    fake.set_containers(container_record(plan, "pd0"), container_record(plan, "tikv0"))
    after = [container_record(plan, "pd0"), container_record(plan, "tikv0", "exited", ExitCode=code)]
    fake.program.with_name("after").write_text(json.dumps(after))
    book = plan.directory / "journal.jsonl"
    fake.respond_with_script(f"{by} *", f'cd "$(dirname "$0")"; cp after records.json; cp "{book}" before')
    assert asyncio.run(runtime.operate_member("default", "tikv0", Operation(by))).exit == expected
    (stopping,) = journal.read(fake.program.with_name("before"))
    assert (stopping["member"], stopping["by"], stopping["run"]) == ("tikv0", by, run_of("tikv0"))
    assert mutating_calls(fake) == [f"{by} {id_of('tikv0')}"]


# --- change the members ----------------------------------------------------------------------------------------------


def test_new_members_get_containers_and_the_others_stay_as_they_are(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    """A new member that reuses a removed member's name does not inherit its exit."""
    fake.set_containers(*all_records(plan))
    fake.respond("compose * up *")
    book = journal.Journal(plan.directory / "journal.jsonl")
    book.write("started", "tikv2")
    book.close()
    asyncio.run(runtime.resizer("default").add(Role.TIKV, 4))
    assert mutating_calls(fake) == [compose(plan, "up", "-d", "--no-deps", "--no-recreate", "tikv2", "tikv3")]
    assert [entry["kinds"] for entry in journal_entries(plan, "added")] == [{"tikv2": "real", "tikv3": "real"}]
    changed = runtime.require_plan("default")
    assert changed.published == PORTS
    assert changed.file.read_text() == compose_file.render(with_ports(compose_file.default_topology(2, 4)))
    assert asyncio.run(runtime.plan(compose_file.default_topology(2, 4))) == changed, "`up` must reuse the new plan"


def with_ports(topology: Topology) -> Topology:
    ports = {m.name: {p: port for (name, p), port in PORTS.items() if name == m.name} for m in topology.members}
    return replace(topology, members=tuple(replace(m, ports=ports[m.name]) for m in topology.members))


def test_new_pd_joins_and_others_keep_bootstrap_flag(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.set_containers(*all_records(plan))
    fake.respond("compose * up *")
    fake.respond("volume rm *")
    began = "--initial-cluster=pd0=http://pd0:2380,pd1=http://pd1:2380"
    resizing = runtime.resizer("default")
    asyncio.run(resizing.add(Role.PD, 3))
    assert [pd.membership for pd in runtime.require_plan("default").topology.of_role(Role.PD)] == [
        *(began, began),
        "--join=http://pd0:2379,http://pd1:2379",
    ]
    assert asyncio.run(runtime.plan(compose_file.default_topology(3, 2))) == runtime.require_plan("default")
    asyncio.run(resizing.remove("pd2"))
    assert f"      {began}\n" in plan.file.read_text()


def test_failed_removal_can_be_retried(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    """The member is removed from the plan last, so a failed removal can be retried."""
    fake.set_containers(*all_records(plan)[:-1], container_record(plan, "tikv1", "exited"))
    fake.respond_with_time()
    fake.respond("events *")
    fake.respond_with_script("rm *", '[ -e "$(dirname "$0")/free" ] || exit 1')
    fake.respond("volume rm *")
    resizing = runtime.resizer("default")
    with pytest.raises(DockerCommandFailed):
        asyncio.run(resizing.remove("tikv1"))
    assert runtime.require_plan("default") == plan
    fake.program.with_name("free").touch()
    asyncio.run(resizing.remove("tikv1"))
    removal = f"rm --force --volumes {id_of('tikv1')[:12]}"
    assert mutating_calls(fake) == [removal, removal, "volume rm --force drillyard-default_tikv1-data"]
    assert [member.name for member in runtime.require_plan("default").asked.members] == ["pd0", "pd1", "tikv0"]


def test_nothing_is_added_to_a_cluster_that_was_taken_down(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.set_containers()
    with pytest.raises(WrongState, match="taken down during the operation"):
        asyncio.run(runtime.resizer("default").add(Role.TIKV, 3))
    assert runtime.require_plan("default") == plan
    assert mutating_calls(fake) == []


# --- down ------------------------------------------------------------------------------------------------------------


def stub_down(fake: FakeDocker, *, relay: str = "", volumes: str = "") -> None:
    """Set up the fake for `down`, so that removed containers disappear from its listings."""
    emptied = 'cd "$(dirname "$0")"; : >ids; echo "[]" >records.json'
    fake.program.with_name("relays").write_text(relay)
    fake.respond_with_script("ps -a --format * --filter label=drillyard.relay=default", 'cat "$(dirname "$0")/relays"')
    fake.respond("ps -a --format * --filter label=com.docker.compose.project=drillyard-default")
    fake.respond_with_script("rm -f *", ': >"$(dirname "$0")/relays"')
    fake.respond_with_script(f"{DOWN}*", emptied)
    fake.respond("network ls *")
    fake.respond("volume ls *", volumes)
    fake.respond("volume rm *")


def test_down_stops_stores_before_pd_and_cleans_up(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.set_containers(*all_records(plan))
    fake.respond("stop *")
    stub_down(fake, volumes="drillyard-default_pd0-data\n")
    report = asyncio.run(runtime.stop())
    calls = mutating_calls(fake)
    assert set(calls[:2]) == {f"stop {id_of('tikv0')}", f"stop {id_of('tikv1')}"}
    assert set(calls[2:4]) == {f"stop {id_of('pd0')}", f"stop {id_of('pd1')}"}
    assert calls[4:] == [DOWN], "the volumes must be kept"
    assert report.is_clean
    assert report.stopped == ("pd0", "pd1", "tikv0", "tikv1")
    assert report.kept == ("volume drillyard-default_pd0-data",)
    asked = [(entry["member"], entry["by"], entry["run"]) for entry in journal_entries(plan, "stopping")]
    assert asked == [(name, "down", run_of(name)) for name in ("pd0", "pd1", "tikv0", "tikv1")]
    assert len(journal_entries(plan, "down")) == 1


def test_delete_data_removes_all_volumes(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    fake.set_containers(*all_records(plan, "exited"))
    stub_down(fake)
    report = asyncio.run(runtime.stop(delete_data=True))
    assert mutating_calls(fake) == [f"{DOWN} --volumes"], "exited containers need no `docker stop`"
    assert report.data_deleted
    assert runtime.cluster_names() == ()


def test_down_tolerates_vanished_container(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    fake.set_containers(*all_records(plan))
    fake.respond(f"stop {id_of('tikv0')}", err=GONE, code=1)
    fake.respond("stop *")
    stub_down(fake)
    assert asyncio.run(runtime.stop()).is_clean
    assert mutating_calls(fake)[-1] == DOWN
    assert len([call for call in fake.calls if call.startswith("stop ")]) == 4, "every container must get a stop"


def test_down_removes_nothing_if_a_stop_fails(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    fake.set_containers(*all_records(plan))
    fake.respond(f"stop {id_of('tikv0')}", err="tried to kill container, but did not receive an exit event", code=1)
    fake.respond("stop *")
    stub_down(fake)
    with pytest.raises(DockerCommandFailed, match="did not receive an exit event"):
        asyncio.run(runtime.stop())
    assert {call.split()[0] for call in mutating_calls(fake)} == {"stop"}
    assert f"stop {id_of('pd0')}" not in fake.calls, "PD must keep running while any store may be running"
    assert journal_entries(plan, "down") == []


def test_down_stops_restarting_member_without_marking_exit_as_requested(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.set_containers(
        container_record(plan, "pd0"),
        container_record(plan, "pd1", "exited"),
        container_record(plan, "tikv0", "restarting", ExitCode=1),
    )
    fake.respond("stop *")
    stub_down(fake)
    asyncio.run(runtime.stop())
    assert mutating_calls(fake)[:2] == [f"stop {id_of('tikv0')}", f"stop {id_of('pd0')}"]
    assert [entry["member"] for entry in journal_entries(plan, "stopping")] == ["pd0"]


def test_a_relay_that_was_left_is_removed_before_its_network(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.set_containers(*all_records(plan, "exited"))
    stub_down(fake, relay="drillyard-relay-default-1\ndrillyard-relay-default-2\n")
    report = asyncio.run(runtime.stop())
    assert mutating_calls(fake) == [
        "rm -f drillyard-relay-default-1",
        "rm -f drillyard-relay-default-2",
        DOWN,
    ]
    assert report.is_clean


def test_leftover_resources_are_reported(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    """A `docker compose run` container is not a member, but it keeps the network in use and must be reported."""
    fake.set_containers()
    fake.respond("ps -a --format * --filter label=com.docker.compose.project=*", "drillyard-default-pd0-run-1\n")
    fake.respond("network ls *", "drillyard-default_default\n")
    stub_down(fake)
    report = asyncio.run(runtime.stop())
    assert not report.is_clean
    assert report.left_objects == ("container drillyard-default-pd0-run-1", "network drillyard-default_default")


def stub_network_removal_error(fake: FakeDocker, containers: dict[str, object]) -> None:
    refusal = "error while removing network: network drillyard-default_default id fc68 has active endpoints"
    fake.set_containers()
    fake.respond(f"{DOWN}*", err=f"failed to remove network drillyard-default_default: {refusal}", code=1)
    fake.respond("network ls *", "drillyard-default_default\n")
    fake.respond("network rm *", err=refusal, code=1)
    fake.respond("network inspect *", [{"Containers": containers}])
    stub_down(fake, volumes="drillyard-default_pd0-data\n")


def test_an_empty_network_that_docker_does_not_remove_is_kept_and_the_data_is_deleted(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    stub_network_removal_error(fake, {})
    report = asyncio.run(runtime.stop(delete_data=True))
    assert (report.is_clean, report.data_deleted, runtime.cluster_names()) == (True, True, ())
    assert "volume rm drillyard-default_pd0-data" in fake.calls
    assert report.kept == (
        "network drillyard-default_default (empty, but Docker cannot remove it until the daemon is restarted)",
    )


def test_network_used_by_foreign_container_is_reported_as_leftover(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    stub_network_removal_error(fake, {"4f8c": {"Name": "my-client"}})
    report = asyncio.run(runtime.stop())
    assert (report.is_clean, report.left_objects) == (False, ("network drillyard-default_default",))


# --- evidence ---


def stub_diagnostics(fake: FakeDocker) -> None:
    fake.respond("version --format *", {"Server": {"Version": "29.0.0"}})
    fake.respond_with_time()
    fake.respond("events *")


def test_diagnostics_have_log_and_record_for_each_container(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.set_containers(*reversed(all_records(plan)))
    stub_diagnostics(fake)
    fake.respond_with_script("logs *", "eval last=\\${$#}; echo of $last")
    kept = asyncio.run(runtime.diagnostics("default"))
    for member in plan.topology.members:
        assert kept[f"logs/{member.name}.log"] == f"of drillyard-default-{member.name}-1".encode()
        assert json.loads(kept[f"docker/{member.name}.json"])["Id"] == id_of(member.name)
    assert json.loads(kept["docker/version.json"])["Server"]["Version"] == "29.0.0"


def test_vanished_container_does_not_misalign_diagnostics(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    """The container is removed between being listed and being inspected."""
    there = all_records(plan)
    whole = " ".join(each["Id"] for each in there)
    once = f"if [ -e seen ]; then echo '{GONE}' >&2; exit 1; fi; : >seen; cat all"
    fake.program.with_name("all").write_text(json.dumps(there))
    fake.respond("ps -a -q *", "".join(f"{each['Id']}\n" for each in there))
    fake.respond_with_script(f"container inspect {whole}", f'cd "$(dirname "$0")"; {once}')
    for each in there[1:]:
        fake.respond(f"container inspect {each['Id']}", [each])
    fake.respond("container inspect *", err=GONE, code=1)
    stub_diagnostics(fake)
    fake.respond("logs * drillyard-default-pd0-1", err=GONE, code=1)
    fake.respond_with_script("logs *", "eval last=\\${$#}; echo of $last")
    kept = asyncio.run(runtime.diagnostics("default"))
    assert kept["logs/pd0.log"].startswith(b"unavailable: "), "the error must replace the missing log"
    assert b"No such container" in kept["logs/pd0.log"]
    assert json.loads(kept["docker/pd0.json"]) == {
        "unavailable": "the container was removed while evidence was being collected"
    }
    for name in ("pd1", "tikv0", "tikv1"):
        assert kept[f"logs/{name}.log"] == f"of drillyard-default-{name}-1".encode()
        assert json.loads(kept[f"docker/{name}.json"])["Id"] == id_of(name)


def test_recent_events_are_kept_as_lines(runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker) -> None:
    labels = {"com.docker.compose.service": "tikv0"}
    events = [
        {"Action": "kill", "Actor": {"ID": "x", "Attributes": {**labels, "signal": "15"}}, "timeNano": 5 * 10**9},
        {"Action": "die", "Actor": {"ID": "x", "Attributes": {**labels, "exitCode": "0"}}, "timeNano": 6 * 10**9},
        {"Action": "start", "Actor": {"ID": "x", "Attributes": labels}, "timeNano": 7 * 10**9},
    ]
    fake.set_containers(*all_records(plan))
    fake.respond("events *", "".join(f"{json.dumps(event)}\n" for event in events))
    stub_diagnostics(fake)
    fake.respond("logs *")
    kept = asyncio.run(runtime.diagnostics("default"))
    assert kept["docker/events.txt"] == b"5.000 tikv0 kill 15\n6.000 tikv0 die code 0\n7.000 tikv0 start\n"
    assert "logs/pd0.log" not in kept, "empty logs are omitted"
    assert {"deployment/compose.json"} <= set(kept)


def test_diagnostics_include_project_files_when_daemon_is_unreachable(
    runtime: ComposeRuntime, plan: ComposePlan, fake: FakeDocker
) -> None:
    fake.respond("*", err="Cannot connect to the Docker daemon at unix:///x.sock.", code=1)
    kept = asyncio.run(runtime.diagnostics("default"))
    assert b"cannot connect to the Docker daemon at unix:///x.sock" in kept["docker/refused.txt"]
    assert "deployment/compose.json" in kept
