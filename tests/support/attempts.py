"""Calls of the client that makes one attempt only, made again until the cluster serves them.

A cluster that is healthy moves leaders too, and a store refuses what it no longer leads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from drillyard.clients.tikv import CallResult

SERVED_S = 20.0


async def served(call: Callable[[], Awaitable[CallResult]], timeout_s: float = SERVED_S) -> CallResult:
    """The first result that is OK. A call that may be done twice, with the same end."""
    result = await call()
    try:
        async with asyncio.timeout(timeout_s):
            while not result.is_ok:
                await asyncio.sleep(0.05)
                result = await call()
    except TimeoutError:
        raise AssertionError(f"not served within {timeout_s:g} s: {result}") from None
    return result
