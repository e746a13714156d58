"""As of which timestamps a replica may be read without its leader: stale reads.

A region's leader names a safe timestamp together with a log entry: nothing will ever be committed at or before the
timestamp that the entries up to this one do not show. A replica that has applied the entry may be read as of the safe
timestamp, and of all earlier ones, whoever leads by then.

The timestamps are kept up only for regions that somebody reads so. Pure: time is an argument.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

KEPT_S = 300.0  # after the last stale read


class _RegionTimestamps(Struct):
    version: int  # of the region's range
    used_s: float
    ts: int = 0  # in effect
    next_ts: int = 0  # in effect from the entry `next_index` on
    next_index: int = 0


class SafeTimestamps:
    def __init__(self) -> None:
        self._regions: dict[int, _RegionTimestamps] = {}

    def use(self, region_id: int, version: int, now_s: float) -> bool:
        """Somebody reads the region; whether its timestamp has to be asked for now."""
        known = self._regions.get(region_id)
        if known is None or known.version != version:
            self._regions[region_id] = _RegionTimestamps(version, now_s)
            return True
        known.used_s = now_s
        return False

    def learn(self, region_id: int, version: int, ts: int, index: int) -> None:
        """A newer one waits until the last is in effect, so that a replica that lags behind gets on, too."""
        known = self._regions.get(region_id)
        if known is not None and known.version == version and known.ts == known.next_ts and ts > known.ts:
            known.next_ts, known.next_index = ts, index

    def get(self, region_id: int, version: int, applied: int) -> int:
        """0: none yet."""
        known = self._regions.get(region_id)
        if known is None or known.version != version:
            return 0
        if known.next_index <= applied:
            known.ts = known.next_ts
        return known.ts

    def in_use(self, now_s: float) -> Iterable[tuple[int, int]]:
        """The regions, with their versions, whose timestamps should go on."""
        for region_id in [one for one, known in self._regions.items() if known.used_s + KEPT_S < now_s]:
            del self._regions[region_id]
        return [(region_id, known.version) for region_id, known in self._regions.items()]
