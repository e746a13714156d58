"""Read-only queries that discover the members of an attached cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

from drillyard.clients import bodies, calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.pd_api import PdApi
from drillyard.model.observation import Failure
from drillyard.runtimes.attached.discovery import Listed, cluster_id_in, listed_in

ANSWER_S = 2.0
CONNECT_S = 1.0
MOST_CONNECTING = 256
_NOT_BOOTSTRAPPED = (None, "0001-01-01T00:00:00Z")
NO_STORES: dict[str, Any] = {"stores": []}


@dataclass(slots=True)
class Discovered:
    """The result of discovery: the PD that responded and its member list, or the error if no PD responded."""

    pd: str = ""
    cluster_id: int = 0
    listed: Listed | None = None
    failure: CallFailed | None = None
    is_any_foreign: bool = False


async def discover(
    addresses: Sequence[str], cluster_id: int | None, *, waits_for_all: bool = False, dial: Dial = calls.directly
) -> Discovered:
    """Query all addresses concurrently and return the member list from the first PD that responds.

    Responses from a cluster other than `cluster_id` are ignored. If `cluster_id` is None, any cluster is accepted.
    """
    found, asking = Discovered(), [asyncio.ensure_future(_members_at(address, dial)) for address in addresses]
    try:
        for answer in asyncio.as_completed(asking):
            try:
                address, members = await answer
                if cluster_id not in (None, cluster_id_in(members)):
                    found.is_any_foreign = True
                elif found.listed is None:
                    found.listed = listed_in(members, await _stores_at(address, dial))
                    found.pd, found.cluster_id = address, cluster_id_in(members)
            except CallFailed as failed:
                found.failure = failed
            if found.listed is not None and not waits_for_all:
                break
    finally:
        for question in asking:
            question.cancel()
        await asyncio.gather(*asking, return_exceptions=True)
    return found


async def _members_at(address: str, dial: Dial) -> tuple[str, Any]:
    return address, await _get(address, "/members", dial)


async def _stores_at(address: str, dial: Dial) -> Any:
    try:
        return await _get(address, "/stores", dial)
    except CallFailed:
        if bodies.optional(await _get(address, "/cluster/status", dial), "raft_bootstrap_time") in _NOT_BOOTSTRAPPED:
            return NO_STORES
        raise


async def health_at(address: str) -> dict[str, bool]:
    """Return the health of each PD member as seen by the PD leader, or an empty dict if the request fails."""
    with suppress(CallFailed):
        return dict(bodies.health(await _get(address, "/health")).healthy)
    return {}


async def _get(address: str, path: str, dial: Dial = calls.directly) -> Any:
    with closing(PdApi.of_member(address, dial, ANSWER_S)) as pd:
        return await pd.request("GET", path)


async def connect_to(addresses: Sequence[str]) -> list[Failure | None]:
    """Open a TCP connection to each address without sending data.

    Return the failure for each, or None if it connected.
    """
    room = asyncio.Semaphore(MOST_CONNECTING)

    async def failure_at(address: str) -> Failure | None:
        try:
            async with room, asyncio.timeout(CONNECT_S):
                _, writer = await asyncio.open_connection(*calls.split_address(address))
        except TimeoutError:
            failed = calls.timed_out(address, CONNECT_S)
        except OSError as error:
            failed = calls.from_os_error(address, error)
        else:
            writer.close()
            return None
        return Failure(failed.kind, failed.text)

    return await asyncio.gather(*map(failure_at, addresses))
