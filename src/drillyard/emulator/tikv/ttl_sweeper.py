"""Deletes expired RawKV keys when `storage.enable-ttl` is set.

This only reclaims disk space, because reads already hide expired values. A region's leader scans the region in
batches and proposes the deletions through Raft. Each entry includes the time of the scan, so a key that was rewritten
in the meantime is kept and all replicas stay identical. Real TiKV drops expired keys during compaction instead, so
its replicas can differ temporarily.

A rejected proposal is not retried, because the next sweep finds the same keys again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.store import expiry
from drillyard.emulator.store.commands import Expire, Write
from drillyard.emulator.store.messages import Outcome, RequestContext
from drillyard.emulator.store.region import Peer, Region, region_spans
from drillyard.emulator.store.state import Span
from drillyard.emulator.tikv.api_version import RAW, ApiVersion
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.records import data_range, from_storage_key

SLICE_PAIRS = 256
SLICE_BYTES = 256 << 10
MAX_PROPOSAL_KEYS = 512  # per proposal
MAX_PROPOSAL_BYTES = 256 << 10
_RAW_PREFIX_END = bytes([RAW[0] + 1])


class TtlSweeper:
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
                    await self._engine.storage.read_with_compaction(self.sweep, replica.region, replica.me)

    async def sweep(self, region: Region, leader: Peer) -> int:
        """Propose deleting the region's expired keys, and return the number of keys proposed."""
        now_s = self._clock()
        found: list[Expire] = []
        proposed = seen = size = walked = 0
        for span in self._spans(region):
            low, high = data_range(span)
            with closing(self._engine.storage.view(high, may_stop=True)) as view:
                for place, packed in view.walk(low, high):
                    seen, walked = seen + 1, walked + len(place) + len(packed)
                    if _is_expired(packed, now_s):
                        found.append(Expire(from_storage_key(place), now_s, span.family))
                        size += len(place)
                    if len(found) >= MAX_PROPOSAL_KEYS or size >= MAX_PROPOSAL_BYTES:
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
        """Return the region's spans that hold RawKV data. With API V2, these exclude transactional keys."""
        if self._version is not ApiVersion.V2:
            return region_spans(region)
        low, high = region.clip_range(RAW, _RAW_PREFIX_END)
        return (Span(low, high),) if not high or low < high else ()

    async def _delete(self, found: list[Expire], region: Region, leader: Peer) -> int:
        """Propose the deletions and return their count. Waits for the outcome, to avoid flooding the Raft log."""
        if not found:
            return 0
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        context = RequestContext(region.id, region.epoch.version, leader.id, leader.store_id)
        refused = self._engine.write(
            lambda outcome: None if done.done() else done.set_result(outcome), context, Write(tuple(found))
        )
        if refused is not None:
            return 0
        await done
        return len(found)


def _is_expired(packed: bytes, now_s: int) -> bool:
    try:
        return expiry.unpack(packed).is_expired(now_s)
    except ValueError:
        return False
