"""The keeper's side of one connection: JSON lines in, JSON lines out, without blocking.

Rules: what the socket does not take at once is kept and sent later; macOS buffers only 8 KB. A client that falls more
than `UNSENT_LIMIT` behind is dropped, and so is one that sends a line without end; it can connect again. What the lines
mean is the keeper's. Standard library only.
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
LAST_SEND_S = 1.0


class Client:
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
        """Send as much as the socket takes now."""
        try:
            if self.unsent:
                del self.unsent[: self.socket.send(self.unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self.is_open = False
        if len(self.unsent) > UNSENT_LIMIT:
            self.is_open = False

    def finish(self) -> None:
        """Send the rest before the keeper exits. Only this call waits."""
        with contextlib.suppress(OSError):
            self.socket.settimeout(LAST_SEND_S)
            self.socket.sendall(self.unsent)

    def lines(self) -> list[bytes]:
        """The whole lines that have come since."""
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
