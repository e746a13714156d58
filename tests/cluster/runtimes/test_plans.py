"""Tests of local cluster plans: port assignment, port conflicts, persistence and validation."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from standins import STAND_INS, run, up

from drillyard.errors import ExecutableUnusable, Misuse, PlanDiffers, PlanUnreadable, PortTaken, StartRefused
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability
from drillyard.model.topology import PREFERRED_PORTS, Member, Profile, Purpose, Role, Topology
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.home import default_home
from drillyard.runtimes.local import plans
from drillyard.runtimes.local.plans import Executable, Executables
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.runtimes.local.sockets import keeper_socket
from drillyard.system import ports


@pytest.fixture
def taken_port() -> tuple[int, socket.socket]:
    listener = socket.socket()
    listener.bind(("127.0.0.1", 0))
    listener.listen()
    return listener.getsockname()[1], listener


def ports_of(topology: Topology) -> list[tuple[int, ...]]:
    return [tuple(member.ports.values()) for member in topology.members]


def test_the_well_known_ports_are_preferred(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("drillyard.system.ports.PREFERRED_PORTS", PREFERRED_PORTS)
    monkeypatch.delenv(ports.OFFSET_ENV_VAR, raising=False)
    monkeypatch.setattr(ports, "is_free", lambda host, port: True)
    monkeypatch.setattr(ports.PortReservation, "reserve", lambda hold, host, port: True)
    assert ports_of(ports.assign(Topology.of(), {}, {}, ports.PortReservation())) == [
        (2379, 2380),
        (2381, 2382),
        (2383, 2384),
        (20160, 20180),
        (20161, 20181),
        (20162, 20182),
    ]


def test_port_offset_shifts_all_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("drillyard.system.ports.PREFERRED_PORTS", PREFERRED_PORTS)
    monkeypatch.setattr(ports, "is_free", lambda host, port: True)
    monkeypatch.setattr(ports.PortReservation, "reserve", lambda hold, host, port: True)
    monkeypatch.setenv(ports.OFFSET_ENV_VAR, "1000")
    settled = ports.assign(Topology.of(2, 1), {}, {}, ports.PortReservation())
    assert ports_of(settled) == [(3379, 3380), (3381, 3382), (21160, 21180)]


@pytest.mark.parametrize("wrong", ["-1", "10001", "many", "1.5"])
def test_an_offset_that_leaves_no_ports_is_refused(monkeypatch: pytest.MonkeyPatch, wrong: str) -> None:
    monkeypatch.setenv(ports.OFFSET_ENV_VAR, wrong)
    with pytest.raises(Misuse, match=f"DRILLYARD_PORT_OFFSET is '{wrong}'"):
        ports.assign(Topology.of(), {}, {}, ports.PortReservation())


def test_used_and_reserved_ports_are_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("drillyard.system.ports.PREFERRED_PORTS", PREFERRED_PORTS)
    monkeypatch.delenv(ports.OFFSET_ENV_VAR, raising=False)
    monkeypatch.setattr(ports, "is_free", lambda host, port: port != 20160)
    monkeypatch.setattr(ports.PortReservation, "reserve", lambda hold, host, port: True)
    settled = ports.assign(Topology.of(1, 2), {2379: "x", 20181: "y"}, {}, ports.PortReservation())
    assert ports_of(settled) == [(2381, 2380), (20161, 20180), (20162, 20182)]


def test_a_plan_never_gives_one_port_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "is_free", lambda host, port: True)
    settled = ports.assign(Topology.of(50, 50), {}, {}, ports.PortReservation())
    chosen = [port for member in settled.members for port in member.ports.values()]
    assert len(set(chosen)) == len(chosen) == 200


def test_requested_port_in_use_reports_its_owner(runtime: LocalRuntime, taken_port: tuple[int, object]) -> None:
    topology = Topology((Member("pd0", Role.PD, ports={Purpose.CLIENT: taken_port[0]}),))
    with pytest.raises(PortTaken, match=rf"pd0 needs port {taken_port[0]}, which is in use by pid {os.getpid()} \("):
        asyncio.run(runtime.plan(topology, "a", STAND_INS))
    assert runtime.cluster_names() == ()  # a rejected plan is not saved


def test_an_owner_that_cannot_be_seen_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psutil.net_connections", lambda kind: [])
    assert ports.describe_owner(1) == "an unknown owner (not visible to this user)"


def test_non_local_address_is_not_reported_as_a_port_conflict() -> None:
    # reserved for documentation (RFC 5737)
    with pytest.raises(StartRefused, match=r"cannot listen on 192\.0\.2\.1:5000"):
        ports.is_free("192.0.2.1", 5000)


def test_port_taken_after_planning_is_reported_at_start(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        port = plan.topology.member("tikv0").ports[Purpose.STATUS]
        with socket.socket() as stranger:
            # earlier tests may leave sockets in TIME_WAIT
            stranger.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            stranger.bind(("0.0.0.0", port))  # a wildcard listener also conflicts
            stranger.listen()
            with pytest.raises(PortTaken) as caught:
                await runtime.start(plan)
        assert (caught.value.port, caught.value.member) == (port, "tikv0")
        assert f"pid {os.getpid()}" in caught.value.owner
        assert (await runtime.start(plan)).is_up

    run(scenario())


def test_two_deployments_side_by_side(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        first, second = await up(runtime, "a"), await up(runtime, "b")
        assert not set(ports.assigned_ports(first.topology)) & set(ports.assigned_ports(second.topology))
        assert (await runtime.stop("a")).is_clean
        assert [(d.name, d.is_up) for d in await RuntimeDispatcher(runtime.home.root).list()] == [
            ("a", False),
            ("b", True),
        ]
        third = await runtime.plan(Topology.of(1, 1), "c", STAND_INS)
        assert not set(ports.assigned_ports(first.topology)) & set(
            ports.assigned_ports(third.topology)
        )  # a stopped cluster keeps its ports
        wanted = next(iter(ports.assigned_ports(second.topology)))
        asked = Topology((Member("pd0", Role.PD, ports={Purpose.CLIENT: wanted}),))
        with pytest.raises(PortTaken, match="is in use by pd0 of cluster 'b'"):
            await runtime.plan(asked, "d")

    run(scenario())


def test_same_topology_reuses_the_plan(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        first = await runtime.plan(Topology.of(), "a", STAND_INS)
        assert await runtime.plan(Topology.of(), "a") == first
        assert await runtime.plan(name="a") == first
        assert runtime.load_plan("a") == first

    run(scenario())


def test_changing_the_profile_keeps_the_ports(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        first = await runtime.plan(Topology.of(), "a", STAND_INS)
        second = await runtime.plan(Topology.of(profile=Profile.UPSTREAM), "a")
        assert second.topology.profile is Profile.UPSTREAM
        assert ports_of(second.topology) == ports_of(first.topology)

    run(scenario())


def test_a_running_deployment_keeps_its_plan(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await up(runtime)
        with pytest.raises(PlanDiffers, match="is already running with a different configuration"):
            await runtime.plan(Topology.of(profile=Profile.UPSTREAM), "a")

    run(scenario())


def test_changing_members_is_rejected_once_data_exists(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await runtime.plan(Topology.of(1, 2), "a", STAND_INS)
        await runtime.plan(Topology.of(1, 1), "a", STAND_INS)  # allowed because there is no data yet
        await runtime.start(await runtime.plan(name="a"))
        async for event in runtime.watch("a"):
            assert event.deployment == "a"
            break
        data = runtime.home.directory("a") / "data"
        (data / "pd0").mkdir(exist_ok=True)
        await runtime.stop("a")
        with pytest.raises(PlanDiffers, match=r"exists with different members; .*scale --pd 1 --tikv 2 --name a`$"):
            await runtime.plan(Topology.of(1, 2), "a")
        await runtime.stop("a", delete_data=True)
        await runtime.plan(Topology.of(1, 2), "a")

    run(scenario())


@pytest.mark.parametrize("name", ["", "A", "../a", "a/b", "a" * 33, "-a", "a b"])
def test_names_that_are_refused(runtime: LocalRuntime, name: str) -> None:
    with pytest.raises(Misuse, match="is not a valid cluster name; use 1 to 32 lowercase letters"):
        asyncio.run(runtime.plan(name=name))


def test_only_loopback(runtime: LocalRuntime) -> None:
    with pytest.raises(Misuse, match=r"pd0: host '0\.0\.0\.0' is not a loopback address"):
        asyncio.run(runtime.plan(Topology((Member("pd0", Role.PD, "0.0.0.0"),))))


def _set(key: str, value: object) -> Callable[[str], str]:
    return lambda text: json.dumps({**json.loads(text), key: value})


@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (lambda text: text[:100], "is damaged"),
        (lambda text: "", "is damaged"),
        (lambda text: "[]", "is damaged"),
        (_set("format", 99), "has format 99, but this version reads format 1"),
        (_set("topology", None), "is damaged"),
        (_set("executables", {}), "is damaged"),
        (lambda text: text.replace('"peer"', '"pier"'), "is damaged"),
        (lambda text: re.sub(r'"client": \d+,', "", text), "a port is missing"),
    ],
)
def test_a_damaged_plan_is_named_and_can_be_removed(
    runtime: LocalRuntime, damage: Callable[[str], str], words: str
) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        path = deployment.directory / "plan.json"
        path.write_text(damage(path.read_text()))
        with pytest.raises(PlanUnreadable, match=words) as caught:
            await runtime.deployment("a")
        assert str(path) in str(caught.value)
        assert (runtime.cluster_names(), await RuntimeDispatcher(runtime.home.root).list()) == (("a",), ())
        await runtime.plan(Topology.of(1, 1), "b", STAND_INS)  # other clusters are unaffected
        report = await runtime.stop("a", delete_data=True)
        assert (report.is_clean, report.data_deleted, set(report.stopped)) == (True, True, {"pd0", "tikv0"})

    run(scenario())


def test_a_deployment_whose_plan_was_removed_can_still_be_stopped(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        deployment = await up(runtime)
        (deployment.directory / "plan.json").unlink()
        report = await runtime.stop("a", delete_data=True)
        assert (report.is_clean, set(report.stopped)) == (True, {"pd0", "tikv0"})
        assert not deployment.directory.exists()

    run(scenario())


def test_a_long_home_still_has_a_socket(tmp_path: Path) -> None:
    runtime = LocalRuntime(tmp_path / ("long" * 20) / ("path" * 20))

    async def scenario() -> None:
        deployment = await up(runtime)
        socket_path = keeper_socket(deployment.directory)
        assert len(os.fsencode(socket_path)) < 104
        assert socket_path.stat().st_mode & 0o077 == 0
        assert socket_path.parent.stat().st_mode & 0o077 == 0
        assert (await runtime.stop("a", delete_data=True)).is_clean
        assert not socket_path.exists()

    run(scenario())


def test_home_comes_from_the_environment_or_the_platform_default(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path))
    assert default_home() == tmp_path
    monkeypatch.delenv("DRILLYARD_HOME")
    assert default_home().name == "drillyard"


def test_real_executables_are_checked_when_named_and_when_started(runtime: LocalRuntime, tmp_path: Path) -> None:
    binary = tmp_path / "pd-server"
    with pytest.raises(ExecutableUnusable, match="does not exist; give the path to a pd-server"):
        Executable.real(binary)
    binary.write_text("#!/bin/sh\n")
    with pytest.raises(ExecutableUnusable, match="is not executable"):
        Executable.real(binary)
    binary.chmod(0o755)
    executables = Executables(Executable.real(binary), STAND_INS.tikv)

    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(1, 1), "a", executables)
        assert plan.argv(plan.topology.member("pd0"))[0] == str(binary)
        assert runtime.load_plan("a") == plan
        binary.unlink()
        with pytest.raises(ExecutableUnusable, match="cannot be run; restore the file"):
            await runtime.start(plan)

    run(scenario())


def test_emulator_is_the_default_executable(runtime: LocalRuntime) -> None:
    plan = asyncio.run(runtime.plan(Topology.of(), "a"))
    argv = plan.argv(plan.topology.member("tikv0"))
    assert argv[1:4] == ("-P", "-m", "drillyard.emulator.tikv.server")
    assert argv[4].startswith("--addr=127.0.0.1:")


def test_write_private_replaces_an_existing_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("old")
    plans.write_private(path, "new")
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("new", 0o600)
    assert list(tmp_path.iterdir()) == [path]


def test_planned_ports_are_reserved_across_home_directories(tmp_path: Path) -> None:
    async def scenario() -> None:
        runtimes = [LocalRuntime(tmp_path / home) for home in ("mine", "other")]
        mine, other = [
            set(ports.assigned_ports((await runtime.plan(Topology.of(2, 2))).topology)) for runtime in runtimes
        ]
        assert not mine & other

    run(scenario())


def test_keeper_keeps_the_ports_of_a_killed_member_reserved(tmp_path: Path) -> None:
    async def scenario() -> None:
        runtime = LocalRuntime(tmp_path / "home")
        deployment = await up(runtime)
        host, _, port = deployment.member("pd0").addresses["client"].partition(":")
        await runtime.operate_member("a", "pd0", Operation.KILL)
        assert not ports.PortReservation().reserve(host, int(port))
        await runtime.stop("a")
        assert ports.PortReservation().reserve(host, int(port))

    run(scenario())


def test_relays_are_remembered_and_change_no_advertised_address(runtime: LocalRuntime) -> None:
    async def store_after(request: UpRequest) -> tuple[bool, bool, str]:
        await runtime.prepare(request)
        store = (await runtime.deployment()).member("tikv0")
        return Ability.LINK_RULES in store.abilities, f"--addr={store.address}" not in store.argv, store.address

    async def scenario() -> None:
        *plain, address = await store_after(UpRequest(tikv_binary=sys.executable))
        assert plain == [False, False]
        for request in (UpRequest(relays=True), UpRequest()):
            assert await store_after(request) == (True, True, address)

    run(scenario())
