"""Buffer vote requests for a newly split region until this store has applied the split.

Only the latest request from each sender is kept, for at most `MAX_BUFFERED_REGIONS` regions. A candidate repeats its
request every election timeout, so a region's requests are dropped after a few timeouts without a new request.
"""

from __future__ import annotations

from collections.abc import Iterable

from drillyard.emulator.store.messages import Envelope

MAX_BUFFERED_REGIONS = 256
RETENTION_TIMEOUTS = 4  # multiples of the minimum election timeout; a real timeout can be almost twice the minimum


class PendingVotes:
    def __init__(self) -> None:
        self._ticks = 0
        # region id -> (tick of the latest request, requests by sender id), least recently updated first
        self._requests: dict[int, tuple[int, dict[int, Envelope]]] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def tick(self, election_ticks: int) -> None:
        self._ticks += 1
        oldest = self._ticks - RETENTION_TIMEOUTS * election_ticks
        for region_id in tuple(self._requests):
            if self._requests[region_id][0] >= oldest:
                break
            del self._requests[region_id]

    def add(self, question: Envelope) -> None:
        region_id = question.region_id
        if len(self._requests) >= MAX_BUFFERED_REGIONS and region_id not in self._requests:
            return
        _, of_region = self._requests.pop(region_id, (0, {}))
        of_region[question.sender.id] = question
        self._requests[region_id] = self._ticks, of_region

    def take(self, region_id: int) -> Iterable[Envelope]:
        _, of_region = self._requests.pop(region_id, (0, {}))
        return of_region.values()
