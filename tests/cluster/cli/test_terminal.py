"""Tests of CLI output on a terminal, and of commands whose output pipe is closed."""

from __future__ import annotations

import json
import os
import pty
import re
import subprocess
from collections.abc import Iterator

import pytest

from drillyard.cli import exit_codes
from tests.support.shell import CLI, PATIENCE_S, Shell, deployed


def run_on_terminal(shell: Shell, *words: str) -> tuple[int, str]:
    """Run a command on a pseudo-terminal and return its exit code and its output without ANSI escapes."""
    ours, theirs = pty.openpty()
    command = subprocess.Popen([*CLI, *words], env={**shell.env, "TERM": "xterm"}, stdout=theirs, stderr=theirs)
    os.close(theirs)
    output = bytearray()
    while True:
        try:
            output += os.read(ours, 1 << 16)
        except OSError:  # the command exited and closed its end of the terminal
            break
    os.close(ours)
    return command.wait(PATIENCE_S), re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", output.decode())


def test_terminal_shows_each_member_and_health_check(drillyard: Shell) -> None:
    code, output = run_on_terminal(drillyard, "up", "--topology", str(drillyard.topology(1, 1)))
    assert code == exit_codes.OK, output
    assert re.search(r"pd0 +emulated PD 8\.\d+\.\d+ +running +\d+ +127\.0\.0\.1:\d+", output)
    assert re.search(r"tikv0 +emulated TiKV 8\.\d+\.\d+ +running", output)
    assert re.search(r"data-path +passed", output)
    assert "default is healthy after" in output.splitlines()[-1]

    drillyard("stop", "tikv0")
    code, output = run_on_terminal(drillyard, "verify", "--wait", "--timeout", "1")
    assert code == exit_codes.NOT_READY
    assert re.search(r"tikv0 +emulated TiKV.* exit code 0, requested +127\.0\.0\.1:\d+ +tikv0 is not running", output)
    assert re.search(r"processes +failed +tikv0 is not running: it was stopped", output)
    assert re.search(r"data-path +\w* *waiting for earlier checks to pass", output)
    assert "error: default is not healthy" in output


def test_up_succeeds_when_stdout_is_closed(drillyard: Shell) -> None:
    command = drillyard.begin("up", "--topology", str(drillyard.topology(1, 1)))
    assert command.stdout is not None
    assert command.stderr is not None
    command.stdout.close()
    assert command.wait(PATIENCE_S) == exit_codes.OK
    assert command.stderr.read() == ""
    command.stderr.close()


def test_logs_follow_exits_when_stdout_is_closed(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    command = drillyard.begin("logs", "tikv0", "--follow", "--lines", "1", "--json")
    assert command.stdout is not None
    assert command.stderr is not None
    assert set(json.loads(command.stdout.readline())) == {"member", "text"}
    drillyard("restart", "tikv0")
    while "Welcome to TiKV" not in (line := json.loads(command.stdout.readline()))["text"]:
        assert line["member"] == "tikv0"
    command.stdout.close()
    drillyard("restart", "tikv0")  # produces log lines that hit the closed pipe
    assert command.wait(PATIENCE_S) == exit_codes.OK
    assert command.stderr.read() == ""
    command.stderr.close()


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """A cluster that was started and then stopped, so its logs no longer grow."""
    with deployed(tmp_path_factory, pd=1, tikv=1) as shell:
        assert shell("down").code == exit_codes.OK
        yield shell


@pytest.mark.parametrize("count", ["0", "1", "100000"])
def test_logs_follow_notices_closed_stdout_without_new_lines(stopped: Shell, count: str) -> None:
    command = stopped.begin("logs", "--follow", "--lines", count)
    assert command.stdout is not None
    assert command.stderr is not None
    if count != "0":
        assert command.stdout.readline()
    command.stdout.close()
    assert command.wait(PATIENCE_S) == exit_codes.OK
    assert command.stderr.read() == ""
    command.stderr.close()
