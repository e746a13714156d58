"""Latency histogram with logarithmic buckets, accurate to 1 % from microseconds to minutes."""

from __future__ import annotations

import math
from collections import Counter

_BUCKETS_PER_LOG_UNIT = 100  # buckets per factor of e, which makes each bucket about 1 % wide
_MIN_LATENCY_S = 1e-6
BOUNDS_MS = (25, 50, 100, 200, 400, 800, 1600, 3200)


class LatencyHistogram:
    def __init__(self) -> None:
        self._buckets: Counter[int] = Counter()
        self.count = 0

    def add(self, seconds: float) -> None:
        self._buckets[int(math.log(max(seconds, _MIN_LATENCY_S) / _MIN_LATENCY_S) * _BUCKETS_PER_LOG_UNIT)] += 1
        self.count += 1

    def merge(self, other: LatencyHistogram) -> None:
        self._buckets.update(other._buckets)
        self.count += other.count

    def percentile_ms(self, percent: float) -> float | None:
        """Return the latency at the given percentile, or None if the histogram is empty."""
        left = self.count * percent / 100
        for bucket in sorted(self._buckets):
            left -= self._buckets[bucket]
            if left <= 0:
                return round(_bucket_midpoint_ms(bucket), 3)
        return None

    def count_above_thresholds(self) -> dict[str, int]:
        """Count the operations slower than each threshold in `BOUNDS_MS`, omitting zero counts."""
        slowest_ms = _bucket_midpoint_ms(max(self._buckets, default=0))
        return {
            str(bound): sum(count for bucket, count in self._buckets.items() if _bucket_midpoint_ms(bucket) > bound)
            for bound in BOUNDS_MS
            if bound < slowest_ms
        }


def _bucket_midpoint_ms(bucket: int) -> float:
    return _MIN_LATENCY_S * math.exp((bucket + 0.5) / _BUCKETS_PER_LOG_UNIT) * 1000
