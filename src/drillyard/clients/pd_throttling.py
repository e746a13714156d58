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

    A failure is shared for `retry_s` seconds.
    """

    def __init__(
        self,
        read: Callable[[], Awaitable[T]],
        lifetime_s: Callable[[T], float] = lambda _: math.inf,
        retry_s: float = 0.5,
    ) -> None:
        self._read = read
        self._lifetime_s = lifetime_s
        self._retry_s = retry_s
        self._lock = asyncio.Lock()
        self._expires_at = -math.inf
        self._result: T | CallFailed

    async def __call__(self) -> T:
        async with self._lock:
            if environment.monotonic() >= self._expires_at:
                try:
                    self._result = result = await self._read()
                    lifetime_s = self._lifetime_s(result)
                except CallFailed as failed:
                    self._result, lifetime_s = failed, self._retry_s
                self._expires_at = environment.monotonic() + lifetime_s
            if isinstance(self._result, CallFailed):
                raise self._result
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
