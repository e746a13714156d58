"""Write throttling: the foreground write quota, and flow control when compaction falls behind.

When writes exceed `quota.foreground-write-bandwidth`, responses to transactional commands are delayed.

Compaction debt is simulated, because a real RocksDB write stall would block the store's only thread. The debt drains
at `rocksdb.rate-bytes-per-sec`, and the remainder is counted as level 0 files. While the count exceeds
`l0-files-threshold`, transactional commands are delayed too. As in TiKV, neither limit applies to raw writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.storage import Storage
from drillyard.emulator.store.backlog import Backlog
from drillyard.system import environment

BURST_S = 0.1  # seconds' worth of quota that a burst may use without delay
UNLIMITED_RATE_THRESHOLD = 1 << 30  # bytes per second; an emulated store never writes this fast
SLOWDOWN_PER_FILE, MIN_FLOW = 0.8, 16 << 10  # TiKV's values; the flow is in bytes per second
RECHECK_S = 0.1  # how often a delayed command checks whether the throttling has ended


class WriteQuota:
    def __init__(self, metrics: Registry) -> None:
        self._backlog = Backlog()
        self._max_delay_s = 0.0
        self._throttled = metrics.counter(
            "tikv_txn_command_throttle_time_total", "Microseconds for which the quota delayed commands.", ("type",)
        )

    def configure(self, keys: Mapping[str, Any]) -> None:
        self._backlog.set_rate(keys["quota.foreground-write-bandwidth"], environment.monotonic())
        self._max_delay_s = keys["quota.max-delay-duration"]

    def delay_s(self, command: str, size: int) -> float:
        """As in TiKV, a command that exceeds the burst waits until the whole backlog has drained.

        The maximum delay shortens that wait but not the backlog, so a long overload takes as long to work off.
        """
        if not (rate := self._backlog.rate):
            return 0.0
        now = environment.monotonic()
        self._backlog.add(size, now)
        if (backlog_s := self._backlog.bytes_at(now) / rate) < BURST_S:
            return 0.0
        delay_s = min(backlog_s, self._max_delay_s or backlog_s)
        self._throttled.labels(command).inc(round(delay_s * 1e6))
        return delay_s


class FlowControl:
    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._backlog = Backlog()
        self._file_bytes = self._max_level0_files = 1
        self._turn = asyncio.Lock()

    def configure(self, keys: Mapping[str, Any]) -> None:
        rate = keys["rocksdb.rate-bytes-per-sec"]
        self._backlog.set_rate(rate if rate < UNLIMITED_RATE_THRESHOLD else 0, environment.monotonic())
        self._file_bytes = keys["rocksdb.defaultcf.write-buffer-size"]
        self._max_level0_files = keys["storage.flow-control.l0-files-threshold"]
        self._storage.on_write = self._on_write if self._backlog.rate else None

    def _on_write(self, size: int) -> None:
        self._backlog.add(size, environment.monotonic())

    @property
    def pending_bytes(self) -> int:
        return int(self._backlog.bytes_at(environment.monotonic()))

    @property
    def level0_files(self) -> int:
        return self.pending_bytes // self._file_bytes

    @property
    def allowed_flow(self) -> int:
        """The bytes per second that writes are limited to, or 0 if they are not throttled."""
        if not self._backlog.rate or (excess := self.level0_files - self._max_level0_files) <= 0:
            return 0
        return max(MIN_FLOW, int(self._backlog.rate * SLOWDOWN_PER_FILE**excess))

    async def wait_for_turn(self, size: int) -> None:
        """Delay a write. Throttled writes pass one at a time, so small ones queue behind large ones."""
        if not self.allowed_flow:
            return
        async with self._turn:
            left = float(size)
            while left > 0 and (flow := self.allowed_flow):
                await asyncio.sleep(min(RECHECK_S, left / flow))
                left -= RECHECK_S * flow
