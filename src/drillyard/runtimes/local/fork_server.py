"""Start emulated members by forking them from one process that has already imported their modules.

Imports dominate a member's start-up CPU time, so the keeper runs a short-lived fork server that imports them once. A
forked member looks as if it had been started separately: the keeper is its parent, it has its own command line, and
it dies with the keeper.

This works only on Linux, where members can be reparented to the keeper. The keeper falls back to a normal spawn for
any member that is missing from the result. The fork server must not open files that members would inherit.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import importlib
import json
import os
import signal
import socket
import struct
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from drillyard.runtimes.local.spawn import PR_SET_PDEATHSIG, RELAY_MODULE, spawn
from drillyard.system.processes import IS_LINUX

if TYPE_CHECKING:
    from collections.abc import Callable

    from drillyard.runtimes.journal import Record

PR_SET_CHILD_SUBREAPER = 36
PR_SET_MM, PR_SET_MM_MAP = 35, 14


def can_start(argv: list[str]) -> bool:
    return IS_LINUX and argv[:3] == [sys.executable, "-P", "-m"] and argv[3] != RELAY_MODULE


def start(members: list[Record]) -> dict[str, int]:
    """Start the members as children of the calling keeper. Return the PIDs of those that started, keyed by name."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # adopt orphaned descendants
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            theirs.set_inheritable(True)
            argv = [sys.executable, "-P", "-m", __name__, str(theirs.fileno())]
            try:
                server = spawn(argv, os.devnull, dies_with_us=True)
            except OSError:  # out of processes or memory
                return {}
        answer = b""
        # the fork server exited before reading the request, so no member started
        with contextlib.suppress(OSError):
            ours.sendall(json.dumps(members).encode())
            ours.shutdown(socket.SHUT_WR)
            answer = _read(ours)
    os.waitpid(server, 0)
    words = answer.decode().split()
    return {name: int(pid) for name, pid in zip(words[::2], words[1::2], strict=True)}


def _read(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as file:
        return file.read()


def serve(connection: socket.socket) -> None:
    """Fork each member as soon as its module is imported, so that start-up overlaps with the remaining imports."""
    keeper = os.getppid()
    members = json.loads(_read(connection))
    if not _set_command_line(ctypes.CDLL(None), sys.orig_argv):
        return  # some kernels do not allow setting the command line, so skip the imports
    gc.disable()
    importlib.import_module("drillyard.wire.http2")  # each member would otherwise import it when it starts to listen
    for module in dict.fromkeys(spec["argv"][3] for spec in members):
        run = importlib.import_module(module).main
        gc.freeze()  # keep the garbage collector from touching copy-on-write pages
        for spec in members:
            if spec["argv"][3] == module:
                _fork_member(keeper, spec, run, connection)


def _fork_member(keeper: int, spec: Record, run: Callable[[list[str]], int], connection: socket.socket) -> None:
    """Start a member with a double fork.

    The member waits for the intermediate process to exit, at which point the keeper becomes the member's parent.
    """
    reader, writer = os.pipe()
    between = os.fork()
    if between == 0:
        if os.fork() == 0:
            os.close(writer)
            os.read(reader, 1)
            os.close(reader)
            _run_member(keeper, spec, run, connection)
        os._exit(0)
    os.waitpid(between, 0)
    os.close(reader)
    os.close(writer)


def _run_member(keeper: int, spec: Record, run: Callable[[list[str]], int], connection: socket.socket) -> NoReturn:
    code = 1
    try:
        libc: Any = ctypes.CDLL(None)
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != keeper or not _set_command_line(libc, spec["argv"]):
            os._exit(code)
        out = os.open(spec["out"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.dup2(out, 1)
        os.dup2(out, 2)
        os.close(out)
        with connection:
            connection.sendall(f"{spec['name']} {os.getpid()}\n".encode())
        gc.enable()
        code = run(spec["argv"][4:])
        sys.stdout.flush()
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(code)


def _set_command_line(libc: Any, argv: list[str]) -> bool:
    """Set the command line that `ps` shows for this process. Return False if the kernel does not allow it."""
    text = b"".join(os.fsencode(word) + b"\0" for word in argv)
    libc.malloc.restype = libc.sbrk.restype = ctypes.c_void_p
    start = libc.malloc(ctypes.c_size_t(len(text)))  # never freed, because the kernel keeps pointing to it
    ctypes.memmove(start, text, len(text))
    after_name = Path("/proc/self/stat").read_bytes().rpartition(b") ")[2].split()
    # Fields are numbered as in proc(5).
    field = {number: int(value) for number, value in enumerate(after_name[1:], start=4)}
    code, data, stack, environment = (field[26], field[27]), (field[45], field[46]), field[28], (field[50], field[51])
    heap = (field[47], libc.sbrk(0))
    layout = (*code, *data, *heap, stack, start, start + len(text), *environment)
    request = struct.pack("=12QIi", *layout, 0, 0, -1)  # leave the auxiliary vector and executable unchanged
    refused: int = libc.prctl(PR_SET_MM, PR_SET_MM_MAP, ctypes.c_char_p(request), ctypes.c_ulong(len(request)), 0)
    return not refused


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])))
    os._exit(0)
