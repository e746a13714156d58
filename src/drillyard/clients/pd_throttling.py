"""Limits how much work repeated reads cause for PD."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from drillyard.clients.calls import CallFailed
from drillyard.system import environment

T = TypeVar("T")


class SharedRead(Generic[T]):
    """A read whose result all callers share until it is `lifetime_s(result)` seconds old.

    A failure is shared only with the callers that were already waiting.
    """

    def __init__(self, read: Callable[[], Awaitable[T]], lifetime_s: Callable[[T], float] = lambda _: math.inf) -> None:
        self._read = read
        self._lifetime_s = lifetime_s
        self._lock = asyncio.Lock()
        self._expires_at = -math.inf
        self._failure: CallFailed | None = None
        self._result: T

    async def __call__(self) -> T:
        earlier_failure = self._failure
        async with self._lock:
            if self._failure is not None and self._failure is not earlier_failure:
                raise self._failure
            if environment.monotonic() >= self._expires_at:
                try:
                    self._result = await self._read()
                except CallFailed as failed:
                    self._failure = failed
                    raise
                self._expires_at = environment.monotonic() + self._lifetime_s(self._result)
            return self._result


class RegionBudget:
    """A token bucket for the regions that PD is asked to list. One request may overdraw it."""

    def __init__(self, per_second: float, burst: int = 0) -> None:
        self._per_second = per_second
        self._burst_s = burst / per_second
        self._repaid_at = -math.inf

    def spend(self, regions: int) -> None:
        self._repaid_at = max(self._repaid_at, environment.monotonic() - self._burst_s) + regions / self._per_second

    @property
    def wait_s(self) -> float:
        """The time until the next request may be sent."""
        return max(0.0, self._repaid_at - environment.monotonic())
