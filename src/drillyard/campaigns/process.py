"""Start the process of one trial (`child`), and take its result. It ends with its caller, however that ends."""

from __future__ import annotations

import asyncio
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import IO, Any

from msgspec import json

from drillyard.campaigns.records import Job
from drillyard.errors import Misuse
from drillyard.inputs.limits import RECORDING_BYTES
from drillyard.system.waiting import to_its_end

SERVED = "served"  # in place of an operator: whoever is given the address of the session
END_S = 120.0  # for a cancelled trial to take its cluster down
WANTED_S = 0.25


class TrialLost(Exception):
    """It could not start, or its process or worker has ended without a result. Another attempt may get one."""


class TrialProcess:
    def __init__(self, process: asyncio.subprocess.Process, errors: IO[bytes]) -> None:
        self._process = process
        self._errors = errors
        self._message: dict[str, Any] = {}

    async def address(self) -> str | None:
        """Of a served session. None: the trial is over, and had none."""
        await self._receive()
        return self._message.get("address")

    def leave(self) -> None:
        """The operator of a served session has finished."""
        assert self._process.stdin is not None
        self._process.stdin.write(b"\n")

    async def files(self) -> dict[str, str]:
        """Raises TrialLost and Misuse."""
        while "files" not in self._message:
            await self._receive()
        return dict(self._message["files"])

    async def _receive(self) -> None:
        assert self._process.stdout is not None
        line = await self._process.stdout.readline()
        if not line.endswith(b"\n"):
            code = await self._process.wait()
            self._errors.seek(0)
            last = self._errors.read().decode(errors="replace").strip().splitlines()[-1:]
            how = f"signal {-code}" if code < 0 else f"exit code {code}"
            raise TrialLost(": ".join((f"the trial's process ended with {how}", *last))[:500])
        self._message = json.decode(line)
        if "refused" in self._message:
            problem, fix = self._message["refused"]
            raise Misuse(problem, fix) if self._message["is_misuse"] else TrialLost(f"{problem}; {fix}")


@asynccontextmanager
async def running(job: Job) -> AsyncIterator[TrialProcess]:
    """Nothing of the trial is left after the block."""
    with tempfile.TemporaryFile() as errors:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "drillyard.campaigns.child"),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
            limit=4 * RECORDING_BYTES,
            start_new_session=True,  # Ctrl-C is for the caller
        )
        assert process.stdin is not None
        try:
            process.stdin.write(json.encode(job) + b"\n")
            yield TrialProcess(process, errors)
        finally:
            process.stdin.close()
            await to_its_end(_end(process))


async def _end(process: asyncio.subprocess.Process) -> None:
    assert process.stdout is not None
    with suppress(TimeoutError):
        await asyncio.wait_for(process.stdout.read(), END_S)
        await asyncio.wait_for(process.wait(), END_S)
        return
    process.kill()
    await process.wait()


def attempt_while(job: Job, is_wanted: Callable[[], bool]) -> dict[str, str]:
    """The files of one attempt; none if it is no longer wanted. It blocks a thread of an executor, which has no way to
    interrupt it. Raises TrialLost and Misuse."""

    async def attempt() -> dict[str, str]:
        async with running(job) as process:
            files = asyncio.create_task(process.files())
            while not files.done() and is_wanted():
                await asyncio.wait([files], timeout=WANTED_S)
            if files.cancel():
                await asyncio.wait([files])
                return {}
            return files.result()

    return asyncio.run(attempt()) if is_wanted() else {}
