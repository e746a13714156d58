"""Monitors a store's disk: fsync latency, slow score and TiKV's three disk usage levels."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.storage import Storage
from drillyard.emulator.store.slow_score import SlowScore


class DiskHealth:
    def __init__(self, storage: Storage, metrics: Registry, log: Logger) -> None:
        self._storage = storage
        self._log = log
        self._usage = "Normal"
        self._score = SlowScore()
        self._syncs = metrics.histogram(
            "tikv_raftstore_append_log_duration_seconds", "Time taken to persist the Raft log."
        ).labels()
        score = metrics.gauge("tikv_raftstore_slow_score", "How slow the disk is, from 1 to 100.").labels()
        score.read_from(lambda: self._score.value)
        storage.on_sync = self._on_sync

    def slow_score(self) -> int:
        return int(self._score.value)

    async def watch_usage_forever(self) -> None:
        while True:
            self._check_usage()
            await asyncio.sleep(1)

    async def update_slow_score_forever(self, inspect_interval_s: Callable[[], float]) -> None:
        while True:
            self._score.interval_s = inspect_interval_s()
            await asyncio.sleep(self._score.round_s)
            self._score.end_round(self._storage.sync_elapsed_s)

    def _on_sync(self, took_s: float) -> None:
        self._syncs.observe(took_s)
        self._score.on_sync(took_s)

    def _check_usage(self) -> None:
        """Log a warning when the disk usage level changes.

        The warning reports a size of 0 for snapshots and Raft logs, because the emulator does not keep them in
        separate files. The typo "seperated" is TiKV's.
        """
        storage = self._storage
        try:
            usage = "AlreadyFull" if storage.is_full() else "AlmostFull" if storage.is_almost_full() else "Normal"
            if usage != self._usage:
                self._log.warn(
                    f"disk usage {self._usage}->{usage} (raft engine usage: Normal, kv engine usage: {usage}), "
                    f"seperated raft mount=false, kv available={storage.available_bytes}, snap=0, "
                    f"kv={storage.measured_usage.used_bytes}, "
                    f"raft=0, capacity={storage.capacity}"
                )
                self._usage = usage
        except OSError as error:
            self._log.error("get disk stat for kv store failed", err=error)
