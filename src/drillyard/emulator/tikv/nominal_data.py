"""Makes a store with little data behave as if every region held `emulator.nominal-region-size` bytes.

- PD is told the nominal size, so it balances and merges as it would on a large cluster.
- A snapshot takes as long to receive as `server.snap-io-max-bytes-per-sec` allows.
- The disk is a network volume, so snapshots in both directions share its bandwidth with the clients' writes. An fsync
  waits as in an M/M/1 queue: briefly at PD's default store limit, but for long when the volume is nearly busy.
- The block cache fills, at a varying rate, until it reaches its capacity.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from typing import Any

from drillyard.emulator.host.fluctuation import Fluctuation
from drillyard.system import environment

VOLUME_BYTES_PER_S = 125 << 20  # the baseline throughput of a common cloud volume
SERVICE_S = 0.2  # the time that the volume needs for one 25 MiB batch of a snapshot
MAX_UTILISATION = 0.9
AVERAGING_S = 10.0  # the time constant of the utilisation's moving average
CACHE_FILL_BYTES_PER_S = 8 << 20  # the mean
CACHE_FILL_AMPLITUDE = 0.9


class NominalData:
    """Has no effect while `region_bytes` is 0."""

    def __init__(self) -> None:
        self.region_bytes = 0
        self._now = environment.current().monotonic
        self._snapshot_bytes_per_s = VOLUME_BYTES_PER_S
        self._receiving = asyncio.Lock()
        self._utilisation = self._cache = (0.0, self._now())  # a value, and the time at which it was computed
        self._cache_capacity = 0
        self._fill_rate = Fluctuation(CACHE_FILL_AMPLITUDE, self._now())

    def configure(self, keys: Mapping[str, Any]) -> None:
        self.region_bytes = keys["emulator.nominal-region-size"]
        limit = keys["server.snap-io-max-bytes-per-sec"]
        self._snapshot_bytes_per_s = min(limit or VOLUME_BYTES_PER_S, VOLUME_BYTES_PER_S)
        self._cache = self.cache_bytes, self._fill_rate.warp(self._now())
        self._cache_capacity = keys["storage.block-cache.capacity"]

    @property
    def cache_bytes(self) -> int:
        size, at = self._cache
        filling_s = max(0.0, self._fill_rate.warp(self._now()) - at)
        return min(self._cache_capacity, int(size + CACHE_FILL_BYTES_PER_S * filling_s))

    async def receive_snapshot(self) -> None:
        if self.region_bytes:
            async with self._receiving:
                await asyncio.sleep(self.region_bytes / self._snapshot_bytes_per_s)
                self.count_snapshot()

    def count_snapshot(self) -> None:
        """Add one snapshot's bytes to the volume's recent traffic."""
        added = self.region_bytes / VOLUME_BYTES_PER_S / AVERAGING_S
        self._utilisation = self._current_utilisation() + added, self._now()

    def sync_wait_s(self) -> float:
        """Return how long an fsync has to wait behind snapshots. Any thread may call this."""
        utilisation = min(self._current_utilisation(), MAX_UTILISATION)
        return SERVICE_S * utilisation / (1 - utilisation)

    def _current_utilisation(self) -> float:
        value, at = self._utilisation
        return value * math.exp((at - self._now()) / AVERAGING_S)
