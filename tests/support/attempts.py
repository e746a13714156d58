"""Retry helper for the raw client, which makes only one attempt per call.

Even a healthy cluster transfers leaders, and a store rejects requests for regions that it no longer leads.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from drillyard.clients.tikv import CallResult
from tests.support.waiting import until_async

SERVED_S = 20.0


async def served(call: Callable[[], Awaitable[CallResult]], timeout_s: float = SERVED_S) -> CallResult:
    """Retry an idempotent call until it succeeds, and return its result."""
    results: list[CallResult] = []

    async def is_served() -> bool:
        results.append(await call())
        return results[-1].is_ok

    await until_async(is_served, lambda: f"an OK result, but the last was {results[-1]}", timeout_s, interval_s=0.05)
    return results[-1]
