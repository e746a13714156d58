"""Authentication for a member's control endpoints, which are used to inject faults.

The control endpoints have their own router. A connection reaches that router only by sending the member's secret in
its first bytes. Such a connection is exempt from network faults. Other connections cannot see the endpoints. If the
member has no secret, the endpoints are disabled.
"""

from __future__ import annotations

import hmac
import os
import re
from pathlib import Path

from drillyard.emulator.host.http import HttpHandler, Router
from drillyard.wire.controls import SECRET_FILE_VARIABLE, SECRET_HEADER

_SECRET_HEADER_PATTERN = re.compile(rb"\r\n%b: *(\S+)\r\n" % SECRET_HEADER.encode(), re.IGNORECASE)


class ControlEndpoints:
    def __init__(self, secret: bytes = b"") -> None:
        self.router = Router()
        self._secret = secret

    @classmethod
    def from_environment(cls) -> ControlEndpoints:
        """Read the secret from the file named in the environment. Without a readable file, nobody has access."""
        try:
            return cls(Path(os.environ[SECRET_FILE_VARIABLE]).read_bytes().strip())
        except (KeyError, OSError):
            return cls()

    def add(self, path: str, handler: HttpHandler) -> None:
        for method in ("GET", "PUT"):
            self.router.add(method, path, handler)

    def has_valid_secret(self, head: bytes) -> bool:
        """True if `head`, the first bytes of a connection, contains the correct secret header."""
        given = _SECRET_HEADER_PATTERN.search(head)
        return given is not None and hmac.compare_digest(given[1], self._secret)
