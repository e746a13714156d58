"""A seccomp filter that makes fsync and fdatasync wait for permission (see `man 2 seccomp_unotify`).

The filter needs no privilege, does not intercept other system calls, and is inherited by new threads and across fork
and exec. It cannot be removed. Once its listener is closed, both calls fail with ENOSYS, so the listener must stay open
for as long as the server runs.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import struct
from typing import NamedTuple

OLDEST_LINUX = (5, 5)  # earlier kernels can intercept a call, but cannot let it continue

PR_SET_NO_NEW_PRIVS = 38
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_FILTER_FLAG_SPEC_ALLOW = 1 << 2  # without it, kernels before 5.16 turn on mitigations that slow the server
SECCOMP_FILTER_FLAG_NEW_LISTENER = 1 << 3
SECCOMP_RET_USER_NOTIF, SECCOMP_RET_ALLOW = 0x7FC00000, 0x7FFF0000
SECCOMP_IOCTL_NOTIF_RECV, SECCOMP_IOCTL_NOTIF_SEND = 0xC0502100, 0xC0182101
SECCOMP_USER_NOTIF_FLAG_CONTINUE = 1
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
NUMBER_OFFSET, ARCHITECTURE_OFFSET = 0, 4  # in struct seccomp_data

_INSTRUCTION = struct.Struct("=HBBI")  # struct sock_filter: operation, jump if true, jump if false, operand
_NOTIFICATION = struct.Struct("=QI68x")  # struct seccomp_notif: ID, thread ID
_RESPONSE = struct.Struct("=Q12xI")  # struct seccomp_notif_resp: ID, flags


class Architecture(NamedTuple):
    """A processor's AUDIT_ARCH value and system call numbers."""

    audit_id: int
    seccomp: int
    fsync: int
    fdatasync: int


ARCHITECTURES = {"x86_64": Architecture(0xC000003E, 317, 74, 75), "aarch64": Architecture(0xC00000B7, 277, 82, 83)}


class WaitingSync(NamedTuple):
    id: int
    thread: int


class FilterUnavailable(Exception):
    """This host cannot install the filter. The message gives the reason."""


class _FilterProgram(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("instructions", ctypes.c_char_p))


def find_architecture(system: str, release: str, machine: str) -> Architecture:
    """Return the architecture of a host, given its `uname`. Raises FilterUnavailable if the host is not supported."""
    if system != "Linux" or tuple(map(int, re.findall(r"\d+", release)[:2])) < OLDEST_LINUX:
        raise FilterUnavailable(f"this host runs {system} {release}")
    if machine not in ARCHITECTURES:
        raise FilterUnavailable(f"this host's processor is {machine}")
    return ARCHITECTURES[machine]


def _build_program(architecture: Architecture) -> _FilterProgram:
    instructions = (  # a jump gives the number of instructions to skip
        (BPF_LOAD, 0, 0, ARCHITECTURE_OFFSET),
        (BPF_JUMP_IF_EQUAL, 0, 4, architecture.audit_id),
        (BPF_LOAD, 0, 0, NUMBER_OFFSET),
        (BPF_JUMP_IF_EQUAL, 1, 0, architecture.fsync),
        (BPF_JUMP_IF_EQUAL, 0, 1, architecture.fdatasync),
        (BPF_RETURN, 0, 0, SECCOMP_RET_USER_NOTIF),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
    )
    return _FilterProgram(len(instructions), b"".join(_INSTRUCTION.pack(*one) for one in instructions))


def install() -> int:
    """Install the filter in the calling thread, and return its listener, a descriptor that is closed on exec.

    Raises FilterUnavailable.
    """
    host = os.uname()
    architecture = find_architecture(host.sysname, host.release, host.machine)
    if struct.calcsize("P") != 8:
        raise FilterUnavailable("Drillyard runs on a 32-bit Python")
    libc, program = ctypes.CDLL(None, use_errno=True), _build_program(architecture)
    libc.prctl(*map(ctypes.c_ulong, (PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))  # if this fails, so does the next call
    flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW
    arguments = map(ctypes.c_long, (architecture.seccomp, SECCOMP_SET_MODE_FILTER, flags))
    listener: int = libc.syscall(*arguments, ctypes.byref(program))
    if listener < 0:
        raise FilterUnavailable(f"the kernel rejected the seccomp filter ({os.strerror(ctypes.get_errno())})")
    return listener


def receive(listener: int) -> WaitingSync | None:
    """Return the next call from a readable listener, or None if a signal has interrupted that call."""
    notification = bytearray(_NOTIFICATION.size)
    try:
        fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, notification)
    except (FileNotFoundError, InterruptedError):
        return None
    return WaitingSync(*_NOTIFICATION.unpack(notification))


def resume(listener: int, sync: WaitingSync) -> bool:
    """Let the call reach the disk. Return False if a signal has interrupted it."""
    try:
        fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, _RESPONSE.pack(sync.id, SECCOMP_USER_NOTIF_FLAG_CONTINUE))
    except FileNotFoundError:
        return False
    return True
