"""Runs a trial in a subprocess, whose side is in parent_link.py. The trial stops if the caller dies."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Any

from msgspec import DecodeError, json

from drillyard.campaigns.fork_server import CHILD
from drillyard.campaigns.records import TrialJob
from drillyard.errors import Misuse, OutOfDiskSpace
from drillyard.inputs.limits import MAX_RECORDING_BYTES, MIB

CANCEL_POLL_S = 0.25
MAX_RESULT_BYTES = 4 * MAX_RECORDING_BYTES


class TrialLost(Exception):
    """The trial could not start, or its process or worker exited without a result. A retry may succeed."""


class ResultTooLarge(TrialLost):
    """The trial ran, but its files cannot be collected. This says nothing about the machine or about other trials."""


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

    def disown(self) -> None:
        """Let go of the server in a forked copy of its caller, so that it still exits with the original."""
        if self._process is not None:
            self._requests.close()
            self._process.returncode = 0  # it is not this process's child

    def _start_if_needed(self) -> None:
        wanted = dict(os.environ), Path().stat().st_ino
        if self._process is not None:
            if self._process.poll() is None and wanted == self._started_with:
                return
            self._requests.close()
        self._started_with = wanted
        self._requests, theirs = _create_socket_pair()
        with theirs:
            self._process = subprocess.Popen(
                (sys.executable, "-P", "-m", "drillyard.campaigns.fork_server"),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C should reach only the caller
            )


def _create_socket_pair() -> tuple[socket.socket, socket.socket]:
    ours, theirs = socket.socketpair()
    for one in (ours, theirs):
        one.setblocking(True)  # whatever default timeout the caller's program has set
    return ours, theirs


_server = _ForkServer()


def warm_up() -> None:
    """Start the fork server now, so that it imports its modules while the caller prepares the first trial."""
    _server.warm_up()


class TrialProcess:
    """The subprocess that runs the `main` of `module`. It is cancelled if this object is garbage collected."""

    def __init__(self, module: str) -> None:
        self._module = module
        self._connection: socket.socket | None = None
        self._errors: IO[bytes]
        self._unread = bytearray()
        self._exit: dict[str, Any] | None = None  # the last message
        self._files = ExitStack()
        weakref.finalize(self, self._files.close)

    def start(self, job: object) -> None:
        self._errors = self._files.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        ours, theirs = _create_socket_pair()
        self._connection = self._files.enter_context(ours)
        _started.add(self)
        with theirs:
            _server.fork(theirs.fileno(), self._errors.fileno())
        self._write(f"{self._module}\n".encode())
        self.send(job)

    def send(self, message: object) -> None:
        self._write(json.encode(message) + b"\n")

    def receive(self, is_wanted: Callable[[], bool] | None = None) -> dict[str, Any]:
        """Return the next message, or an empty one once `is_wanted()` is False. Raises TrialLost or Misuse."""
        message = self._read(is_wanted)
        if "exit" in message:
            raise TrialLost(self._describe_exit(message["exit"]))
        if "refused" in message:
            problem, fix = message["refused"]
            if message["is_disk_full"]:
                raise OutOfDiskSpace(f"on {socket.gethostname()}, {problem}", fix)
            raise Misuse(problem, fix) if message["is_misuse"] else TrialLost(f"{problem}; {fix}")
        return message

    def cancel(self) -> None:
        """Tell the trial to stop. Any thread may call this."""
        if (connection := self._connection) is not None:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_WR)

    def stop(self) -> None:
        """Cancel the trial if it is still running, and wait for its process to exit."""
        self.cancel()
        while self._connection is not None and self._exit is None:
            with suppress(TrialLost):
                self._read()
        self.disown()

    def disown(self) -> None:
        """Close the connection without ending it for another process that has it too."""
        self._connection = None
        self._files.close()

    def _write(self, data: bytes) -> None:
        if self._connection is not None:
            with suppress(ConnectionError):  # the next read tells why
                self._connection.sendall(data)

    def _read(self, is_wanted: Callable[[], bool] | None = None) -> dict[str, Any]:
        while self._exit is None:
            if (line := self._read_line(is_wanted)) is None:
                return {}
            with suppress(DecodeError):  # a line that was cut off when the process died
                message: dict[str, Any] = json.decode(line, type=dict) if line else {"exit": None}
                if "exit" not in message:
                    return message
                self._exit = message
        return self._exit

    def _read_line(self, is_wanted: Callable[[], bool] | None) -> bytes | None:
        """Return a line, b"" if the connection is closed, or None if the line is no longer wanted."""
        if (connection := self._connection) is None:
            raise TrialLost("the trial belongs to the process that started it")
        connection.settimeout(CANCEL_POLL_S if is_wanted else None)
        searched = 0
        while (end := self._unread.find(b"\n", searched)) < 0:
            if (searched := len(self._unread)) > MAX_RESULT_BYTES:
                self._unread.clear()
                raise ResultTooLarge(f"the trial's files are larger than the limit of {MAX_RESULT_BYTES // MIB} MiB")
            if is_wanted and not is_wanted():
                return None
            try:
                received = connection.recv(MIB)
            except TimeoutError:
                if is_wanted:
                    continue
                raise  # from a signal handler of the caller's
            except ConnectionError:
                return b""
            if not received:
                return b""
            self._unread += received
        line = bytes(self._unread[: end + 1])
        del self._unread[: end + 1]
        return line

    def _describe_exit(self, code: int | None) -> str:
        self._errors.seek(0)
        last = self._errors.read().decode(errors="replace").strip().splitlines()[-1:]
        if not code:
            how = "exited without a result"
        else:
            how = f"was killed by signal {-code}" if code < 0 else f"failed with exit code {code}"
        return ": ".join((f"the trial process {how}", *last))[:500]


_started = weakref.WeakSet[TrialProcess]()


def _disown_processes() -> None:
    """In a forked copy of the caller, such as a data loader, close the connections that would keep trials alive."""
    global _server
    _server.disown()
    _server = _ForkServer()
    for process in list(_started):
        process.disown()


os.register_at_fork(after_in_child=_disown_processes)


def run_cancellable_attempt(job: TrialJob, is_wanted: Callable[[], bool]) -> dict[str, str]:
    """Run one trial attempt and return its result files. Raises TrialLost or Misuse.

    This function runs in an executor thread, which cannot be interrupted, so it polls `is_wanted()` instead. If that
    returns False, the trial is cancelled and the result is an empty dict.
    """
    if not is_wanted():
        return {}
    process = TrialProcess(CHILD)
    try:
        process.start(job)
        return dict(process.receive(is_wanted).get("files", {}))
    finally:
        process.stop()
