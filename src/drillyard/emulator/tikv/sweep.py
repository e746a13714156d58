"""Deletes what has expired, on a store whose values carry their expiry (`storage.enable-ttl`).

Rules: nothing depends on it but the disk's space, since what has expired is shown to nobody. The leader of a region
scans it in slices and proposes to delete what it found; the entry carries the time, and a key that was written
anew meanwhile stays. So all replicas hold the same pairs. TiKV does it below its log instead, as it compacts, and its
replicas differ until each has compacted. A proposal that is refused is not repeated: the next round finds its keys
again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.store import expiry
from drillyard.emulator.store.commands import Expire, Write
from drillyard.emulator.store.messages import Context, Outcome
from drillyard.emulator.store.region import Peer, Region, spans_of
from drillyard.emulator.store.state import Span
from drillyard.emulator.tikv.api_version import RAW, ApiVersion
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.records import data_range, key_at

SLICE_PAIRS = 256
SLICE_BYTES = 256 << 10
MOST_KEYS = 512  # of one proposal
MOST_BYTES = 256 << 10
_BEHIND_RAW = bytes([RAW[0] + 1])


class Sweep:
    def __init__(
        self, engine: Engine, version: ApiVersion, clock: Callable[[], int], period_s: Callable[[], float], log: Logger
    ) -> None:
        self._engine = engine
        self._version = version
        self._clock = clock
        self._period_s = period_s
        self._log = log

    async def run_forever(self) -> None:
        while True:
            await asyncio.sleep(self._period_s())
            for replica in tuple(self._engine.store.replicas.values()):
                if replica.is_leader:
                    await self._engine.storage.past_marks(self.sweep, replica.region, replica.me)

    async def sweep(self, region: Region, leader: Peer) -> int:
        """How many keys it proposed to delete."""
        now_s = self._clock()
        found: list[Expire] = []
        proposed = seen = size = walked = 0
        for span in self._spans(region):
            low, high = data_range(span)
            with closing(self._engine.storage.view(high, may_stop=True)) as view:
                for place, packed in view.walk(low, high):
                    seen, walked = seen + 1, walked + len(place) + len(packed)
                    if _is_over(packed, now_s):
                        found.append(Expire(key_at(place), now_s, span.family))
                        size += len(place)
                    if len(found) >= MOST_KEYS or size >= MOST_BYTES:
                        proposed += await self._delete(found, region, leader)
                        found, size = [], 0
                    if seen >= SLICE_PAIRS or walked >= SLICE_BYTES:
                        seen = walked = 0
                        await asyncio.sleep(0)
        proposed += await self._delete(found, region, leader)
        if proposed:
            self._log.info("expired pairs are deleted", region_id=region.id, keys=proposed)
        return proposed

    def _spans(self, region: Region) -> tuple[Span, ...]:
        """Where RawKV has its pairs: with API version 2 between those of transactions."""
        if self._version is not ApiVersion.V2:
            return spans_of(region)
        low, high = region.clip(RAW, _BEHIND_RAW)
        return (Span(low, high),) if not high or low < high else ()

    async def _delete(self, found: list[Expire], region: Region, leader: Peer) -> int:
        """Waits for the outcome, so that the sweep fills no log."""
        if not found:
            return 0
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        context = Context(region.id, region.epoch.version, leader.id, leader.store_id)
        refused = self._engine.write(
            lambda outcome: None if done.done() else done.set_result(outcome), context, Write(tuple(found))
        )
        if refused is not None:
            return 0
        await done
        return len(found)


def _is_over(packed: bytes, now_s: int) -> bool:
    try:
        return expiry.unpack(packed).is_over(now_s)
    except ValueError:
        return False
