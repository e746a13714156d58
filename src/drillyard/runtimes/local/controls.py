"""Send fault settings to local members or their relays. The settings expire unless they are renewed."""

from __future__ import annotations

import asyncio
import json
from contextlib import closing
from pathlib import Path
from typing import Any

from drillyard.clients.calls import TIMED_OUT, CallFailed
from drillyard.model.member import DeployedMember
from drillyard.runtimes.local.sockets import relay_socket
from drillyard.runtimes.local.spawn import SECRET_FILE
from drillyard.system.waiting import CLOCK
from drillyard.wire import controls

TTL_S = 6.0
REQUEST_TIMEOUT_S = 2.0


def with_expiry(**settings: object) -> dict[str, object]:
    return {**settings, "ttl_s": TTL_S, "not_after": CLOCK.now() + REQUEST_TIMEOUT_S}


def secret_headers(directory: Path) -> dict[str, str]:
    """Return the headers that authenticate requests to the members' control endpoints.

    Clusters started by earlier releases have no secret and need no headers.
    """
    try:
        return {controls.SECRET_HEADER: (directory / SECRET_FILE).read_text().strip()}
    except FileNotFoundError:
        return {}


async def call_control_endpoint(directory: Path, member: DeployedMember, path: str, settings: object = None) -> Any:
    """Call an emulated member's control endpoint, sending `settings` if given.

    Return the state that the endpoint reports. Raises CallFailed if the request fails.
    """
    from drillyard.clients.http import HttpClient  # imported lazily to keep `up` fast

    method, headers = "GET" if settings is None else "PUT", tuple(secret_headers(directory).items())
    with closing(HttpClient(member.status_address or member.address)) as client:
        answer = await client.send(method, path, settings, timeout_s=REQUEST_TIMEOUT_S, headers=headers)
    return answer.json_or_raise()


async def call_relay(directory: Path, member: DeployedMember, request: object) -> Any:
    """Send a request to a real server's relay, and return the state that it reports. Raises CallFailed."""
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(relay_socket(directory, member.name))
            with closing(writer):
                writer.write(json.dumps(request).encode() + b"\n")
                return json.loads(await reader.read())
    except (OSError, ValueError) as error:
        raise CallFailed(TIMED_OUT, f"the relay for {member.name} is not responding") from error


def process_key(member: DeployedMember) -> tuple[int | None, str]:
    """Return a unique key for the member's process.

    The key includes the PID, because the process identity token may be just a start time in seconds.
    """
    return member.pid, member.identity


class UnresponsiveMembers:
    """Tracks how long each member has been unresponsive."""

    def __init__(self) -> None:
        self._since: dict[tuple[int | None, str], float] = {}

    def has_expired(self, member: DeployedMember) -> bool:
        """Record a failed request to the member.

        Return True if the member has been unresponsive for so long that its fault settings must have expired.
        """
        now = CLOCK.monotonic()
        return now - self._since.setdefault(process_key(member), now) > TTL_S + REQUEST_TIMEOUT_S

    def mark_responsive(self, member: DeployedMember) -> None:
        self._since.pop(process_key(member), None)


class LocalClockControl:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def shift(self, member: DeployedMember, offset_s: float) -> None:
        await call_control_endpoint(self._directory, member, controls.CLOCK, with_expiry(offset_s=offset_s))
