"""An example inventory that records stock movements in TiKV and sums them to get the stock level.

Each movement has a unique key, which is chosen before the first write attempt. Writes are therefore idempotent and
can be retried safely when their outcome is unknown.
"""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from tikv_client.asynchronous import RawClient

T = TypeVar("T")

ATTEMPT_TIMEOUT_S = 2.0  # timeout per attempt, so that a hung store cannot block a call indefinitely
IN_FLIGHT = 64  # limit concurrency, or a burst of calls would all time out and be retried
RETRY_DELAY_S = 0.05
PAGE_SIZE = 500


class Unavailable(Exception):
    """TiKV did not complete the request before the deadline."""


class Inventory:
    def __init__(self, pd_endpoints: Sequence[str], patience_s: float = 60.0) -> None:
        self._pd_endpoints = list(pd_endpoints)
        self._patience_s = patience_s
        self._client: RawClient | None = None
        self._connecting = asyncio.Lock()
        self._in_flight = asyncio.Semaphore(IN_FLIGHT)

    async def move(self, item: str, count: int) -> None:
        """Record a stock movement. `count` is positive for incoming units and negative for outgoing units."""
        key = f"stock/{_validate_item_name(item)}/{uuid.uuid4()}".encode()
        await self._retry(lambda client: client.put(key, str(count).encode()))

    async def stock(self, item: str) -> int:
        """Return the number of units in stock."""
        start, end = (
            f"stock/{_validate_item_name(item)}/".encode(),
            f"stock/{item}0".encode(),
        )  # "0" sorts right after "/"
        total = 0
        while True:
            first = start
            page = await self._retry(lambda client: client.scan(first, end, PAGE_SIZE))  # noqa: B023 - awaited here
            total += sum(int(count) for _, count in page)
            if len(page) < PAGE_SIZE:
                return total
            start = page[-1][0] + b"\0"

    async def _retry(self, attempt: Callable[[RawClient], Awaitable[T]]) -> T:
        """Retry `attempt` until it succeeds or the deadline passes. Reconnect after a failure to get fresh routes."""
        deadline = time.monotonic() + self._patience_s
        while True:
            client = None
            try:
                async with self._in_flight, asyncio.timeout(ATTEMPT_TIMEOUT_S):
                    client = await self._get_client()
                    return await attempt(client)
            except Exception as error:  # tikv-client has no specific exception types
                if self._client is client:
                    self._client = None
                if time.monotonic() > deadline:
                    raise Unavailable(f"the request did not succeed within {self._patience_s:g} s: {error}") from error
            await asyncio.sleep(RETRY_DELAY_S)

    async def _get_client(self) -> RawClient:
        """Return the shared client, connecting first if necessary. Concurrent callers share one connection."""
        async with self._connecting:
            if self._client is None:
                self._client = await RawClient.connect(self._pd_endpoints)
            return self._client


def _validate_item_name(item: str) -> str:
    if not item or "/" in item:
        raise ValueError(f"invalid item name {item!r}: it must not be empty or contain '/'")
    return item
