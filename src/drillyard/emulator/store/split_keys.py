"""Choose a region's split keys during an ordered scan of its data.

As in TiKV, a region that exceeds `max_bytes` or `max_keys` is split into parts of `SplitLimits.split_bytes` or
`SplitLimits.split_keys`. One split creates at most `SplitLimits.new_regions` regions and avoids an unnecessarily
small last part. PD can also request a split into two halves by size. Unlike in TiKV, that works for any region with
at least two keys.

Timestamp suffixes are stripped from split keys, so that all versions of a key stay in one region. A raw key that
happens to look like a versioned key is shortened too, which is harmless.
"""

from __future__ import annotations

from msgspec import Struct

from drillyard.emulator.store.region import Region
from drillyard.wire import keys as key_codec

MAX_SAMPLES = 256  # maximum number of keys sampled to find the middle of a region


class SplitLimits(Struct, frozen=True):
    split_bytes: int = 96 << 20
    max_bytes: int = 144 << 20
    split_keys: int = 960_000
    max_keys: int = 1_440_000
    new_regions: int = 10

    def is_exceeded(self, size: int, keys: int) -> bool:
        return size >= self.max_bytes or keys >= self.max_keys


class SplitKeyFinder:
    """Finds the split keys for one limit, either size or key count."""

    __slots__ = ("_current_size", "_keys", "_limit", "_max_splits", "_part_size")

    def __init__(self, part: int, limit: int, most: int) -> None:
        self._part_size = part
        self._limit = limit
        self._max_splits = most
        self._current_size = 0  # bytes or keys since the last split key
        self._keys: list[bytes] = []

    def add_key(self, key: bytes, weight: int) -> None:
        self._current_size += weight
        if self._current_size > self._part_size and len(self._keys) < self._max_splits:
            self._keys.append(key)
            self._current_size = weight

    def keys(self) -> list[bytes]:
        """Return the split keys.

        The last split key is omitted if the two parts that it separates would fit in one region.
        """
        return self._keys if self._current_size + self._part_size >= self._limit else self._keys[:-1]


class MiddleKeyFinder:
    """Finds a region's middle key by sampling at regular intervals, which widen as the scan goes on."""

    __slots__ = ("_distance", "_samples", "_size")

    def __init__(self) -> None:
        self._distance = 1
        self._size = 0
        self._samples: list[tuple[int, bytes]] = []

    def add_key(self, key: bytes, size: int) -> None:
        if not self._samples or self._size >= self._samples[-1][0] + self._distance:
            self._samples.append((self._size, key))
            if len(self._samples) > MAX_SAMPLES:
                self._samples = self._samples[::2]
                self._distance = max(2 * self._distance, self._size // MAX_SAMPLES)
        self._size += size

    def key(self) -> bytes | None:
        """Return the first sampled key past the middle of the region, falling back to the last sampled key.

        Return None if too few keys were sampled.
        """
        if len(self._samples) < 2:
            return None
        half = self._size // 2
        return next((key for at, key in self._samples[1:] if at >= half), self._samples[-1][1])


class SplitChecker:
    """Computes a region's size, key count and split keys in a single scan."""

    __slots__ = ("_by_count", "_by_size", "_middle", "count", "size")

    def __init__(self, limits: SplitLimits) -> None:
        self.size = self.count = 0
        self._by_size = SplitKeyFinder(limits.split_bytes, limits.max_bytes, limits.new_regions)
        self._by_count = SplitKeyFinder(limits.split_keys, limits.max_keys, limits.new_regions)
        self._middle = MiddleKeyFinder()

    def add_key(self, key: bytes, size: int) -> None:
        """Count one key. Column families are scanned one after another, so keys are ordered only within a family."""
        self.size += size
        self.count += 1
        self._by_size.add_key(key, size)
        self._by_count.add_key(key, 1)
        self._middle.add_key(key, size)

    def split_keys_if_oversized(self, region: Region) -> tuple[bytes, ...]:
        return valid_split_keys(region, self._by_size.keys() or self._by_count.keys())

    def middle_key(self, region: Region) -> tuple[bytes, ...]:
        key = self._middle.key()
        return valid_split_keys(region, [key] if key is not None else [])


def strip_timestamp(key: bytes) -> bytes:
    try:
        _, rest = key_codec.decode(key)
    except key_codec.BadKey:
        return key
    return key[: len(key) - len(rest)]


def valid_split_keys(region: Region, keys: list[bytes]) -> tuple[bytes, ...]:
    """Return the keys that are inside the region, sorted, deduplicated and without timestamp suffixes."""
    stripped = {strip_timestamp(key) for key in keys}
    return tuple(sorted(key for key in stripped if region.has_key(key) and key > region.start))
