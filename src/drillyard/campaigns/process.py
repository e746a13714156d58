"""Start the process of one trial (`child`), and take its result. It ends with its caller, however that ends."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import IO, Any

from msgspec import DecodeError, json

from drillyard.campaigns.records import TrialJob
from drillyard.errors import Misuse
from drillyard.inputs.limits import RECORDING_BYTES
from drillyard.system.waiting import to_its_end

SERVED = "served"  # in place of an operator: whoever is given the address of the session
WANTED_S = 0.25


class TrialLost(Exception):
    """It could not start, or its process or worker has ended without a result. Another attempt may get one."""


class _ForkServer:
    """One for all threads. It is started anew when it has ended, or the variables or the directory have changed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._requests: socket.socket
        self._made_for: object = None

    def fork(self, connection: int, errors: int) -> None:
        """Blocks until the server has received both descriptors or has exited. macOS can destroy a socket that its
        sender closes while it is still in transit."""
        with self._lock:
            wanted = dict(os.environ), Path().stat().st_ino
            if self._process is None or self._process.poll() is not None or wanted != self._made_for:
                self._start()
                self._made_for = wanted
            with suppress(ConnectionError):  # then the connection ends, too
                socket.send_fds(self._requests, [b"."], [connection, errors])
                self._requests.recv(1)

    def _start(self) -> None:
        if self._process is not None:
            self._requests.close()
        self._requests, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(
                (sys.executable, "-P", "-m", "drillyard.campaigns.fork_server"),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C is for the caller
            )


_server = _ForkServer()


class TrialProcess:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, errors: IO[bytes]) -> None:
        self._reader = reader
        self._writer = writer
        self._errors = errors
        self._message: dict[str, Any] = {}

    async def address(self) -> str | None:
        """Of a served session. None: the trial is over, and had none."""
        await self._receive()
        return self._message.get("address")

    def leave(self) -> None:
        """The operator of a served session has finished."""
        self._writer.write(b"\n")

    async def files(self) -> dict[str, str]:
        """Raises TrialLost and Misuse."""
        while "files" not in self._message:
            await self._receive()
        return dict(self._message["files"])

    async def end(self) -> None:
        """Cancels the trial if it runs, and waits until it is gone."""
        with suppress(OSError):
            self._writer.write_eof()
        while "exit" not in self._message:
            await self._read()
        self._writer.close()

    async def _read(self) -> None:
        with suppress(ConnectionError):
            while line := await self._reader.readline():
                with suppress(DecodeError):
                    self._message = json.decode(line, type=dict)
                    return
        self._message = {"exit": None}

    async def _receive(self) -> None:
        await self._read()
        if "exit" in self._message:
            self._errors.seek(0)
            code, last = self._message["exit"], self._errors.read().decode(errors="replace").strip().splitlines()[-1:]
            how = "no result" if code is None else f"signal {-code}" if code < 0 else f"exit code {code}"
            raise TrialLost(": ".join((f"the trial's process ended with {how}", *last))[:500])
        if "refused" in self._message:
            problem, fix = self._message["refused"]
            raise Misuse(problem, fix) if self._message["is_misuse"] else TrialLost(f"{problem}; {fix}")


@asynccontextmanager
async def running(job: TrialJob) -> AsyncIterator[TrialProcess]:
    """Nothing of the trial is left after the block."""
    with tempfile.TemporaryFile() as errors:
        ours, theirs = socket.socketpair()
        with theirs:
            reader, writer = await asyncio.open_unix_connection(sock=ours, limit=4 * RECORDING_BYTES)
            process = TrialProcess(reader, writer, errors)
            try:
                await to_its_end(asyncio.to_thread(_server.fork, theirs.fileno(), errors.fileno()))
                theirs.close()
                writer.write(json.encode(job) + b"\n")
                yield process
            finally:
                theirs.close()  # or the connection would never end
                await to_its_end(process.end())


def attempt_while(job: TrialJob, is_wanted: Callable[[], bool]) -> dict[str, str]:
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
