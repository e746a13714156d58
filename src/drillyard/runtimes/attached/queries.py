"""Read-only queries that discover the members of an attached cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.pd_api import PdApi
from drillyard.model.observation import ProbeFailure
from drillyard.runtimes.attached.discovery import MemberListing, parse_cluster_id, parse_listing

REQUEST_TIMEOUT_S = 2.0
CONNECT_TIMEOUT_S = 1.0
TUNNEL_CLOSE_S = 0.25  # a tunnel accepts every connection, and closes it if the far end refuses
MAX_CONCURRENT_CONNECTS = 256
_NOT_BOOTSTRAPPED = (None, "0001-01-01T00:00:00Z")
NO_STORES: dict[str, Any] = {"stores": []}


@dataclass(slots=True)
class DiscoveryResult:
    """The result of discovery: the PD that responded and its member list, or the error if no PD responded."""

    pd: str = ""
    cluster_id: int = 0
    listed: MemberListing | None = None
    failure: CallFailed | None = None
    is_any_foreign: bool = False


async def discover(
    addresses: Sequence[str], cluster_id: int | None, *, waits_for_all: bool = False, dial: Dial = calls.dial_directly
) -> DiscoveryResult:
    """Query all addresses concurrently and return the member list from the first PD that responds.

    Responses from a cluster other than `cluster_id` are ignored. If `cluster_id` is None, any cluster is accepted.
    """
    found, asking = DiscoveryResult(), [asyncio.ensure_future(_fetch_members(address, dial)) for address in addresses]
    try:
        for answer in asyncio.as_completed(asking):
            try:
                address, members = await answer
                if cluster_id not in (None, parse_cluster_id(members)):
                    found.is_any_foreign = True
                elif found.listed is None:
                    found.listed = parse_listing(members, await _fetch_stores(address, dial))
                    found.pd, found.cluster_id = address, parse_cluster_id(members)
            except CallFailed as failed:
                found.failure = failed
            if found.listed is not None and not waits_for_all:
                break
    finally:
        for question in asking:
            question.cancel()
        await asyncio.gather(*asking, return_exceptions=True)
    return found


async def _fetch_members(address: str, dial: Dial) -> tuple[str, Any]:
    return address, await _get(address, "/members", dial)


async def _fetch_stores(address: str, dial: Dial) -> Any:
    try:
        return await _get(address, "/stores", dial)
    except CallFailed:
        if (
            response_parsing.optional_field(await _get(address, "/cluster/status", dial), "raft_bootstrap_time")
            in _NOT_BOOTSTRAPPED
        ):
            return NO_STORES
        raise


async def fetch_pd_health(address: str, dial: Dial) -> dict[str, bool]:
    """Return the health of each PD member as seen by the PD leader, or an empty dict if the request fails."""
    with suppress(CallFailed):
        return dict(response_parsing.parse_health(await _get(address, "/health", dial)).healthy)
    return {}


async def _get(address: str, path: str, dial: Dial) -> Any:
    with closing(PdApi.for_member(address, dial, REQUEST_TIMEOUT_S)) as pd:
        return await pd.request("GET", path)


async def check_connections(addresses: Sequence[str], dial: Dial) -> dict[str, ProbeFailure]:
    """Open a TCP connection to each address without sending data, and return the failures by address."""
    semaphore = asyncio.Semaphore(MAX_CONCURRENT_CONNECTS)

    async def try_connect(address: str) -> CallFailed | None:
        target = dial(address)
        shown = address if target == address else f"{address} via {target}"
        try:
            async with semaphore:
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    reader, writer = await asyncio.open_connection(*calls.split_address(target))
                with closing(writer):
                    if target != address and await _is_closed_at_once(reader):
                        raise ConnectionRefusedError
        except TimeoutError:
            return calls.timeout_error(shown, CONNECT_TIMEOUT_S)
        except OSError as error:
            return calls.from_os_error(shown, error)
        return None

    results = zip(addresses, await asyncio.gather(*map(try_connect, addresses)), strict=True)
    return {address: ProbeFailure(failed.kind, failed.text) for address, failed in results if failed}


async def _is_closed_at_once(reader: asyncio.StreamReader) -> bool:
    try:
        async with asyncio.timeout(TUNNEL_CLOSE_S):
            return not await reader.read(1)
    except TimeoutError:
        return False
    except ConnectionError:
        return True
