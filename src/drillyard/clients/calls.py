"""The `CallFailed` exception that all clients raise, and shared helpers for addresses.

A failure's `kind` is a stable identifier for programs, and its `text` is a human-readable description. A failed call
does not by itself mean that the member is unhealthy. The health checks decide that.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable

from drillyard.errors import RuntimeRefusal
from drillyard.model import observation
from drillyard.model.observation import BAD_CERTIFICATE

# Maps a member's advertised host:port to the host:port to connect to. Raises OSError if there is no route.
Dial = Callable[[str], str]

# Called after each request with the target address (empty if none was found), the duration in seconds, and the
# failure, if any.
OnCall = Callable[[str, float, "CallFailed | None"], None]

REFUSED = "refused"
TIMED_OUT = observation.TIMED_OUT
BROKEN = "broken"
STATUS = "status"
MALFORMED = "malformed"
NO_LEADER = "no-leader"
NOT_RUNNING = "not-running"
PAUSED = "paused"


class CallFailed(RuntimeRefusal):
    """A member did not return a usable response.

    `member` optionally identifies the member for callers further up the stack. `is_sent` is False if the request was
    definitely not sent and is therefore safe to retry.
    """

    def __init__(self, kind: str, text: str, member: str = "") -> None:
        super().__init__(text)
        self.kind = kind
        self.text = text
        self.member = member
        self.is_sent = True


def timeout_error(address: str, timeout_s: float) -> CallFailed:
    return CallFailed(TIMED_OUT, f"{address} timed out after {timeout_s * 1000:.0f} ms")


def wrong_cluster_error(address: str) -> CallFailed:
    """Return the error for an address that now belongs to a different cluster, which happens when ports are reused."""
    return CallFailed(STATUS, f"a different cluster is responding at {address}")


def from_os_error(address: str, error: OSError) -> CallFailed:
    """Convert an OSError to a `CallFailed` with a readable message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return CallFailed(BAD_CERTIFICATE, f"the certificate of {address} failed verification: {error.verify_message}")
    if isinstance(error, ConnectionRefusedError):
        return CallFailed(REFUSED, f"nothing is listening at {address}")
    if isinstance(error, ConnectionError):
        return CallFailed(BROKEN, f"{address} closed the connection")
    return CallFailed(BROKEN, f"{address}: {error.strerror or error}")


def split_address(address: str) -> tuple[str, int]:
    """Split "host:port" into host and port, removing the brackets from an IPv6 address."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def strip_scheme(url: str) -> str:
    """Return the host:port part of a URL reported by PD."""
    return url.split("://", 1)[-1].rstrip("/")


def dial_directly(address: str) -> str:
    """The default `Dial`, which connects to the advertised address unchanged."""
    return address


def ignore_call(address: str, took_s: float, failure: CallFailed | None) -> None:
    """The default `OnCall`, which records nothing."""
