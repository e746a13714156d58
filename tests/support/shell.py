"""Runs the CLI as a subprocess, with a temporary Drillyard home directory and free ports."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from drillyard.api import ReportOutcome, Yard
from tests.support.ports import free_ports
from tests.support.schema_check import problems

# A suite that was started in the background of a shell ignores SIGINT, and so would the commands that it starts.
signal.signal(signal.SIGINT, signal.default_int_handler)

CLI = (sys.executable, "-m", "drillyard")
PATIENCE_S = 110


@dataclass(frozen=True)
class Ran:
    code: int
    out: str
    err: str

    @property
    def document(self) -> dict[str, Any]:
        """The JSON document on stdout, validated against the schema."""
        told: dict[str, Any] = json.loads(self.out)
        assert problems(told) == []
        assert told["exit_code"] == self.code
        assert told["ok"] == (self.code == 0)
        return told


class Shell:
    """Runs `drillyard` commands in the given home directory. `clear` removes the local clusters that they started."""

    def __init__(self, home: Path, patience_s: float = PATIENCE_S) -> None:
        self.patience_s = patience_s
        self.home = home
        self.topology_path = home.parent / "topology.toml"
        self.env = {**os.environ, "DRILLYARD_HOME": str(home), "COLUMNS": "120"}

    def __call__(self, *words: str) -> Ran:
        done = subprocess.run([*CLI, *words], env=self.env, capture_output=True, text=True, timeout=self.patience_s)
        assert "Traceback" not in done.stdout + done.stderr
        return Ran(done.returncode, done.stdout, done.stderr)

    def begin(self, *words: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*CLI, *words], env=self.env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, bufsize=1
        )

    def topology(self, pd: int = 3, tikv: int = 3) -> Path:
        """Write a topology file that uses free ports, and return its path."""
        ports = free_ports(2 * (pd + tikv))
        lines = []
        for role, count, second in (("pd", pd, "peer"), ("tikv", tikv, "status")):
            for number in range(count):
                lines.append(f'[[{role}]]\nname = "{role}{number}"')
                lines.append(f"client-port = {ports.pop()}\n{second}-port = {ports.pop()}")
        self.topology_path.write_text("\n".join(lines) + "\n")
        return self.topology_path

    def reset(self) -> Shell:
        """Bring every member of the default deployment back and delete all keys, without the cost of a subprocess."""
        done = asyncio.run(Yard(self.home).cluster().reset(self.patience_s))
        assert done.ending is ReportOutcome.OK, done.report.trouble
        return self

    def clear(self) -> None:
        for plan in (self.home / "deployments").glob("*/plan.json"):
            self("down", "--name", plan.parent.name, "--delete-data")


@pytest.fixture
def drillyard(tmp_path: Path) -> Iterator[Shell]:
    """Yield a CLI runner with an empty home directory."""
    shell = Shell(tmp_path / "home")
    yield shell
    shell.clear()


@contextmanager
def deployed(tmp_path_factory: pytest.TempPathFactory, pd: int, tikv: int) -> Iterator[Shell]:
    """Yield a CLI runner whose default cluster is running.

    Tests of command output use this instead of `shared_cluster`, whose random name and automatic cleanup both change
    what commands print.
    """
    shell = Shell(tmp_path_factory.mktemp("shell") / "home")
    try:
        ran = shell("up", "--topology", str(shell.topology(pd, tikv)))
        assert ran.code == 0, ran
        yield shell
    finally:
        shell.clear()


@pytest.fixture(scope="module")
def small_deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with deployed(tmp_path_factory, pd=1, tikv=1) as shell:
        yield shell


@pytest.fixture(scope="module")
def full_deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    with deployed(tmp_path_factory, pd=3, tikv=3) as shell:
        yield shell


@pytest.fixture
def small(small_deployment: Shell) -> Shell:
    """Return a CLI runner for a cluster with one PD and one TiKV, shared within a file and reset for each test."""
    return small_deployment.reset()


@pytest.fixture
def full(full_deployment: Shell) -> Shell:
    """Like `small`, with three PDs and three TiKVs."""
    return full_deployment.reset()
