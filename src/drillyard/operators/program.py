"""An operator that is a program: it starts with the trial, and finds its session's address in `DRILLYARD_SESSION`.

It may be written in any language: the session speaks JSON over HTTP (`endpoint`). A program that fails is on the tape.
When the trial is over and the program still runs, it is asked to end, and killed if it does not.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress

from drillyard.model.tape import (
    CrashEvent,
)
from drillyard.operators.endpoint import serving
from drillyard.operators.session import OperatorSession

VARIABLES = ("DRILLYARD_SESSION", "DRILLYARD_DESK")  # the second is the released name
GRACE_S = 3.0


class NoProgram(ValueError):
    """The command cannot be run."""


def operator(command: str, notify: Callable[[str], None]) -> Callable[[OperatorSession], Awaitable[None]]:
    """`notify` is called when the program ends early without an error."""
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise NoProgram(f"{command!r} is not a command: {error}") from None
    if not words:
        raise NoProgram("exec: needs a command, such as exec:./operator.py")
    if shutil.which(words[0]) is None:
        raise NoProgram(f"{words[0]} is not there, or it cannot be executed")

    async def operate(session: OperatorSession) -> None:
        async with serving(session) as address:
            try:
                process = await asyncio.create_subprocess_exec(
                    *words, env=os.environ | dict.fromkeys(VARIABLES, address)
                )
            except OSError as error:
                session.record(CrashEvent(error=f"{words[0]} cannot be started: {error.strerror}"))
                return
            try:
                code = await process.wait()
                if code:
                    session.record(CrashEvent(error=f"{words[0]}: exit code {code}"))
                elif not session.is_claimed.is_set():
                    notify(f"{words[0]} ended without saying that the incident is over; the trial goes on")
            finally:
                await _end(process)

    return operate


async def _end(process: asyncio.subprocess.Process) -> None:
    if process.returncode is not None:
        return
    for end in (process.terminate, process.kill):
        with suppress(ProcessLookupError, TimeoutError):
            end()
            async with asyncio.timeout(GRACE_S):
                await process.wait()
                return
