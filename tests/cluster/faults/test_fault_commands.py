"""Tests of the lifetime of faults injected from the CLI and from Python, including cleanup by `down` and `reset`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import psutil
import pytest

from tests.support.shell import Shell
from tests.support.waiting import until

if TYPE_CHECKING:
    from conftest import Faults

PROGRAM = """
import sys, time
import drillyard.api as api
import asyncio
async def main():
    async with api.Yard().cluster(sys.argv[1]).fault("pause", "tikv2"):
        print("in effect", flush=True)
        await asyncio.sleep(600)
asyncio.run(main())
"""


@pytest.fixture
def shell(faults: Faults) -> Shell:
    faults.at.heal()
    return Shell(faults.home)


def test_a_short_fault_may_follow_another_at_once(faults: Faults, shell: Shell) -> None:
    wanted = (
        "fault",
        "add",
        "latency",
        "tikv1",
        "--delay-ms",
        "0.02s",
        "--for",
        "1500ms",
        "--name",
        faults.name,
        "--json",
    )
    (first,), (second,) = (shell(*wanted).document["faults"] for _ in range(2))
    assert (second["options"]["delay_ms"], second["for_s"]) == (20, 1.5)
    assert second["since"] >= first["since"] + 1.5


def test_cli_fault_lasts_until_it_is_healed(faults: Faults, shell: Shell) -> None:
    wanted = ("fault", "add", "latency", "tikv1", "--delay-ms", "150", "--name", faults.name, "--json")
    (added,) = shell(*wanted).document["faults"]
    assert (added["state"], added["options"]["delay_ms"]) == ("in effect", 150.0)
    assert "tikv1 responds to clients in" in added["effect"]
    again = shell(*wanted)
    assert again.code == 2
    assert f"drillyard fault heal {added['id']}" in again.document["error"]["mend"]
    assert shell("fault", "list", "--name", faults.name, "--json").document["faults"] == [added]
    healed = shell("fault", "heal", str(added["id"]), "--name", faults.name, "--json").document["faults"]
    assert [one["state"] for one in healed] == ["undone"]
    assert shell("fault", "list", "--name", faults.name).out == "no faults\n"


@pytest.mark.parametrize(
    ("words", "wrong"),
    [
        (("explode", "tikv1"), "unknown fault kind 'explode'"),
        (("kill", "tikv9"), "has no member 'tikv9'"),
        (("latency", "tikv1", "--delay-ms", "x"), "delay_ms cannot be 'x'"),
        (("latency", "tikv1", "--speed", "1"), "has no option 'speed'"),
        (("cut", "tikv1", "--peer", "tikv1"), "both the target and the peer"),
        (("low-space", "pd0"), "pd0 is a PD"),
        (("pause", "tikv1", "--for", "soon"), "'soon' is not a duration"),
    ],
)
def test_invalid_faults_are_rejected(faults: Faults, shell: Shell, words: tuple[str, ...], wrong: str) -> None:
    ran = shell("fault", "add", *words, "--name", faults.name)
    assert ran.code == 2
    assert wrong in ran.err
    assert faults.active() == ()


def test_fault_that_breaks_quorum_needs_force(faults: Faults, shell: Shell) -> None:
    faults.add("pause", "tikv0")
    ran = shell("fault", "add", "pause", "tikv1", "--name", faults.name)
    assert ran.code == 2
    assert "would cause regions to lose quorum: tikv0 is paused" in ran.err
    assert shell("fault", "add", "pause", "tikv1", "--name", faults.name, "--force", "--for", "1").code == 0
    until(lambda: len(faults.active()) == 1, "the second fault to expire")
    faults.heal_all()


def test_fault_is_undone_when_its_owner_is_killed(faults: Faults, shell: Shell) -> None:
    command = [sys.executable, "-c", PROGRAM, faults.name]
    with subprocess.Popen(command, env=shell.env, stdout=subprocess.PIPE, text=True) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "in effect\n"
        assert [one.fault.target for one in faults.active()] == ["tikv2"]
        program.kill()
    until(lambda: not faults.active(), "the fault guard to notice that the program exited")
    until(lambda: faults.state("tikv2") == "running", "the member to resume")


def test_the_next_command_undoes_what_a_killed_guard_left(faults: Faults, shell: Shell) -> None:
    shell("fault", "add", "pause", "pd2", "--name", faults.name, "--for", "2")
    os.kill(guard_pid(faults), signal.SIGKILL)
    time.sleep(2.5)  # let the fault expire while no guard is running
    assert faults.state("pd2") == "paused"
    ran = shell("status", "--name", faults.name)
    assert "undone: fault" in ran.err
    until(lambda: faults.state("pd2") == "running", "the member to resume")


def guard_pid(faults: Faults) -> int:
    return guard_pids(faults)[0]


def guard_pids(faults: Faults) -> list[int]:
    wanted = ["-m", "drillyard.faults.guard", str(faults.home)]
    return [one.pid for one in psutil.process_iter(["cmdline"]) if (one.info["cmdline"] or [])[-3:] == wanted]


def test_a_guard_that_is_killed_is_replaced_while_a_program_needs_it(faults: Faults, shell: Shell) -> None:
    with faults.at.cluster.fault("cut", "pd1", peer="clients"):
        killed = guard_pid(faults)
        os.kill(killed, signal.SIGKILL)
        until(lambda: guard_pids(faults) and guard_pids(faults) != [killed], "a new fault guard to start")
        assert [one.state for one in faults.active()] == ["in effect"]
    assert faults.active() == ()


def test_reset_heals_first(faults: Faults, shell: Shell) -> None:
    shell("fault", "add", "low-space", "tikv1", "--left-mb", "0", "--name", faults.name)
    assert shell("reset", "--delete-data", "--name", faults.name).code == 0
    assert faults.active() == ()


def test_down_heals_first(faults: Faults, shell: Shell) -> None:
    leader = faults.at.region_leader()
    shell("fault", "add", "evict-leaders", leader, "--name", faults.name)
    shell("down", "--name", faults.name)
    assert faults.active() == ()
    assert shell("up", "--name", faults.name).code == 0
    assert "evict-leader-scheduler" not in (faults.at.ask("schedulers") or ["evict-leader-scheduler"])


def test_a_fault_costs_nothing_while_there_is_none(tmp_path: Path) -> None:
    """Without active faults, other commands neither import the faults package nor create its files."""
    home = tmp_path / "home"
    command = [sys.executable, "-X", "importtime", "-m", "drillyard", "list"]
    ran = subprocess.run(command, env={**os.environ, "DRILLYARD_HOME": str(home)}, capture_output=True, text=True)
    imported = {line.rpartition("|")[2].strip() for line in ran.stderr.splitlines()}
    assert ran.returncode == 0
    assert "drillyard.runtimes.dispatch" in imported
    assert not {name for name in imported if name.startswith(("drillyard.faults", "sqlite3"))}
    assert not home.exists()
