"""Limit the number of concurrent Raft elections on a store.

An election costs each store one or two milliseconds. If a thousand regions lose their leaders together, for example
after all stores restart, candidates time out and retry before any votes arrive, and the stores never catch up.
Elections are therefore limited by a window, similar to TCP's congestion window.

- An election occupies a slot in the window until its region has a stable leader or the election times out.
- A timeout halves the window, at most once per election timeout. Each completed election grows the window by one, up
  to its initial size.
- Elections that cannot succeed because no quorum is reachable bypass the window.
- Each store orders its regions differently, so that stores that start together do not compete for the same regions.
  Replicas are admitted round-robin in that order, so none starves. A waiting replica does not tick.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping

from drillyard.emulator.store.region import hash_region_id
from drillyard.emulator.store.replica import Replica

MAX_ELECTION_WINDOW = 40  # limit on concurrent elections, and on elections started per tick without a quorum
MIN_ELECTION_WINDOW = 4


class ElectionLimiter:
    """Decides which of a store's replicas may start an election.

    `reaches_quorum` returns True if a quorum of the replica's peers is on reachable stores.
    """

    def __init__(self, store_id: int, reaches_quorum: Callable[[Replica], bool]) -> None:
        self._store_id = store_id
        self._reaches_quorum = reaches_quorum
        self._window = MAX_ELECTION_WINDOW
        self._last_halved_tick = 0  # tick at which the window was last halved
        self._in_progress: dict[int, int] = {}  # region id -> tick at which its election started
        self._last_admitted = (0, 0)  # (sort key, region id) of the last replica admitted
        self._ticks = 0

    def admit(
        self, impatient: Mapping[int, Replica], here: Mapping[int, Replica], election_ticks: int, now_tick: int
    ) -> set[int]:
        """Return the ids of the regions that may start an election now.

        `impatient` holds the replicas whose election timeout expires on their next tick.
        """
        self._ticks = now_tick
        self._release_finished(here, election_ticks)
        if not impatient:
            return set()
        with_quorum: list[int] = []
        without_quorum: list[int] = []
        for region_id, replica in impatient.items():
            (with_quorum if self._reaches_quorum(replica) else without_quorum).append(region_id)
        free = max(0, self._window - len(self._in_progress))
        admitted = self._pick_round_robin(with_quorum, free)
        self._in_progress |= dict.fromkeys(admitted, self._ticks)
        return {*admitted, *self._pick_round_robin(without_quorum, MAX_ELECTION_WINDOW)}

    def _release_finished(self, here: Mapping[int, Replica], election_ticks: int) -> None:
        for region_id, since in tuple(self._in_progress.items()):
            replica = here.get(region_id)
            if replica is None or replica.rest.is_asleep or replica.raft.is_settled:
                self._window = min(MAX_ELECTION_WINDOW, self._window + 1)
            elif self._ticks - since < 2 * election_ticks:
                continue
            elif self._ticks - self._last_halved_tick >= election_ticks:
                self._window, self._last_halved_tick = max(MIN_ELECTION_WINDOW, self._window // 2), self._ticks
            del self._in_progress[region_id]

    def _pick_round_robin(self, region_ids: list[int], count: int) -> list[int]:
        if len(region_ids) <= count:
            return region_ids
        turns = sorted((hash_region_id(region_id, self._store_id), region_id) for region_id in region_ids)
        first = bisect_right(turns, self._last_admitted)
        turns = (turns[first:] + turns[:first])[:count]
        self._last_admitted = turns[-1] if turns else self._last_admitted
        return [region_id for _, region_id in turns]
