"""Runs `drillyard openenv` as a subprocess."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from drillyard.system.scratch_directory import PREFIX


@dataclass(frozen=True)
class Server:
    process: subprocess.Popen[str]
    url: str
    errors: Path

    def episodes(self) -> list[psutil.Process]:
        """Return the processes of the running episodes. Each has a supervisor, which is the fork server's child."""
        (fork_server,) = psutil.Process(self.process.pid).children()
        return [one for supervisor in fork_server.children() for one in supervisor.children()]


def scratch_directories(process: psutil.Process) -> set[Path]:
    """Return the scratch directories in which a process has open files."""
    paths = [Path(file.path) for file in process.open_files()]
    return {parent for path in paths for parent in path.parents if parent.name.startswith(PREFIX)}


def is_running(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


@contextmanager
def run_server(program: Sequence[str | Path], folder: Path, *words: str) -> Iterator[Server]:
    errors, variables = folder / "server-errors", os.environ | {"DRILLYARD_HOME": str(folder / "home")}
    command = [*program, "openenv", *words, "--port", "0"]
    with (
        errors.open("w") as file,
        subprocess.Popen(command, cwd=folder, env=variables, stdout=subprocess.PIPE, stderr=file, text=True) as process,
    ):
        try:
            line = process.stdout.readline()
            assert line.startswith("OpenEnv server: http://127.0.0.1:"), errors.read_text()
            yield Server(process, line.split()[-1], errors)
        finally:
            process.terminate()
    assert "Traceback" not in errors.read_text(), errors.read_text()
