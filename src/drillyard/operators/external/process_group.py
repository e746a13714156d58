"""Runs a command for the duration of an `async with` block, then terminates its whole process group.

The command runs under the script in supervisor.py.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from drillyard.operators.external import supervisor
from drillyard.system.processes import kill_group
from drillyard.system.waiting import run_shielded

SHUTDOWN_TIMEOUT_S = 20.0
CATCH_UP_TIMEOUT_S = 1.0


@dataclass(frozen=True, slots=True)
class LaunchSpec:
    """The command line and complete environment for a supervisor process."""

    words: Sequence[str]
    environment: Mapping[str, str]


def make_local_launch(command: Sequence[str], environment: Mapping[str, str], folder: Path) -> LaunchSpec:
    """Return a `LaunchSpec` that runs `command` locally and deletes `folder` when the command exits."""
    return LaunchSpec((sys.executable, "-I", "-S", supervisor.__file__, str(folder), *command), environment)


@dataclass(frozen=True, slots=True)
class ExitStatus:
    code: int | None = None
    failure: str = "killed, or could not be started"  # empty for exit code 0
    stderr_tail: str = ""


class ProcessGroup:
    """A running command. The task `ending` completes when the command has exited."""

    def __init__(self, process: asyncio.subprocess.Process, on_json_line: Callable[[str], None]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._requests = process.stdin
        self._waiters = deque[asyncio.Future[Any]]()
        self.ending = asyncio.create_task(self._read(process.stdout, on_json_line))

    async def catch_up(self) -> None:
        """Wait until the JSON lines that the command has printed so far have been delivered."""
        if not self._requests.is_closing():
            self._waiters.append(waiter := asyncio.get_running_loop().create_future())
            self._requests.write(b"\n")
            await asyncio.wait((waiter, self.ending), timeout=CATCH_UP_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)

    async def _read(self, lines: asyncio.StreamReader, on_json_line: Callable[[str], None]) -> ExitStatus:
        async for line in lines:
            if line == supervisor.CAUGHT_UP:
                self._waiters.popleft().set_result(None)
            elif line.startswith(supervisor.EXITED) and line.endswith(b"\n"):
                return ExitStatus(*json.loads(line.removeprefix(supervisor.EXITED)))
            else:
                on_json_line(line.decode(errors="replace"))
        return ExitStatus()


@asynccontextmanager
async def run_process_group(
    launch: LaunchSpec, output: Path | None, on_json_line: Callable[[str], None] = lambda line: None
) -> AsyncIterator[ProcessGroup]:
    """Start the command. When the block has been left, the command has exited and all its lines have been delivered.

    The command's stdout and stderr are appended to the file `output`, which is created with mode 0600.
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
            limit=supervisor.MAX_LINE_BYTES,
        )
    finally:
        os.close(descriptor)
    group = ProcessGroup(process, on_json_line)
    try:
        yield group
    finally:
        await run_shielded(_stop_supervisor(process, group))


async def _stop_supervisor(process: asyncio.subprocess.Process, group: ProcessGroup) -> None:
    assert process.stdin is not None
    process.stdin.close()
    try:
        await asyncio.wait_for(process.wait(), SHUTDOWN_TIMEOUT_S)
    except TimeoutError:
        with suppress(PermissionError):  # raised on macOS if the group contains only zombies
            kill_group(process.pid)
        await process.wait()
    await asyncio.wait([group.ending])
