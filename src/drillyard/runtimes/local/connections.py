"""A non-blocking JSON Lines connection from the keeper to one of its clients.

Output that the socket cannot accept immediately is buffered, since macOS socket buffers hold only 8 KB. A client is
disconnected if it falls more than `UNSENT_LIMIT` bytes behind or sends an overlong line, and may reconnect. This
module uses only the standard library.
"""

from __future__ import annotations

import contextlib
import json
import socket
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from drillyard.runtimes.journal import Record

LINE_LIMIT = 1 << 20
UNSENT_LIMIT = 1 << 20
FINAL_SEND_TIMEOUT_S = 1.0


class KeeperConnection:
    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.socket = connection
        self.is_subscriber = False
        self.is_open = True
        self._unread = b""
        self.unsent = bytearray()

    def send(self, answer: Record) -> None:
        if self.is_open:
            self.unsent += json.dumps(answer).encode() + b"\n"
            self.flush()

    def flush(self) -> None:
        """Send as much buffered output as possible without blocking."""
        try:
            if self.unsent:
                del self.unsent[: self.socket.send(self.unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self.is_open = False
        if len(self.unsent) > UNSENT_LIMIT:
            self.is_open = False

    def flush_blocking(self) -> None:
        """Send the remaining output before the keeper exits. This is the only method that blocks."""
        with contextlib.suppress(OSError):
            self.socket.settimeout(FINAL_SEND_TIMEOUT_S)
            self.socket.sendall(self.unsent)

    def read_lines(self) -> list[bytes]:
        """Return the complete lines received since the last call."""
        try:
            data = self.socket.recv(1 << 16)
        except BlockingIOError:
            return []
        except OSError:
            data = b""
        *lines, self._unread = (self._unread + data).split(b"\n")
        if not data or len(self._unread) > LINE_LIMIT:
            self.is_open = False
        return lines
