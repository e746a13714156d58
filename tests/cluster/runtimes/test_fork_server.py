"""Members started by the fork server behave like members started as separate processes."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from standins import run

from drillyard.model.topology import Topology
from drillyard.runtimes.local import fork_server, keeper_client
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.system.processes import identity
from tests.support.waiting import until_async

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the fork server needs Linux")


def open_files(process: Path) -> list[str]:
    found = []
    for handle in process.joinpath("fd").iterdir():
        with suppress(FileNotFoundError):  # the member may have closed the file since the listing
            found.append(str(handle.readlink()))
    return found


def test_forked_member_has_its_own_command_line_and_files(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        plan = await runtime.plan(Topology.of(pd=1, tikv=1), "a")
        deployment = await runtime.start(plan)
        for member in plan.topology.members:
            pid = deployment.member(member.name).pid
            assert pid is not None
            process = Path("/proc", str(pid))
            assert process.joinpath("cmdline").read_bytes().decode().split("\0")[:-1] == list(plan.argv(member))
            assert int(process.joinpath("stat").read_text().rpartition(") ")[2].split()[1]) == deployment.keeper_pid
            handles = open_files(process)
            assert str(plan.out_path(member.name)) in handles
            assert not any("keeper" in handle or "command.lock" in handle for handle in handles)
        known = [(m.pid, identity(m.pid)) for m in deployment.members if m.pid is not None]
        assert deployment.keeper_pid is not None
        os.kill(deployment.keeper_pid, signal.SIGKILL)
        assert keeper_client.wait_for_exits(known, 10) == ()

    run(scenario())


def test_bad_flag_fails_only_the_affected_member(runtime: LocalRuntime) -> None:
    async def scenario() -> None:
        topology = Topology.of(pd=1, tikv=1)
        pd, tikv = topology.members
        plan = await runtime.plan(Topology((pd, replace(tikv, flags=("--no-such-flag",)))), "a")
        await runtime.start(plan)
        await until_async(lambda: b'"exited"' in (plan.directory / "journal.jsonl").read_bytes())
        deployment = await runtime.deployment("a")
        ended = deployment.member(tikv.name).exit
        assert ended is not None
        assert ended.code == 2
        assert "no-such-flag" in plan.out_path(tikv.name).read_text()
        assert deployment.member(pd.name).pid is not None

    run(scenario())


def test_fork_server_that_exits_early_starts_no_members(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    spawn = fork_server.spawn
    monkeypatch.setattr(fork_server, "spawn", lambda argv, out, **how: spawn([argv[0], "-c", ""], out, **how))
    member = {"name": "a", "argv": [sys.executable, "-P", "-m", "this"], "out": str(tmp_path / "out")}
    assert fork_server.start([member]) == {}


def test_members_that_cannot_be_forked_are_left_to_the_keeper(tmp_path: Path) -> None:
    """The keeper then starts the member directly, so that the error appears in the member's own output."""
    argv = [sys.executable, "-P", "-m", "no_such_module"]
    assert fork_server.can_start(argv)
    assert fork_server.start([{"name": "a", "argv": argv, "out": str(tmp_path / "out")}]) == {}
