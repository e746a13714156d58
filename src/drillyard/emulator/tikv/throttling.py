"""Write throttling: the foreground write quota, and flow control when compaction falls behind.

When writes exceed `quota.foreground-write-bandwidth`, responses to transactional commands are delayed.

Compaction debt is simulated, because a real RocksDB write stall would block the store's only thread. The debt drains
at `rocksdb.rate-bytes-per-sec`, and the remainder is counted as level 0 files. Once the count reaches
`l0-files-threshold`, writes are rejected with ServerIsBusy.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.storage import Storage
from drillyard.emulator.store.backlog import Backlog
from drillyard.emulator.store.errors import ServerIsBusy
from drillyard.system import environment

BURST_S = 1.0  # seconds' worth of quota that a burst may use without delay
MAX_DEBT_S = 5.0
UNLIMITED_RATE_THRESHOLD = 1 << 30  # bytes per second; an emulated store never writes this fast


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
        if not (rate := self._backlog.rate):
            return 0.0
        now = environment.monotonic()
        self._backlog.add(size, now, MAX_DEBT_S * rate)
        delay_s = min(self._max_delay_s, max(0.0, self._backlog.bytes_at(now) / rate - BURST_S))
        if delay_s:
            self._throttled.labels(command).inc(round(delay_s * 1e6))
        return delay_s


class FlowControl:
    def __init__(self, storage: Storage, metrics: Registry) -> None:
        self._storage = storage
        self._backlog = Backlog()
        self._file_bytes = self._max_level0_files = 1
        self._refused = metrics.counter("tikv_scheduler_too_busy_total", "Writes that were refused as busy.", ("type",))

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

    def check_busy(self) -> ServerIsBusy | None:
        if not self._backlog.rate or self.level0_files < self._max_level0_files:
            return None
        self._refused.labels("write").inc()
        return ServerIsBusy("scheduler is busy")
