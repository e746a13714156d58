"""Finds the local process at the other end of a TCP connection. Only imported when a network fault is injected.

`remote_socket_id` returns the id of a connection's remote socket, and `process_socket_ids` returns the ids of a
process's sockets. On Linux the id is the socket's inode, which sock_diag can look up quickly for a single connection.
Listing all connections instead would take 20 ms on a busy machine, which is too long to block a member. On other
systems the id is the port.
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
INODE_OFFSET = struct.calcsize(HEADER) + 68  # the inode follows the header and the fields that identify the connection

Address = tuple[Any, ...]  # a socket address, as reported by asyncio transports


def remote_socket_id(far: Address, near: Address) -> int:
    """Return the id of a connection's remote socket, or 0 if that socket is closed or on another machine."""
    return _remote_socket_inode(far, near) if HAS_DIAG else int(far[1])


def process_socket_ids(pid: int) -> set[int]:
    """Return the ids of a process's sockets, or an empty set if the process has exited."""
    return _process_socket_inodes(pid) if HAS_DIAG else _process_ports(pid)


def _remote_socket_inode(far: Address, near: Address) -> int:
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
    return int(struct.unpack_from("=I", answer, INODE_OFFSET)[0])


def _process_socket_inodes(pid: int) -> set[int]:
    found = set()
    with contextlib.suppress(OSError):
        for file in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                target = str(file.readlink())
                if target.startswith("socket:["):
                    found.add(int(target[8:-1]))
    return found


def _process_ports(pid: int) -> set[int]:
    import psutil

    try:
        process = psutil.Process(pid)
        connections = getattr(process, "net_connections", None) or process.connections
        return {each.laddr.port for each in connections("tcp") if each.laddr}
    except psutil.Error:
        return set()


def _supports_sock_diag() -> bool:
    if sys.platform != "linux":
        return False
    try:
        _remote_socket_inode(("127.0.0.1", 1), ("127.0.0.1", 1))
    except OSError:  # the kernel does not support sock_diag
        return False
    return True


HAS_DIAG = _supports_sock_diag()
