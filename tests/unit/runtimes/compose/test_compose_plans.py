"""Tests for Compose plans, and for sharing cluster names and ports with the local runtime."""

from __future__ import annotations

import asyncio
import json
import os
import stat
from pathlib import Path
from typing import Any

import pytest
from fake_docker import FakeDocker, record

from drillyard.access import OperationContext
from drillyard.errors import Misuse, NoSuchDeployment, NotSupported, PlanDiffers, PlanUnreadable, PortTaken
from drillyard.health.report import NullListener
from drillyard.model.resize import ClusterSize
from drillyard.model.topology import PREFERRED_PORTS, Member, Profile, Purpose, Role, Topology
from drillyard.operations.scale import scale, start_and_resize
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.compose.runtime import ComposeRuntime
from drillyard.runtimes.contract import ContainerImages, UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.home import Home
from drillyard.runtimes.local import plans
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.system import ports
from drillyard.system.waiting import Clock

FIX = "restore the file, or remove the cluster and its data (`drillyard down --delete-data --name {}`)"
PUBLISHED = {("pd0", Purpose.CLIENT): 12379, ("tikv0", Purpose.CLIENT): 30160, ("tikv0", Purpose.STATUS): 30180}


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a home directory and treat all ports as free, so that only Drillyard's reservations can conflict."""
    monkeypatch.setattr(ports, "is_free", lambda host, port: True)
    monkeypatch.setattr(ports.PortReservation, "reserve", lambda hold, host, port: True)
    monkeypatch.setattr("drillyard.system.ports.PREFERRED_PORTS", PREFERRED_PORTS)
    monkeypatch.delenv(ports.OFFSET_ENV_VAR, raising=False)
    return tmp_path / "home"


@pytest.fixture
def fake(tmp_path: Path) -> FakeDocker:
    """Return a fake Docker without any containers or volumes."""
    made = FakeDocker(tmp_path)
    made.set_empty()
    return made


@pytest.fixture
def busy(tmp_path: Path) -> FakeDocker:
    """Return a fake Docker whose responses the test configures."""
    directory = tmp_path / "busy"
    directory.mkdir()
    return FakeDocker(directory)


def compose(home: Path, fake: FakeDocker) -> ComposeRuntime:
    return ComposeRuntime(Home(home), fake.docker)


def plan_in(directory: Path, **changes: Any) -> ComposePlan:
    told: dict[str, Any] = {
        "name": directory.name,
        "directory": directory,
        "project": f"drillyard-{directory.name}",
        "asked": compose_file.default_topology(),
        "published": PUBLISHED,
        **changes,
    }
    return ComposePlan(**told)


# --- saved plans ---

ODD = Topology(
    (
        Member("pd-a", Role.PD, ports={Purpose.CLIENT: 12379}, config={"lease": 9}),
        Member("kv", Role.TIKV, flags=("--labels=zone=a b",), config={"storage.reserve-space": "0MB"}),
    ),
    Profile.LAPTOP,
)
FOUND = Topology(
    (
        Member("pd-a", Role.PD, "pd", {Purpose.CLIENT: 2379, Purpose.PEER: 2380}),
        Member("kv", Role.TIKV, "kv", {Purpose.CLIENT: 20160, Purpose.STATUS: 20180}),
    ),
    Profile.UPSTREAM,
)
PLANS: list[tuple[str, dict[str, Any]]] = [
    ("default", {}),
    ("with images", {"variables": {"PD_IMAGE": "pd:x", "TIKV_MEMORY": "2g"}}),
    ("an odd topology", {"asked": ODD, "published": {("pd-a", Purpose.CLIENT): 12379}}),
    ("an adopted one", {"asked": FOUND, "adopted": True, "services": {"pd-a": "pd"}, "project": "mine"}),
]


