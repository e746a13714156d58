"""Safe timestamps, up to which a replica can serve stale reads without contacting its leader.

The leader publishes a safe timestamp together with a log index. Every commit at or before the timestamp is reflected
in the log up to that index. A replica that has applied the index can serve reads at or before the timestamp, even if
the leader has since changed.

Safe timestamps are maintained only for regions that receive stale reads.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

RETENTION_S = 300.0  # how long a region is tracked after its last stale read


class _RegionTimestamps(Struct):
    version: int  # the region's epoch version
    used_s: float
    ts: int = 0  # the current safe timestamp
    next_ts: int = 0  # becomes the safe timestamp once `next_index` is applied
    next_index: int = 0


class SafeTimestamps:
    def __init__(self) -> None:
        self._regions: dict[int, _RegionTimestamps] = {}

    def record_stale_read(self, region_id: int, version: int, now_s: float) -> bool:
        """Record a stale read, and return True if the region was not being tracked yet.

        In that case, the caller must fetch the region's safe timestamp.
        """
        known = self._regions.get(region_id)
        if known is None or known.version != version:
            self._regions[region_id] = _RegionTimestamps(version, now_s)
            return True
        known.used_s = now_s
        return False

    def update(self, region_id: int, version: int, ts: int, index: int) -> None:
        """Record a safe timestamp that takes effect once `index` is applied.

        The update is ignored while an earlier update is pending. Otherwise the required index would keep advancing,
        and a lagging replica would never reach it.
        """
        known = self._regions.get(region_id)
        if known is not None and known.version == version and known.ts == known.next_ts and ts > known.ts:
            known.next_ts, known.next_index = ts, index

    def get(self, region_id: int, version: int, applied: int) -> int:
        """Return the region's safe timestamp, or 0 if it has none yet."""
        known = self._regions.get(region_id)
        if known is None or known.version != version:
            return 0
        if known.next_index <= applied:
            known.ts = known.next_ts
        return known.ts

    def active_regions(self, now_s: float) -> Iterable[tuple[int, int]]:
        """Drop the regions without recent stale reads, and return (region id, version) for the remaining ones."""
        for region_id in [one for one, known in self._regions.items() if known.used_s + RETENTION_S < now_s]:
            del self._regions[region_id]
        return [(region_id, known.version) for region_id, known in self._regions.items()]
