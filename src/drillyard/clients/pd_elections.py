"""PD's HTTP answers during and after an election.

Without a leader PD answers 503, or 500 with one of a few error codes. A new leader of a real PD then serves for a while
before it has loaded its schedulers: mostly 3 seconds, at most 5 minutes. Meanwhile it lists none, answers 404 for each,
and a scheduler that is added overwrites the stored one. Its configuration names them from the beginning.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from drillyard.clients.calls import NO_LEADER, CallFailed
from drillyard.clients.http import HttpAnswer
from drillyard.system.waiting import Clock, Deadline, until

T = TypeVar("T")
Get = Callable[[str], Awaitable[Any]]  # the JSON at a path under /pd/api/v1; raises for anything but success

EVICTION = "evict-leader-scheduler"
PATIENCE_S = 30.0
RETRY_S = 0.2
_WITHOUT_LEADER = (b"redirect", b"ErrNotBootstrapped", b"ErrServerNotStarted")  # PD has no field for these


def lacks_leader(answer: HttpAnswer) -> bool:
    return answer.status == 503 or (answer.status == 500 and any(code in answer.body for code in _WITHOUT_LEADER))


async def with_leader(attempt: Callable[[], Awaitable[T]], clock: Clock, patience_s: float = PATIENCE_S) -> T:
    """Repeat it while it fails with NO_LEADER; raises the last failure. An attempt is never cut short."""
    deadline = Deadline.after(clock, patience_s)

    async def once() -> tuple[T] | None:
        try:
            return (await attempt(),)
        except CallFailed as failed:
            if failed.kind != NO_LEADER or not deadline.left_s:
                raise
        return None

    found = await until(once, Deadline(clock, math.inf), poll_s=RETRY_S)
    assert found is not None
    return found[0]


async def schedulers(get: Get) -> list[str]:
    """The names of all schedulers. Raises CallFailed (NO_LEADER) until the leader has loaded them."""
    names: list[str] = await get("/schedulers") or []
    for kind in await _configured(get):
        if not any(kind in name for name in names):
            raise CallFailed(NO_LEADER, "PD's new leader has not loaded its schedulers yet")
    return names


async def evicted_stores(get: Get) -> frozenset[int]:
    """The stores from which leaders are kept away. Raises as `schedulers` does."""
    if EVICTION not in await schedulers(get):
        return frozenset()
    return frozenset(map(int, (await get(f"/scheduler-config/{EVICTION}/list")).get("store-id-ranges") or ()))


async def _configured(get: Get) -> list[str]:
    """The kinds of schedulers that PD is to run. Each is a part of its scheduler's name."""
    return [one["type"] for one in (await get("/config/schedule")).get("schedulers-v2") or () if not one["disable"]]