@pytest.mark.parametrize("changes", [case[1] for case in PLANS], ids=[case[0] for case in PLANS])
def test_plan_round_trips(tmp_path: Path, changes: dict[str, Any]) -> None:
    plan = plan_in(tmp_path / "deployments" / "one", **changes)
    compose_plans.save(plan)
    assert compose_plans.load(plan.directory) == plan
    assert stat.S_IMODE((plan.directory / "compose.json").stat().st_mode) == 0o600
    assert stat.S_IMODE(plan.directory.stat().st_mode) == 0o700


def test_there_is_no_plan_where_none_was_saved(tmp_path: Path) -> None:
    assert compose_plans.load(tmp_path) is None


DAMAGE: list[tuple[str, object, str]] = [
    ("not JSON", b"{", "it is not JSON"),
    ("empty file", b"", "it is not JSON"),
    ("not an object", b"[]", "TypeError"),
    ("empty object", {}, "KeyError"),
    ("no topology", {"asked": None}, "TypeError"),
    ("invalid port", {"published": [["pd0", "client", "many"]]}, "ValueError"),
    ("invalid purpose", {"published": [["pd0", "door", 1]]}, "ValueError"),
    ("invalid variables", {"variables": 7}, "AttributeError"),
    ("no PD", {"asked": {"profile": "laptop", "members": []}}, "TopologyError"),
]


@pytest.mark.parametrize(("damage", "words"), [case[1:] for case in DAMAGE], ids=[case[0] for case in DAMAGE])
def test_damaged_plan_error_has_path_and_fix(tmp_path: Path, damage: object, words: str) -> None:
    compose_plans.save(plan_in(tmp_path))
    path = tmp_path / "compose.json"
    if isinstance(damage, bytes):
        path.write_bytes(damage)
    elif damage == {}:
        path.write_text("{}")
    else:
        assert isinstance(damage, dict)
        path.write_text(json.dumps({**json.loads(path.read_text()), **damage}))
    with pytest.raises(PlanUnreadable) as raised:
        compose_plans.load(tmp_path)
    assert raised.value.problem.startswith(f"{path} is damaged ({words}: ")
    assert raised.value.fix == FIX.format(tmp_path.name)


def test_a_plan_of_another_format_is_refused_with_both_formats(tmp_path: Path) -> None:
    compose_plans.save(plan_in(tmp_path))
    path = tmp_path / "compose.json"
    path.write_text(json.dumps({**json.loads(path.read_text()), "format": 2}))
    with pytest.raises(PlanUnreadable) as raised:
        compose_plans.load(tmp_path)
    assert raised.value.problem == f"{path} has format 2, but this version reads format 1"
    assert raised.value.fix == "use the version that wrote it, or remove the cluster and its data"


def test_plan_sets_every_compose_variable(tmp_path: Path) -> None:
    plan = plan_in(tmp_path, variables={"PD_IMAGE": "pd:x", "TIKV_OPEN_FILES": "20000"})
    assert plan.environment == {
        "PD_IMAGE": "pd:x",
        "TIKV_IMAGE": "pingcap/tikv:v8.5.5",
        "PD_MEMORY": "512m",
        "TIKV_MEMORY": "1536m",
        "TIKV_OPEN_FILES": "20000",
        "PD_PORT": "12379",
        "TIKV_PORT": "30160",
        "TIKV_STATUS_PORT": "30180",
    }
    assert plan.image_of(Role.PD) == "pd:x"
    assert plan.image_of(Role.TIKV) == "pingcap/tikv:v8.5.5"


def test_hard_coded_port_has_no_variable(tmp_path: Path) -> None:
    plan = plan_in(tmp_path, published={**PUBLISHED, ("pd1", Purpose.CLIENT): 22379})
    assert "22379" not in plan.environment.values()


def test_a_plan_claims_every_published_port(tmp_path: Path) -> None:
    assert plan_in(tmp_path).reserved_ports == {12379: "pd0", 30160: "tikv0", 30180: "tikv0"}


