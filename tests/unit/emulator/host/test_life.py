"""Test a member's exit code, stderr and log after signals, fatal errors and unexpected exceptions."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from drillyard.emulator.host.signals import PD_SIGNALS

PRELUDE = """
import asyncio, sys
from drillyard.emulator.host.logs import open_log
from drillyard.emulator.host.member import FatalServerError, ServerProcess, run
from drillyard.emulator.host.signals import PD_SIGNALS, TIKV_SIGNALS
SIGNALS = TIKV_SIGNALS
"""
ENDING = """
sys.exit(run(main, open_log(sys.argv[1]), SIGNALS))
"""
TIMEOUT_S = 30


def start(tmp_path: Path, main: str) -> subprocess.Popen[str]:
    code = PRELUDE + main + ENDING
    return subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path / "member.log")],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def finish(process: subprocess.Popen[str], tmp_path: Path) -> tuple[int, str, str]:
    """Wait for the process to exit, and return its exit code, stderr and log."""
    _, stderr = process.communicate(timeout=TIMEOUT_S)
    return process.returncode, stderr, (tmp_path / "member.log").read_text()


WAITING = """
async def main(member: ServerProcess) -> None:
    print("ready", flush=True)
    try:
        await member.wait_until_stopped()
    finally:
        await asyncio.sleep(0.01)
        member.log.info("cleaned up")
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_causes_a_clean_exit(tmp_path: Path, number: signal.Signals) -> None:
    process = start(tmp_path, WAITING)
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    process.send_signal(number)
    code, stderr, log = finish(process, tmp_path)
    assert (code, stderr) == (0, "")
    assert f"[signal={number.name}]" in log
    assert '["cleaned up"]' in log
    assert log.rstrip().endswith("[stopped]")


def test_second_signal_does_not_interrupt_cleanup(tmp_path: Path) -> None:
    process = start(
        tmp_path,
        WAITING.replace("sleep(0.01)", "sleep(0.5)").replace("finally:", "finally:\n        print(flush=True)"),
    )
    assert process.stdout is not None
    process.stdout.readline()
    process.send_signal(signal.SIGTERM)
    process.stdout.readline()
    process.send_signal(signal.SIGTERM)
    process.send_signal(signal.SIGINT)
    code, stderr, log = finish(process, tmp_path)
    assert (code, stderr) == (0, "")
    assert '["cleaned up"]' in log


@pytest.mark.parametrize(
    ("main", "line"),
    [
        (
            "async def main(member):\n    raise FatalServerError('the disk is full', 'make room')",
            "the disk is full; make room",
        ),
        (
            "async def main(member):\n"
            "    member.loop.call_later(0.01, member.fail, FatalServerError('the disk is full', 'make room'))\n"
            "    await member.wait_until_stopped()",
            "the disk is full; make room",
        ),
        (
            "async def broken(): raise KeyError('x')\n"
            "async def main(member):\n    member.spawn(broken(), 'ticker')\n    await member.wait_until_stopped()",
            "the member crashed: KeyError: 'x'; its log has the details",
        ),
        (
            "def broken(): raise KeyError('x')\n"
            "async def main(member):\n    member.loop.call_soon(broken)\n    await member.wait_until_stopped()",
            "the member crashed: KeyError: 'x'; its log has the details",
        ),
        (
            "async def main(member):\n    raise KeyError('x')",
            "the member crashed: KeyError: 'x'; its log has the details",
        ),
    ],
    ids=["named", "named-later", "task", "callback", "main"],
)
def test_failure_prints_one_line_and_exits_with_code_1(tmp_path: Path, main: str, line: str) -> None:
    code, stderr, log = finish(start(tmp_path, main), tmp_path)
    assert code == 1
    assert stderr == line + "\n"
    assert "Traceback" not in stderr
    assert re.search(r"^\[[^]]+\] \[FATAL\] ", log, re.MULTILINE)
    assert ("stack=" in log) == ("KeyError" in line)


def test_returning_from_main_is_a_clean_exit(tmp_path: Path) -> None:
    code, stderr, _ = finish(start(tmp_path, "async def main(member):\n    return None"), tmp_path)
    assert (code, stderr) == (0, "")


def test_it_runs_without_uvloop(tmp_path: Path) -> None:
    main = """
sys.modules["uvloop"] = None
async def main(member: ServerProcess) -> None:
    member.log.info("loop", kind=type(member.loop).__module__)
"""
    code, _, log = finish(start(tmp_path, main), tmp_path)
    assert code == 0
    assert "asyncio" in log


def test_the_loops_lag_is_measured(tmp_path: Path) -> None:
    main = """
import time
async def main(member: ServerProcess) -> None:
    await asyncio.sleep(0.25)
    time.sleep(1.5)
    await asyncio.sleep(0.25)
    print(member.metrics.render().decode())
"""
    process = start(tmp_path, main)
    out, _ = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 0
    found = re.search(r"^drillyard_loop_lag_seconds (\S+)$", out, re.MULTILINE)
    assert found is not None
    assert 1.0 < float(found[1]) < 20
    assert "the event loop ran late" in (tmp_path / "member.log").read_text()


@pytest.mark.parametrize(
    ("rules", "name", "code"),
    [
        ("TIKV_SIGNALS", "SIGHUP", 0),
        ("TIKV_SIGNALS", "SIGUSR2", -signal.SIGUSR2),
        ("PD_SIGNALS", "SIGTERM", 0),
        ("PD_SIGNALS", "SIGINT", 1),
        ("PD_SIGNALS", "SIGHUP", 1),
        ("PD_SIGNALS", "SIGQUIT", 1),
    ],
)
def test_exit_code_after_a_signal_matches_the_real_server(tmp_path: Path, rules: str, name: str, code: int) -> None:
    process = start(tmp_path, f"SIGNALS = {rules}\n{WAITING}")
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    process.send_signal(signal.Signals[name])
    ended, stderr, log = finish(process, tmp_path)
    assert (ended, stderr) == (code, "")
    assert (f"[signal={name}]" in log) == ("cleaned up" in log) == (code >= 0)


def test_pd_ignores_the_signals_that_go_ignores(tmp_path: Path) -> None:
    process = start(tmp_path, f"SIGNALS = PD_SIGNALS\n{WAITING}")
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    for number in (signal.SIGUSR1, *PD_SIGNALS.survived, signal.SIGTERM):
        process.send_signal(number)
    assert finish(process, tmp_path)[:2] == (0, "")


def test_sigusr1_reports_and_does_not_end_a_member(tmp_path: Path) -> None:
    process = start(
        tmp_path, WAITING.replace("    try:", '    member.on_report = lambda: print("asked", flush=True)\n    try:')
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    process.send_signal(signal.SIGUSR1)
    assert process.stdout.readline() == "asked\n"
    process.send_signal(signal.SIGTERM)
    assert finish(process, tmp_path)[:2] == (0, "")
