"""Find the stores whose removal is making progress."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_operators import read_recent_operators
from drillyard.model.observation import ObservedStore

TRUSTED_FOR_S = 20.0  # a removal takes hours, and PD's list of operators can be long


class RemovalProbe:
    """While `is_enabled` returns False, no removal counts as making progress."""

    def __init__(self, now: Callable[[], float], is_enabled: Callable[[], bool]) -> None:
        self._now, self._is_enabled = now, is_enabled
        self._trusted_until: dict[int, float] = {}

    async def find_draining(self, stores: Iterable[ObservedStore], pd: PdApi) -> tuple[int, ...]:
        """Return the stores' IDs. An empty store counts, because it is about to become a tombstone."""
        if not (leaving := [store for store in stores if store.is_leaving]) or not self._is_enabled():
            return ()
        now = self._now()

        def is_draining(store: ObservedStore) -> bool:
            return not store.region_count or now < self._trusted_until.get(store.store_id, 0.0)

        if not all(map(is_draining, leaving)):
            recent = await read_recent_operators(pd.read_from_any_member, now)
            moving = (store.store_id for store in leaving if recent.is_emptying(store.store_id))
            self._trusted_until = dict.fromkeys(moving, now + TRUSTED_FOR_S)
        return tuple(store.store_id for store in leaving if is_draining(store))