def test_a_plans_topology_is_that_of_its_containers(tmp_path: Path) -> None:
    assert plan_in(tmp_path).topology.member("pd0").addresses == {"client": "pd0:2379", "peer": "pd0:2380"}
    adopted = plan_in(tmp_path, asked=FOUND, adopted=True, services={"pd-a": "pd"})
    assert adopted.topology == FOUND, "an adopted topology must stay unchanged"
    assert (adopted.service_of("pd-a"), adopted.service_of("kv")) == ("pd", "kv")


def test_plan_writes_compose_file_and_env_file(tmp_path: Path) -> None:
    plan = plan_in(tmp_path, published={**PUBLISHED, ("tikv1", Purpose.STATUS): 20181}, variables={"PD_IMAGE": "pd:x"})
    plan.write_file()
    text = plan.file.read_text()
    assert '- "127.0.0.1:${PD_PORT:-${PD_HOST_PORT:-12379}}:2379"' in text
    assert '- "127.0.0.1:20181:20180"' in text
    lines = (tmp_path / ".env").read_text().splitlines()
    assert dict(line.split("=", 1) for line in lines) == plan.environment
    assert lines == sorted(lines)


# --- planning ---


def test_default_plan_uses_upstream_ports_and_timings(home: Path, fake: FakeDocker) -> None:
    plan = asyncio.run(compose(home, fake).plan())
    assert plan.published == {
        ("pd0", Purpose.CLIENT): 2379,
        ("tikv0", Purpose.CLIENT): 20160,
        ("tikv0", Purpose.STATUS): 20180,
    }
    assert (plan.project, plan.asked, plan.variables) == ("drillyard-default", compose_file.default_topology(), {})
    assert compose(home, fake).load_plan() == plan
    label = "--filter label=com.docker.compose.project=drillyard-default"
    asked = [f"ps -a --format {{{{.Names}}}} {label}", f"volume ls --format {{{{.Name}}}} {label}"]
    assert fake.calls == asked, "planning only checks whether the project already exists"


CONTAINER, VOLUME = "container drillyard-default-pd0-1", "volume drillyard-default_pd0-data"


@pytest.mark.parametrize("left", [(CONTAINER,), (VOLUME,), (CONTAINER, VOLUME)], ids=["containers", "volumes", "both"])
def test_project_from_another_home_is_not_reused(home: Path, busy: FakeDocker, left: tuple[str, ...]) -> None:
    busy.respond("ps *", CONTAINER.split()[1] + "\n" if CONTAINER in left else "")
    busy.respond("volume ls *", VOLUME.split()[1] + "\n" if VOLUME in left else "")
    with pytest.raises(PlanDiffers) as raised:
        asyncio.run(compose(home, busy).plan())
    words = (
        "project drillyard-default already exists and does not belong "
        f"to this Drillyard home directory: {', '.join(left)}"
    )
    assert raised.value.problem == words
    assert raised.value.fix == "use another name (--name), or remove these resources if they are no longer needed"
    assert compose(home, busy).cluster_names() == (), "no plan may be saved"


def test_existing_plan_is_reused_without_querying_docker(home: Path, busy: FakeDocker) -> None:
    """A stopped cluster reuses its plan and volumes without querying Docker."""
    runtime = compose(home, busy)
    plan = plan_in(runtime.home.directory("default"))
    compose_plans.save(plan)
    assert asyncio.run(runtime.plan()) == plan
    assert busy.calls == []


def test_environment_variables_affect_plan(home: Path, fake: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"PD_IMAGE": "pd:env", "TIKV_IMAGE": "kv:env", "PD_PORT": "12379", "TIKV_PORT": "30160"}.items():
        monkeypatch.setenv(name, value)
    plan = asyncio.run(compose(home, fake).plan(images=ContainerImages(tikv="kv:asked")))
    assert plan.variables == {"PD_IMAGE": "pd:env", "TIKV_IMAGE": "kv:asked"}
    assert plan.reserved_ports == {12379: "pd0", 30160: "tikv0", 20180: "tikv0"}


