"""A gRPC client that finds the PD leader and sends requests to it.

After a failed request, `invalidate_leader` clears the cached leader. The next request queries all members
concurrently and prefers a response that reports a different leader. The client is pinned to one cluster: `cluster_id`
if given, otherwise the first cluster that responds. Requests are not retried, and every failure raises `CallFailed`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, dial_directly
from drillyard.clients.pd import PdClient
from drillyard.wire import metapb, pdpb
from drillyard.wire.method import Method

T = TypeVar("T")

TIMEOUT_S = 1.0  # short, because PD serves these requests from memory


class PdClusterClient:
    """A client for a cluster's PD leader. `addresses` may be any subset of the members' client addresses."""

    def __init__(
        self, addresses: Sequence[str], *, timeout_s: float = TIMEOUT_S, dial: Dial = dial_directly, cluster_id: int = 0
    ) -> None:
        self.cluster_id = cluster_id
        self._timeout_s = timeout_s
        self._dial = dial
        self._clients = {address: PdClient(address, address, dial) for address in addresses}
        self._leader: PdClient | None = None
        self._previous_leader: PdClient | None = None

    def close(self) -> None:
        for client in self._clients.values():
            client.close()

    def reconnect(self, address: str) -> None:
        """Use a new connection for future requests to this member."""
        if (client := self._clients.get(address)) is not None:
            client.close()
            self._clients[address] = PdClient(address, address, self._dial)
            self._leader = self._previous_leader = None

    async def leader(self) -> PdClient:
        if self._leader is None:
            self._leader = await self._find_leader()
        return self._leader

    def invalidate_leader(self) -> None:
        """Clear the cached leader after a failed request."""
        self._leader, self._previous_leader = None, self._leader or self._previous_leader

    async def region(self, key: bytes) -> pdpb.GetRegionResponse:
        """Return the region that contains `key`, and its leader.

        The key must be encoded like PD's region boundaries.
        """
        found = await self._call_leader(lambda pd: pd.region(self.cluster_id, key, timeout_s=self._timeout_s))
        if not found.region.id:
            raise CallFailed(calls.STATUS, f"PD reports no region for key {key!r}")
        if not found.leader.id:
            raise CallFailed(calls.NO_LEADER, f"PD reports no leader for region {found.region.id}")
        return found

    async def store(self, store_id: int) -> metapb.Store:
        found = await self._call_leader(lambda pd: pd.store(self.cluster_id, store_id, timeout_s=self._timeout_s))
        if not found.store.address:
            raise CallFailed(calls.STATUS, f"PD reports no address for store {store_id}")
        return found.store

    async def call(self, method: Method[Any, Any], request: Any) -> Any:
        return await self._call_leader(lambda pd: pd.call(method, request, self.cluster_id, timeout_s=self._timeout_s))

    async def _call_leader(self, question: Callable[[PdClient], Awaitable[T]]) -> T:
        leader = await self.leader()
        try:
            answer = await question(leader)
        except CallFailed:
            self.invalidate_leader()
            raise
        header: pdpb.ResponseHeader = getattr(answer, "header")  # noqa: B009 (every response has a header)
        if header.HasField("error"):
            self.invalidate_leader()
            raise CallFailed(calls.STATUS, f"PD: {header.error.message}")
        return answer

    async def _find_leader(self) -> PdClient:
        asking = [asyncio.ensure_future(client.members(timeout_s=self._timeout_s)) for client in self._clients.values()]
        named: PdClient | None = None
        failure = CallFailed(calls.NO_LEADER, "no PD member reports a leader")
        try:
            for next_answer in asyncio.as_completed(asking):
                try:
                    view = await next_answer
                except CallFailed as failed:
                    failure = failed
                    continue
                if not view.leader.client_urls:
                    continue
                urls = [calls.strip_scheme(url) for url in view.leader.client_urls]
                if self.cluster_id not in (0, view.header.cluster_id):
                    failure = calls.wrong_cluster_error(urls[0])
                    continue
                self.cluster_id = view.header.cluster_id
                named = self._get_client(urls)
                if named is not self._previous_leader:
                    break
        finally:
            for question in asking:
                question.cancel()
            await asyncio.gather(*asking, return_exceptions=True)
        if named is None:
            raise failure
        return named

    def _get_client(self, addresses: Sequence[str]) -> PdClient:
        known = next((address for address in addresses if address in self._clients), addresses[0])
        if known not in self._clients:
            self._clients[known] = PdClient(known, known, self._dial)
        return self._clients[known]
