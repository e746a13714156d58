"""Find the stores whose removal is making progress."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_operators import read_recent_operators
from drillyard.model.observation import ObservedStore

# How long an answer is reused. A removal takes hours, and PD's list of operators can be long.
MOVING_FOR_S, STALLED_FOR_S = 20.0, 5.0


class RemovalProbe:
    """While `is_enabled` returns False, no removal counts as making progress."""

    def __init__(self, now: Callable[[], float], is_enabled: Callable[[], bool]) -> None:
        self._now, self._is_enabled = now, is_enabled
        self._moving: set[int] = set()
        self._read_at = -math.inf

    async def find_draining(self, stores: Iterable[ObservedStore], pd: PdApi) -> tuple[int, ...]:
        """Return the stores' IDs. An empty store counts, because it is about to become a tombstone."""
        if not (leaving := [store for store in stores if store.is_leaving]) or not self._is_enabled():
            return ()
        holding, now = {store.store_id for store in leaving if store.region_count}, self._now()
        if holding and now - self._read_at > (MOVING_FOR_S if holding <= self._moving else STALLED_FOR_S):
            recent = await read_recent_operators(pd.read_from_any_member, now)
            self._moving, self._read_at = set(filter(recent.is_emptying, holding)), now
        return tuple(store.store_id for store in leaving if store.store_id not in holding - self._moving)