def test_invalid_port_variable_is_rejected(home: Path, fake: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TIKV_PORT", "many")
    with pytest.raises(Misuse, match="TIKV_PORT='many' is not a valid port; give a number from 1 to 65535"):
        asyncio.run(compose(home, fake).plan())


def test_planning_is_idempotent(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    first = asyncio.run(runtime.plan(compose_file.default_topology(1, 1), images=ContainerImages(pd="pd:x")))
    assert asyncio.run(runtime.plan()) == first
    assert asyncio.run(runtime.plan(compose_file.default_topology(1, 1))) == first
    assert asyncio.run(runtime.plan(images=ContainerImages(pd="pd:x"))) == first
    assert len(fake.calls) == 2, "only the first plan queries Docker"


def test_a_plan_is_changed_only_while_nothing_runs(home: Path, busy: FakeDocker) -> None:
    runtime = compose(home, busy)
    plan = plan_in(runtime.home.directory("default"))
    compose_plans.save(plan)
    busy.set_containers(record(file=plan.file))
    with pytest.raises(
        PlanDiffers, match="cluster 'default' is already running with a different configuration; take it down first"
    ):
        asyncio.run(runtime.plan(images=ContainerImages(pd="pd:x")))


def test_changing_images_keeps_ports(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    before = asyncio.run(runtime.plan())
    changed = asyncio.run(runtime.plan(images=ContainerImages(pd="pd:x")))
    assert changed.published == before.published
    assert changed.variables == {"PD_IMAGE": "pd:x"}


def test_file_limit_survives_image_change(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    variables = {"TIKV_IMAGE": "drillyard/tikv-emulator:local", "TIKV_OPEN_FILES": "20000"}
    compose_plans.save(plan_in(runtime.home.directory("default"), variables=variables))
    same = asyncio.run(runtime.plan(images=ContainerImages(tikv="drillyard/tikv-emulator:local")))
    assert same.environment["TIKV_OPEN_FILES"] == "20000"
    real = asyncio.run(runtime.plan(images=ContainerImages(tikv="pingcap/tikv:v8.5.5")))
    assert real.environment["TIKV_OPEN_FILES"] == "20000"


@pytest.mark.parametrize(("volumes", "is_refused"), [("", False), ("drillyard-default_pd0-data\n", True)])
def test_changing_members_requires_cluster_without_data(
    home: Path, busy: FakeDocker, volumes: str, is_refused: bool
) -> None:
    runtime = compose(home, busy)
    compose_plans.save(plan_in(runtime.home.directory("default")))
    busy.respond("ps *")
    busy.respond("volume ls *", volumes)
    wanted = compose_file.default_topology(1, 1)
    if is_refused:
        with pytest.raises(
            PlanDiffers, match="exists with different members; run `drillyard up`, then `drillyard scale --pd 1"
        ):
            asyncio.run(runtime.plan(wanted))
    else:
        assert asyncio.run(runtime.plan(wanted)).asked == wanted


def test_an_adopted_project_keeps_its_own_file(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    plan = plan_in(runtime.home.directory("mine"), project="mine", asked=FOUND, adopted=True)
    compose_plans.save(plan)
    assert asyncio.run(runtime.plan(name="mine")) == plan
    with pytest.raises(PlanDiffers, match="mine was started outside Drillyard; change its own Compose file"):
        asyncio.run(runtime.plan(name="mine", images=ContainerImages(pd="x")))


# --- both runtimes in one home directory ---


def test_a_home_knows_the_deployments_of_both_runtimes(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    asyncio.run(LocalRuntime(runtime.home).plan(name="by-process"))
    asyncio.run(runtime.plan(name="by-container"))
    assert runtime.home.cluster_names() == ("by-container", "by-process")
    assert runtime.cluster_names() == ("by-container",)
    assert runtime.home.cluster_names(plans.FILE) == ("by-process",)
    with pytest.raises(NoSuchDeployment, match="existing clusters: by-container, by-process"):
        asyncio.run(runtime.deployment("other"))


def test_port_reservations_span_both_runtimes(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    local = asyncio.run(LocalRuntime(runtime.home).plan(name="by-process"))
    composed = asyncio.run(runtime.plan(name="by-container"))
    third = asyncio.run(LocalRuntime(runtime.home).plan(name="third"))
    taken = [
        set(ports.assigned_ports(local.topology)),
        set(composed.reserved_ports),
        set(ports.assigned_ports(third.topology)),
    ]
    assert len(set.union(*taken)) == sum(len(some) for some in taken)
    reserved = runtime.home.reserved_ports("third")
    assert set(reserved) == taken[0] | taken[1]
    assert reserved[2379] == "pd0 of cluster 'by-process'"
    assert reserved[composed.published["tikv0", Purpose.STATUS]] == "tikv0 of cluster 'by-container'"
    assert set(runtime.home.reserved_ports("by-process")) == taken[1] | taken[2]


def test_port_reserved_by_other_runtime_is_rejected(home: Path, fake: FakeDocker) -> None:
    runtime = compose(home, fake)
    asyncio.run(LocalRuntime(runtime.home).plan(name="by-process"))
    pd = Member("pd0", Role.PD, ports={Purpose.CLIENT: 2381})
    with pytest.raises(PortTaken, match="pd0 needs port 2381, which is in use by pd1 of cluster 'by-process'"):
        asyncio.run(runtime.plan(Topology((pd, Member("tikv0", Role.TIKV)), Profile.UPSTREAM)))
    assert runtime.cluster_names() == ()


def test_the_port_of_the_first_pd_decides_those_of_the_others(home: Path, fake: FakeDocker) -> None:
    runtimes = RuntimeDispatcher(home, compose=compose(home, fake))

    def clients(name: str, port: int | None = None, runtime: str | None = None) -> dict[str, int]:
        plan = asyncio.run(runtimes.prepare(UpRequest(name, port=port, runtime=runtime)))
        if isinstance(plan, ComposePlan):
            return {member: port for (member, purpose), port in plan.published.items() if member.startswith("pd")}
        return {pd.name: pd.ports[Purpose.CLIENT] for pd in plan.topology.of_role(Role.PD)}

    assert clients("a", 4000) == {"pd0": 4000, "pd1": 4002, "pd2": 4004}
    assert clients("a") == clients("a", 4000)
    assert clients("a", 5000) == {"pd0": 5000, "pd1": 5002, "pd2": 5004}
    with pytest.raises(PortTaken, match="pd0 needs port 5002, which is in use by pd1 of cluster 'a'; use another port"):
        clients("b", 5002)
    assert clients("c", 6000, "compose") == {"pd0": 6000}


@pytest.mark.parametrize("file", [plans.FILE, compose_plans.FILE])
def test_damaged_plan_does_not_affect_other_clusters(home: Path, fake: FakeDocker, file: str) -> None:
    broken = home / "deployments" / "broken"
    broken.mkdir(parents=True)
    (broken / file).write_text("{")
    runtime = compose(home, fake)
    asyncio.run(runtime.plan(name="sound"))
    assert runtime.home.cluster_names() == ("broken", "sound")
    assert set(runtime.home.reserved_ports("other")) == {2379, 20160, 20180}


@pytest.mark.parametrize("name", ["", "Default", "-x", "a/b", "..", "x" * 33])
def test_invalid_cluster_name_is_rejected(home: Path, name: str) -> None:
    with pytest.raises(Misuse, match="is not a valid cluster name; use 1 to 32 lowercase letters"):
        Home(home).directory(name)


def test_home_is_read_from_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DRILLYARD_HOME", os.fspath(tmp_path / "there"))
    assert Home().root == tmp_path / "there"


# --- choosing the runtime for a cluster name ---


def both(home: Path, fake: FakeDocker) -> RuntimeDispatcher:
    """Return the runtimes with one local cluster and one Compose cluster planned."""
    made = RuntimeDispatcher(home, compose=compose(home, fake))
    asyncio.run(made.prepare(UpRequest("by-process")))
    asyncio.run(made.prepare(UpRequest("by-container", runtime="compose")))
    return made


def test_a_deployment_is_found_on_its_own_runtime(home: Path, fake: FakeDocker) -> None:
    made = both(home, fake)
    assert made.cluster_names() == ("by-container", "by-process")
    assert isinstance(made.load_plan("by-process"), Plan)
    assert isinstance(made.load_plan("by-container"), ComposePlan)
    assert made.load_plan("other") is None


def test_existing_cluster_needs_no_runtime_option(home: Path, fake: FakeDocker) -> None:
    made = both(home, fake)
    assert isinstance(asyncio.run(made.prepare(UpRequest("by-container"))), ComposePlan)
    assert isinstance(asyncio.run(made.prepare(UpRequest("by-process"))), Plan)
    assert isinstance(asyncio.run(made.prepare(UpRequest("new"))), Plan), "the default runtime is local"


def test_an_adopted_cluster_keeps_its_size(home: Path, fake: FakeDocker) -> None:
    made = both(home, fake)
    found = compose_file.container_topology(compose_file.default_topology())
    compose_plans.save(plan_in(made.home.directory("mine"), project="mine", asked=found, adopted=True))
    calls, scope = len(fake.calls), OperationContext(made, Clock(), NullListener())
    for change in (
        scale(scope.open_cluster("mine"), ClusterSize(tikv=4)),
        start_and_resize(scope.open_cluster("mine"), UpRequest("mine", compose_file.default_topology(3, 4))),
    ):
        with pytest.raises(NotSupported, match=r"mine was adopted.*project's own Compose file"):
            asyncio.run(change)
    assert len(fake.calls) == calls, "Docker must not be called"


BINARY = "/bin/true"
WRONG: list[tuple[str, UpRequest, str]] = [
    (
        "an unknown runtime",
        UpRequest("new", runtime="podman"),
        "'podman' is not a runtime; use one of: local, compose, virtual",
    ),
    (
        "a name of the local runtime",
        UpRequest("by-process", runtime="compose"),
        (
            "cluster 'by-process' already exists on the local runtime; use "
            "another name, or remove the cluster and its data first"
        ),
    ),
    (
        "a name of the compose runtime",
        UpRequest("by-container", runtime="local"),
        "cluster 'by-container' already exists on the compose runtime; use another name",
    ),
    (
        "an image for processes",
        UpRequest("new", images=ContainerImages(pd="x")),
        "the local runtime cannot run container images; add `--runtime compose`, or specify an executable instead",
    ),
    (
        "an image for existing processes",
        UpRequest("by-process", images=ContainerImages(tikv="x")),
        "the local runtime cannot run container images",
    ),
    (
        "an executable for containers",
        UpRequest("new", runtime="compose", pd_binary=BINARY),
        (
            "server executables can be used only with the local runtime; specify "
            "an image instead (`--pd-image`, `--tikv-image`)"
        ),
    ),
    (
        "an executable for existing containers",
        UpRequest("by-container", pd_binary=BINARY),
        "server executables can be used only with the local runtime",
    ),
]


@pytest.mark.parametrize(("wanted", "words"), [case[1:] for case in WRONG], ids=[case[0] for case in WRONG])
def test_options_for_wrong_runtime_are_rejected(home: Path, fake: FakeDocker, wanted: UpRequest, words: str) -> None:
    made = both(home, fake)
    before = (made.cluster_names(), made.load_plan(wanted.name))
    with pytest.raises(Misuse) as raised:
        asyncio.run(made.prepare(wanted))
    assert str(raised.value).startswith(words)
    assert (made.cluster_names(), made.load_plan(wanted.name)) == before, "no plan may change"
