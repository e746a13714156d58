"""Runs a command for the duration of an `async with` block, then terminates its whole process group.

The command runs under the script in supervisor.py.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from drillyard.operators.external import supervisor
from drillyard.system.processes import kill_group
from drillyard.system.waiting import run_shielded

SHUTDOWN_TIMEOUT_S = 20.0


@dataclass(frozen=True, slots=True)
class LaunchSpec:
    """The command line and complete environment for a supervisor process."""

    words: Sequence[str]
    environment: Mapping[str, str]


def make_local_launch(command: Sequence[str], environment: Mapping[str, str], folder: Path) -> LaunchSpec:
    """Return a `LaunchSpec` that runs `command` locally and deletes `folder` when the command exits."""
    return LaunchSpec((sys.executable, "-I", "-S", supervisor.__file__, str(folder), *command), environment)


@asynccontextmanager
async def run_process_group(launch: LaunchSpec, output: Path | None) -> AsyncIterator[asyncio.Task[str]]:
    """Start the command, and yield a task that completes when the command exits.

    The task's result is "" for exit code 0, and otherwise describes the failure. The command's stdout and stderr are
    appended to the file `output`, which is created with mode 0600.
    """
    descriptor = os.open(output or os.devnull, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        process = await asyncio.create_subprocess_exec(
            *launch.words,
            env=launch.environment,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=descriptor,
            start_new_session=True,
        )
    finally:
        os.close(descriptor)
    ending = asyncio.create_task(_read_exit_status(process))
    try:
        yield ending
    finally:
        ending.cancel()
        await run_shielded(_stop_supervisor(process))


async def _read_exit_status(process: asyncio.subprocess.Process) -> str:
    assert process.stdout is not None
    line = await process.stdout.readline()
    return line.decode("utf-8", "replace").strip() if line else "killed, or could not be started"


async def _stop_supervisor(process: asyncio.subprocess.Process) -> None:
    assert process.stdin is not None
    process.stdin.close()
    try:
        await asyncio.wait_for(process.wait(), SHUTDOWN_TIMEOUT_S)
    except TimeoutError:
        with suppress(PermissionError):  # raised on macOS if the group contains only zombies
            kill_group(process.pid)
        await process.wait()
