"""A client for a single PD member's gRPC API and /health endpoint.

A `PdClient` never retries or fails over, so each member can be probed individually. The member serves GetMembers and
/health itself instead of forwarding them to the leader. Responses are returned uninterpreted, and every failure
raises `CallFailed`.

For the HTTP API under /pd/api/v1, see `pd_api`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, TypeVar

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, dial_directly
from drillyard.clients.http import HttpClient, HttpClientResponse
from drillyard.wire import pdpb, services
from drillyard.wire.method import Method, Request, Response
from drillyard.wire.rpc import Channel, RpcError, Status

T = TypeVar("T")


class PdClient:
    """A client for the PD member at `address`. `dial` resolves the address for each new connection."""

    def __init__(self, name: str, address: str, dial: Dial = dial_directly) -> None:
        self.name = name
        self.address = address
        self._http = HttpClient(address, dial)
        self._channel = create_channel(address, dial)

    def close(self) -> None:
        self._http.close()
        self._channel.close()

    # --- HTTP --------------------------------------------------------------------------------------------------------

    async def query_health(self, *, timeout_s: float) -> HttpClientResponse:
        """Query the member's /health endpoint. The member performs a quorum read before it reports itself healthy."""
        return await self._http.get("/health", timeout_s=timeout_s)

    # --- gRPC --------------------------------------------------------------------------------------------------------

    async def members(self, *, timeout_s: float) -> pdpb.GetMembersResponse:
        """Return the PD members and the leader as this member sees them."""
        view = await self._unary(services.PD.GetMembers, pdpb.GetMembersRequest(), timeout_s)
        if view.header.HasField("error"):
            raise CallFailed(calls.STATUS, f"{self.address} returned an error: {view.header.error.message}")
        return view

    async def timestamps(self, cluster_id: int, count: int, *, timeout_s: float) -> list[tuple[int, int]]:
        """Request `count` timestamps sequentially on one stream. Return them as (physical ms, logical) pairs."""
        return await await_rpc(self._timestamps(cluster_id, count), self.address, timeout_s)

    async def region(self, cluster_id: int, key: bytes, *, timeout_s: float) -> pdpb.GetRegionResponse:
        request = pdpb.GetRegionRequest(header=_header(cluster_id), region_key=key)
        return await self._unary(services.PD.GetRegion, request, timeout_s)

    async def scan_regions(self, cluster_id: int, limit: int, *, timeout_s: float) -> pdpb.ScanRegionsResponse:
        """Return up to `limit` regions from the start of the key space."""
        request = pdpb.ScanRegionsRequest(header=_header(cluster_id), limit=limit)
        return await self._unary(services.PD.ScanRegions, request, timeout_s)

    async def store(self, cluster_id: int, store_id: int, *, timeout_s: float) -> pdpb.GetStoreResponse:
        request = pdpb.GetStoreRequest(header=_header(cluster_id), store_id=store_id)
        return await self._unary(services.PD.GetStore, request, timeout_s)

    async def call(self, method: Method[Any, Any], request: Any, cluster_id: int, *, timeout_s: float) -> Any:
        """Fill in the request header and call a unary method."""
        request.header.CopyFrom(_header(cluster_id))
        return await self._unary(method, request, timeout_s)

    async def _timestamps(self, cluster_id: int, count: int) -> list[tuple[int, int]]:
        granted = []
        async with self._channel.open(services.PD.Tso) as stream:
            for _ in range(count):
                await stream.send(pdpb.TsoRequest(header=_header(cluster_id), count=1))
                answer = await stream.recv()
                if answer is None:
                    raise CallFailed(calls.BROKEN, f"{self.address} closed the timestamp stream")
                granted.append((answer.timestamp.physical, answer.timestamp.logical))
        return granted

    async def _unary(self, method: Method[Request, Response], request: Request, timeout_s: float) -> Response:
        try:
            return await self._channel.unary(method, request, timeout_s=timeout_s)
        except RpcError as error:
            raise _to_call_failure(error, self.address, timeout_s) from error


def create_channel(address: str, dial: Dial) -> Channel:
    """Create a gRPC channel to the member that advertises `address`."""
    return Channel(*calls.split_address(address), dial=lambda: calls.split_address(dial(address)))


async def await_rpc(call: Awaitable[T], address: str, timeout_s: float) -> T:
    """Await a gRPC call with a timeout, and convert any failure to `CallFailed`."""
    try:
        async with asyncio.timeout(timeout_s):
            return await call
    except TimeoutError:
        raise calls.timeout_error(address, timeout_s) from None
    except RpcError as error:
        raise _to_call_failure(error, address, timeout_s) from error


def _to_call_failure(error: RpcError, address: str, timeout_s: float) -> CallFailed:
    if isinstance(error.__cause__, OSError):
        return calls.from_os_error(address, error.__cause__)
    if error.status is Status.DEADLINE_EXCEEDED:
        return calls.timeout_error(address, timeout_s)
    return CallFailed(calls.STATUS, f"{address} answered {error.status.name}: {error.message}")


def _header(cluster_id: int) -> pdpb.RequestHeader:
    return pdpb.RequestHeader(cluster_id=cluster_id)
