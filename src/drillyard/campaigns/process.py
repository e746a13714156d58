"""Runs a trial in a subprocess (see `child`) and collects its result. The trial stops if the caller dies."""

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
from drillyard.errors import Misuse, OutOfDiskSpace
from drillyard.inputs.limits import MAX_RECORDING_BYTES
from drillyard.system.waiting import run_shielded

SERVED = "served"  # placeholder operator name: the trial serves its session to an external client
CANCEL_POLL_S = 0.25


class TrialLost(Exception):
    """The trial could not start, or its process or worker exited without a result. A retry may succeed."""


class _ForkServer:
    """A thread-safe handle to the fork server.

    The server is restarted if it has exited, or if the environment variables or working directory have changed.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._requests: socket.socket
        self._started_with: object = None

    def fork(self, connection: int, errors: int) -> None:
        """Request a trial process, and block until the server has received both file descriptors or has exited.

        Blocking keeps the caller from closing the descriptors too early. On macOS, closing a socket while its
        descriptor is in transit can destroy the socket.
        """
        with self._lock:
            self._start_if_needed()
            with suppress(ConnectionError):  # the caller notices when the trial's connection closes
                socket.send_fds(self._requests, [b"."], [connection, errors])
                self._requests.recv(1)

    def warm_up(self) -> None:
        with self._lock:
            self._start_if_needed()

    def _start_if_needed(self) -> None:
        wanted = dict(os.environ), Path().stat().st_ino
        if self._process is not None:
            if self._process.poll() is None and wanted == self._started_with:
                return
            self._requests.close()
        self._started_with = wanted
        self._requests, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(
                (sys.executable, "-P", "-m", "drillyard.campaigns.fork_server"),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C should reach only the caller
            )


_server = _ForkServer()


def warm_up() -> None:
    """Start the fork server now, so that it imports its modules while the caller prepares the first trial."""
    _server.warm_up()


class TrialProcess:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, errors: IO[bytes]) -> None:
        self._reader = reader
        self._writer = writer
        self._errors = errors
        self._message: dict[str, Any] = {}

    async def wait_for_address(self) -> str | None:
        """Wait for the session URL that an external operator connects to. Return None if the trial finishes first."""
        await self._receive()
        return self._message.get("address")

    def notify_operator_finished(self) -> None:
        """Tell the trial that the external operator has finished."""
        self._writer.write(b"\n")

    async def wait_for_files(self) -> dict[str, str]:
        """Wait for the trial to finish and return its result files by name. Raises TrialLost or Misuse."""
        while "files" not in self._message:
            await self._receive()
        return dict(self._message["files"])

    async def stop(self) -> None:
        """Cancel the trial if it is still running, and wait for its process to exit."""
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
            how = (
                "exited without a result"
                if code is None
                else f"was killed by signal {-code}"
                if code < 0
                else f"failed with exit code {code}"
            )
            raise TrialLost(": ".join((f"the trial process {how}", *last))[:500])
        if "refused" in self._message:
            problem, fix = self._message["refused"]
            if self._message["is_disk_full"]:
                raise OutOfDiskSpace(f"on {socket.gethostname()}, {problem}", fix)
            raise Misuse(problem, fix) if self._message["is_misuse"] else TrialLost(f"{problem}; {fix}")


@asynccontextmanager
async def start_trial_process(job: TrialJob) -> AsyncIterator[TrialProcess]:
    """Start a trial subprocess. Leaving the block cancels the trial if necessary and waits for it to clean up."""
    with tempfile.TemporaryFile() as errors:
        ours, theirs = socket.socketpair()
        with theirs:
            reader, writer = await asyncio.open_unix_connection(sock=ours, limit=4 * MAX_RECORDING_BYTES)
            process = TrialProcess(reader, writer, errors)
            try:
                await run_shielded(asyncio.to_thread(_server.fork, theirs.fileno(), errors.fileno()))
                theirs.close()
                writer.write(json.encode(job) + b"\n")
                yield process
            finally:
                theirs.close()  # otherwise the reader would never see EOF
                await run_shielded(process.stop())


def run_cancellable_attempt(job: TrialJob, is_wanted: Callable[[], bool]) -> dict[str, str]:
    """Run one trial attempt and return its result files. Raises TrialLost or Misuse.

    This function runs in an executor thread, which cannot be interrupted, so it polls `is_wanted()` instead. If that
    returns False, the trial is cancelled and the result is an empty dict.
    """

    async def attempt() -> dict[str, str]:
        async with start_trial_process(job) as process:
            files = asyncio.create_task(process.wait_for_files())
            while not files.done() and is_wanted():
                await asyncio.wait([files], timeout=CANCEL_POLL_S)
            if files.cancel():
                await asyncio.wait([files])
                return {}
            return files.result()

    return asyncio.run(attempt()) if is_wanted() else {}
