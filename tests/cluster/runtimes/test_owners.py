"""A cluster that is owned by a program stops when the program exits, and the next program removes its files."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from standins import STAND_INS, run, up

from drillyard.access import OperationContext
from drillyard.errors import Busy, NoSuchDeployment
from drillyard.model.topology import Topology
from drillyard.operations.operate import down_orphans
from drillyard.runtimes import owners
from drillyard.runtimes.local import keeper_client
from drillyard.runtimes.local.runtime import LocalRuntime
from tests.support.waiting import until_async

OWNER = f"""
import asyncio, signal, sys
sys.path.insert(0, {str(Path(__file__).parent)!r})
from standins import up
from drillyard.runtimes.local.runtime import LocalRuntime

runtime = LocalRuntime()
with runtime.home.own_cluster("a"):
    asyncio.run(up(runtime))
    print("up", flush=True)
    signal.pause()
"""


def start_and_kill_owner(home: Path) -> None:
    """Run a program that starts and owns a cluster, then kill the program."""
    environment = {**os.environ, "DRILLYARD_HOME": str(home)}
    owner = subprocess.Popen([sys.executable, "-c", OWNER], env=environment, stdout=subprocess.PIPE, text=True)
    assert owner.stdout is not None
    assert owner.stdout.readline() == "up\n"
    owner.kill()
    owner.wait()


def test_members_stop_when_their_owner_is_killed_and_the_next_program_removes_the_rest(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await asyncio.to_thread(start_and_kill_owner, runtime.home.root)
        directory = runtime.home.directory("a")
        await until_async(lambda: not keeper_client.is_alive(directory))
        after = await runtime.deployment("a")
        assert not after.is_up
        assert [str(member.exit) for member in after.members] == ["exit code 0, requested, owner gone"] * 2
        (gone,) = await down_orphans(OperationContext.for_home(runtime.home.root))
        assert (gone.deployment, gone.is_clean, gone.is_data_deleted, gone.evidence) == ("a", True, True, "")
        assert not directory.exists()
        assert await down_orphans(OperationContext.for_home(runtime.home.root)) == ()

    run(scenario())


def test_cluster_with_a_live_owner_or_no_owner_is_not_an_orphan(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await up(runtime, "nobodys")
        with runtime.home.own_cluster("ours"):
            await up(runtime, "ours")
            assert runtime.home.orphans() == ()
            with (
                pytest.raises(Busy, match="'ours' belongs to another program"),
                LocalRuntime(runtime.home.root).home.own_cluster("ours"),
            ):
                pass
            await runtime.stop("ours", delete_data=True)
        assert runtime.home.orphans() == ()
        assert runtime.cluster_names() == ("nobodys",)
        assert (await runtime.deployment("nobodys")).is_up

    run(scenario())


def test_an_owner_may_start_its_deployment_again(runtime: LocalRuntime) -> None:
    """A replacement keeper also exits when the owner releases the cluster."""

    async def scenario() -> None:
        with runtime.home.own_cluster("a"):
            first = await up(runtime)
            assert first.keeper_pid is not None
            os.kill(first.keeper_pid, signal.SIGKILL)
            await until_async(lambda: not keeper_client.is_alive(first.directory))
            assert (await runtime.start(await runtime.plan(name="a"))).is_up
        await until_async(lambda: not keeper_client.is_alive(first.directory))
        assert first.directory.exists(), "leaving the block should not delete the cluster directory"
        assert runtime.home.orphans() == ()

    run(scenario())


def test_orphan_is_claimed_exclusively(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        await runtime.plan(Topology.of(1, 1), "a", STAND_INS)
        (runtime.home.directory("a") / owners.FILE).touch()
        (orphan,) = runtime.home.orphans()
        with contextlib.closing(orphan):
            assert runtime.home.orphans() == ()
        (again,) = runtime.home.orphans()
        again.close()

    run(scenario())


def test_orphan_without_a_plan_is_removed(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        directory = runtime.home.directory("a")
        directory.mkdir(parents=True)
        (directory / owners.FILE).touch()
        with pytest.raises(NoSuchDeployment):
            await runtime.stop("a")
        assert await down_orphans(OperationContext.for_home(runtime.home.root)) == ()
        assert not directory.exists()

    run(scenario())
