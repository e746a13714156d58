"""What a person sees on a terminal, and what happens when nobody looks any more."""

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


def on_terminal(shell: Shell, *words: str) -> tuple[int, str]:
    """The command with a terminal for its stdout and stderr: its exit code, and what it drew without the colours."""
    ours, theirs = pty.openpty()
    command = subprocess.Popen([*CLI, *words], env={**shell.env, "TERM": "xterm"}, stdout=theirs, stderr=theirs)
    os.close(theirs)
    drawn = bytearray()
    while True:
        try:
            drawn += os.read(ours, 1 << 16)
        except OSError:  # the terminal's other end is closed: the command is gone
            break
    os.close(ours)
    return command.wait(PATIENCE_S), re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", drawn.decode())


def test_a_terminal_gets_a_row_per_member_and_a_line_per_gate(drillyard: Shell) -> None:
    code, drawn = on_terminal(drillyard, "up", "--topology", str(drillyard.topology(1, 1)))
    assert code == exit_codes.OK, drawn
    assert re.search(r"pd0 +emulated PD 8\.\d+\.\d+ +running +\d+ +127\.0\.0\.1:\d+", drawn)
    assert re.search(r"tikv0 +emulated TiKV 8\.\d+\.\d+ +running", drawn)
    assert re.search(r"data-path +passed", drawn)
    assert "default is healthy after" in drawn.splitlines()[-1]

    drillyard("stop", "tikv0")
    code, drawn = on_terminal(drillyard, "verify", "--wait", "--timeout", "1")
    assert code == exit_codes.NOT_READY
    assert re.search(r"tikv0 +emulated TiKV.* exit code 0, requested +127\.0\.0\.1:\d+ +tikv0 is not running", drawn)
    assert re.search(r"processes +failed +tikv0 is not running: it was stopped", drawn)
    assert re.search(r"data-path +\w* *waiting for earlier checks to pass", drawn)
    assert "error: default is not ready" in drawn


def test_a_reader_that_leaves_changes_neither_the_work_nor_its_exit_code(drillyard: Shell) -> None:
    command = drillyard.begin("up", "--topology", str(drillyard.topology(1, 1)))
    assert command.stdout is not None
    assert command.stderr is not None
    command.stdout.close()
    assert command.wait(PATIENCE_S) == exit_codes.OK
    assert command.stderr.read() == ""
    command.stderr.close()


def test_logs_are_followed_until_nobody_reads(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    command = drillyard.begin("logs", "tikv0", "--follow", "--lines", "1", "--json")
    assert command.stdout is not None
    assert command.stderr is not None
    assert set(json.loads(command.stdout.readline())) == {"member", "text"}
    drillyard("restart", "tikv0")
    while "Welcome to TiKV" not in (line := json.loads(command.stdout.readline()))["text"]:
        assert line["member"] == "tikv0"
    command.stdout.close()
    drillyard("restart", "tikv0")  # new lines, which it cannot write
    assert command.wait(PATIENCE_S) == exit_codes.OK
    assert command.stderr.read() == ""
    command.stderr.close()


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """A deployment that has run and is down now, so its logs no longer grow."""
    with deployed(tmp_path_factory, pd=1, tikv=1) as shell:
        assert shell("down").code == exit_codes.OK
        yield shell


@pytest.mark.parametrize("count", ["0", "1", "100000"])
def test_following_a_quiet_cluster_ends_with_its_reader(stopped: Shell, count: str) -> None:
    command = stopped.begin("logs", "--follow", "--lines", count)
    assert command.stdout is not None
    assert command.stderr is not None
    if count != "0":
        assert command.stdout.readline()
    command.stdout.close()
    assert command.wait(PATIENCE_S) == exit_codes.OK
    assert command.stderr.read() == ""
    command.stderr.close()
