"""Which process of this machine is at the far end of a connection. Imported while there are faults of the network only.

A socket has a number: `number_of` gives that of a connection's far end, `numbers_of` those of a process. On Linux it is
the socket's inode, which the kernel reports for one connection at once. Its lists of all connections take it 20 ms on a
machine with many, more than a member may stand still. Elsewhere it is the port.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import sys
from pathlib import Path
from typing import Any

SOCK_DIAG, SOCK_DIAG_BY_FAMILY, REQUEST = 4, 20, 1
ANY = 0xFFFFFFFF
HEADER = "=IHHII"
INODE_AT = struct.calcsize(HEADER) + 68  # behind the header and what identifies the connection

Address = tuple[Any, ...]  # as transports report it


def number_of(far: Address, near: Address) -> int:
    """0 when it is closed, or not of this machine."""
    return _inode_of(far, near) if HAS_DIAG else int(far[1])


def numbers_of(pid: int) -> set[int]:
    """None if the process is gone."""
    return _inodes_of(pid) if HAS_DIAG else _ports_of(pid)


def _inode_of(far: Address, near: Address) -> int:
    family = socket.AF_INET6 if ":" in far[0] else socket.AF_INET
    ends = (socket.inet_pton(family, address[0]) for address in (far, near))
    wanted = struct.pack("=BBBxI", family, socket.IPPROTO_TCP, 0, ANY)
    wanted += struct.pack("!HH16s16s", far[1], near[1], *ends) + struct.pack("=III", 0, ANY, ANY)
    size = struct.calcsize(HEADER) + len(wanted)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, SOCK_DIAG) as kernel:
        kernel.send(struct.pack(HEADER, size, SOCK_DIAG_BY_FAMILY, REQUEST, 1, 0) + wanted)
        answer = kernel.recv(4096)
    if struct.unpack_from(HEADER, answer)[1] != SOCK_DIAG_BY_FAMILY:
        return 0
    return int(struct.unpack_from("=I", answer, INODE_AT)[0])


def _inodes_of(pid: int) -> set[int]:
    found = set()
    with contextlib.suppress(OSError):
        for file in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                target = str(file.readlink())
                if target.startswith("socket:["):
                    found.add(int(target[8:-1]))
    return found


def _ports_of(pid: int) -> set[int]:
    import psutil

    try:
        process = psutil.Process(pid)
        connections = getattr(process, "net_connections", None) or process.connections
        return {each.laddr.port for each in connections("tcp") if each.laddr}
    except psutil.Error:
        return set()


def _has_diag() -> bool:
    if sys.platform != "linux":
        return False
    try:
        _inode_of(("127.0.0.1", 1), ("127.0.0.1", 1))
    except OSError:  # a kernel without it
        return False
    return True


HAS_DIAG = _has_diag()
