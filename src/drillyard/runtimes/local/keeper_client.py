"""Client for the keeper process: launch it, send it requests, and clean up if it dies.

The keeper holds `keeper.lock` for its whole life, so the lock shows whether the keeper is running. If the keeper has
died, the next command cleans up. That command takes the lock, kills any remaining members (matched by PID and start
time), and records the cleanup in the journal.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from drillyard.errors import KeeperFailed, WrongState
from drillyard.model.member import EndedBy
from drillyard.runtimes import journal
from drillyard.system.locks import is_held, try_lock
from drillyard.system.processes import identity, signal_if_same

REQUEST_TIMEOUT_S = 5.0  # the keeper responds within milliseconds unless it is stopped or stuck
START_TIMEOUT_S = 60.0  # mostly for importing the members' modules on a busy machine
CLEANUP_TIMEOUT_S = 10.0
# How long the keeper's socket may be missing while `keeper.lock` is held. This happens during start-up, shutdown and
# cleanup.
NO_SOCKET_S = CLEANUP_TIMEOUT_S + 2.0


class KeeperGone(Exception):
    """No keeper is listening on the socket."""


def is_alive(directory: Path) -> bool:
    """True if a keeper holds the cluster's keeper lock."""
    return is_held(directory / "keeper.lock")


def launch(
    directory: Path, command: int, held: tuple[int, ...], lifeline: int | None, variables: dict[str, str]
) -> None:
    """Start the keeper, and block until it has started all members and accepts requests.

    `command` is the file descriptor of the command lock. The keeper shares this lock during start-up, so no other
    command sees a half-started cluster even if this process is killed. The descriptors in `held` stay open for the
    keeper's lifetime. The keeper shuts down when the pipe `lifeline` reaches EOF. `variables` are added to the
    environment of the keeper and its members.
    """
    reader, writer = os.pipe()
    out = os.open(directory / "keeper.out", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    handles = [command, writer] if lifeline is None else [command, writer, lifeline]
    argv = [sys.executable, "-P", "-m", "drillyard.runtimes.local.keeper", str(directory), *map(str, handles)]
    try:
        starter = subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            start_new_session=True,
            pass_fds=[*handles, *held],
            env=os.environ | variables,
        )
    finally:
        os.close(out)
        os.close(writer)
    try:
        starter.wait(START_TIMEOUT_S)  # the starter forks the keeper and exits
        if _wait_readable(reader, START_TIMEOUT_S) and os.read(reader, 1):
            return
    except subprocess.TimeoutExpired:
        starter.kill()
        starter.wait()
    finally:
        os.close(reader)
    last = (directory / "keeper.out").read_text(errors="replace").strip().splitlines()[-1:]
    why = last[0] if last else "no output"
    raise KeeperFailed(f"the keeper did not start: {why}", f"see {directory / 'keeper.out'}")


def clean_up_dead_keeper(directory: Path) -> bool:
    """If the keeper has died, kill the remaining members and record their exits in the journal.

    Return False if the keeper is still alive.
    """
    if journal.replay(journal.read(directory / "journal.jsonl")).keeper is None:
        return not is_alive(directory)
    handle = os.open(directory / "keeper.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        if not try_lock(handle):
            return False
        state = journal.replay(journal.read(directory / "journal.jsonl"))
        if state.keeper is not None:
            _kill_leftover_members(state, journal.Journal(directory / "journal.jsonl"))
        return True
    finally:
        os.close(handle)


def _kill_leftover_members(state: journal.JournalState, book: journal.Journal) -> None:
    left = {name: run for name, run in state.runs.items() if run["pid"] is not None}
    swept = {n for n, run in left.items() if signal_if_same(run["pid"], run["identity"] or "", signal.SIGKILL)}
    wait_for_exits([(run["pid"], run["identity"]) for run in left.values()], CLEANUP_TIMEOUT_S)
    for name, run in left.items():
        note = "keeper lost, killed during cleanup" if name in swept else "keeper lost"
        who = {"asked": bool(run["stopping"]), "by": EndedBy.KEEPER_LOST, "note": note}
        book.write(journal.EXITED, name, pid=run["pid"], code=None, signal=None, **who)
    book.write(journal.KEEPER_LOST)
    book.close()


def wait_for_exits(processes: list[tuple[int, str | None]], timeout_s: float) -> tuple[int, ...]:
    """Block until the processes exit or the timeout expires. Return the PIDs that are still running."""
    deadline = time.monotonic() + timeout_s
    for pid, known in processes:
        while known is not None and identity(pid) == known and (rest := deadline - time.monotonic()) > 0:
            _wait_for_exit(pid, rest)
    return tuple(pid for pid, known in processes if known is not None and identity(pid) == known)


def _wait_for_exit(pid: int, timeout_s: float) -> None:
    """Wait for the process to exit, or just sleep briefly on systems without pidfd."""
    if not hasattr(os, "pidfd_open"):
        time.sleep(0.02)
        return
    try:
        handle = os.pidfd_open(pid)
    except OSError:
        return
    try:
        _wait_readable(handle, timeout_s)
    finally:
        os.close(handle)


def _wait_readable(handle: int, timeout_s: float) -> bool:
    poll = select.poll()  # unlike select(), poll() supports high file descriptor numbers
    poll.register(handle, select.POLLIN)
    return bool(poll.poll(timeout_s * 1000))


async def send_request(socket: Path, do: str, member: str = "", timeout_s: float | None = None) -> dict[str, Any]:
    """Send a request to the keeper and return its response.

    Raises KeeperGone if the keeper is not listening, KeeperFailed on timeout, and WrongState if it rejects the
    request.
    """
    try:
        async with _connection(socket) as (reader, writer):
            writer.write(json.dumps({"id": 1, "do": do, "member": member}).encode() + b"\n")
            answer = await _read_response(reader, timeout_s or REQUEST_TIMEOUT_S)
    except TimeoutError:
        raise KeeperFailed(f"the keeper process at {socket} is not responding", "take the cluster down") from None
    if answer is None:
        raise KeeperGone
    if not answer["ok"]:
        raise WrongState(answer["error"], "see `drillyard status`")
    return answer


async def _read_response(reader: asyncio.StreamReader, timeout_s: float) -> dict[str, Any] | None:
    """Read the next message from the keeper, or raise TimeoutError.

    The function waits twice, for half of `timeout_s` each time. If this process is suspended or the machine sleeps,
    only the current wait times out. The second wait can then read a response that arrived in the meantime.
    """
    reading = asyncio.ensure_future(_read(reader))
    try:
        for _ in range(2):
            await asyncio.wait([reading], timeout=timeout_s / 2)
            if reading.done():
                return reading.result()
        raise TimeoutError
    finally:
        reading.cancel()


async def subscribe(socket: Path) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the keeper's status, then each new member record, until the keeper disconnects."""
    async with _connection(socket) as (reader, writer):
        writer.write(b'{"id": 1, "do": "subscribe"}\n')
        while (message := await _read(reader)) is not None:
            yield message.get("event", message)


@asynccontextmanager
async def _connection(socket: Path) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    try:
        reader, writer = await asyncio.open_unix_connection(socket, limit=1 << 22)
    except (FileNotFoundError, ConnectionRefusedError):
        raise KeeperGone from None
    try:
        yield reader, writer
    except (ConnectionResetError, BrokenPipeError):
        raise KeeperGone from None
    finally:
        writer.close()


async def _read(reader: asyncio.StreamReader) -> dict[str, Any] | None:
    line = await reader.readline()
    if not line.endswith(b"\n"):
        return None
    message: dict[str, Any] = json.loads(line)
    return message
