"""Raftstore request and region metrics, under TiKV's metric names.

To keep the hot path cheap, each request records one observation, and totals are computed at scrape time. There are no
propose-wait or apply-wait metrics, because an entry is proposed as soon as its request arrives and applied as soon as
it is committed.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from drillyard.emulator.host.metrics import Histogram, Registry
from drillyard.emulator.store import errors
from drillyard.emulator.tikv.engine import Engine

LATENCY_BUCKETS = tuple(0.00001 * 2**power for power in range(26))  # 10 microseconds to 5 minutes
LOG_LAG_BUCKETS = (2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 5120, 10240)
REGION_SIZE_BUCKETS = tuple(float(1 << power) for power in range(20, 40))
STATUSES: dict[type[object], str] = {
    kind: "err_" + re.sub(r"(?<!^)(?=[A-Z])", "_", kind.__name__).lower()
    for kind in (
        *(errors.NotLeader, errors.RegionNotFound, errors.RegionNotInitialized, errors.KeyNotInRegion),
        *(errors.EpochNotMatch, errors.StaleCommand, errors.StoreNotMatch, errors.MismatchPeerId),
        *(errors.ServerIsBusy, errors.RaftEntryTooLarge, errors.ProposalInMergingMode, errors.ReadIndexNotReady),
        *(errors.DataIsNotReady, errors.DiskFull, errors.RecoveryInProgress),
    )
}


class RequestOutcomes:
    """The latency of successful requests and the failure counts by region error, for one request type."""

    def __init__(self, done: Histogram) -> None:
        self.done = done.observe
        self.histogram = done
        self.failures = dict.fromkeys(STATUSES.values(), 0)

    def record_failure(self, outcome: object, times: int = 1) -> None:
        self.failures[STATUSES[type(outcome)]] += times


class RaftMetrics:
    def __init__(self, metrics: Registry) -> None:
        durations = metrics.histogram(
            "tikv_storage_engine_async_request_duration_seconds",
            "From a request's arrival until its entry was applied (write) or the state could be read (snapshot).",
            ("type",),
            LATENCY_BUCKETS,
        )
        self.write, self.snapshot = (
            RequestOutcomes(durations.labels("write")),
            RequestOutcomes(durations.labels("snapshot")),
        )
        self._requests = metrics.counter(
            "tikv_storage_engine_async_request_total", "Writes and reads by their outcome.", ("type", "status")
        )
        self._full = metrics.counter(
            "tikv_channel_full_total", "Writes and Raft messages for which a queue was full.", ("type",)
        ).labels("normal")
        self.committed = (
            metrics.histogram(
                "tikv_raftstore_commit_log_duration_seconds",
                "Time from proposal to commit, for the first entry of each applied batch.",
                (),
                LATENCY_BUCKETS,
            )
            .labels()
            .observe
        )
        self._metrics = metrics
        self.overflows: Callable[[], int] = lambda: 0  # counts Raft messages that hit a full send queue
        metrics.before_render(self._update_totals)

    def _update_totals(self) -> None:
        for kind, outcomes in (("write", self.write), ("snapshot", self.snapshot)):
            succeeded, failed = outcomes.histogram.count, sum(outcomes.failures.values())
            for status, count in {"all": succeeded + failed, "success": succeeded, **outcomes.failures}.items():
                self._requests.labels(kind, status).value = count
        self._full.value = self.write.failures["err_server_is_busy"] + self.overflows()

    def instrument_engine(self, engine: Engine) -> None:
        """Install engine callbacks that record the time spent processing Raft output, applying entries and ticking."""
        metrics = self._metrics
        process = metrics.histogram(
            "tikv_raftstore_raft_process_duration_secs",
            "Duration of Ready processing and ticks.",
            ("type",),
            LATENCY_BUCKETS,
        )
        engine.on_turn, engine.on_ticked = process.labels("ready").observe, process.labels("tick").observe
        applied = metrics.histogram(
            "tikv_raftstore_apply_log_duration_seconds", "Time taken to apply committed entries.", (), LATENCY_BUCKETS
        )
        engine.on_applied = applied.labels().observe


class RegionMetrics:
    """Metrics for the regions that this store leads, updated on each split check and region heartbeat."""

    def __init__(self, metrics: Registry, engine: Engine) -> None:
        self._engine = engine
        self._sizes = metrics.histogram(
            "tikv_raftstore_region_size", "Region size in bytes at each split check.", (), REGION_SIZE_BUCKETS
        ).labels()
        self._keys = metrics.histogram(
            "tikv_raftstore_region_keys", "Region key count at each split check.", (), tuple(2.0**n for n in range(30))
        ).labels()
        self._lags = metrics.histogram(
            "tikv_raftstore_log_lag",
            "Log lag of the slowest peer at each region heartbeat, in entries.",
            (),
            LOG_LAG_BUCKETS,
        ).labels()

        self._messages = metrics.counter(
            "tikv_pd_heartbeat_message_total", "Region heartbeats sent and PD scheduling steps received.", ("type",)
        )
        for kind in ("send", "change peer", "transfer leader", "split region", "merge"):
            self._messages.labels(kind)

    def record_size(self, size: int, keys: int) -> None:
        self._sizes.observe(size)
        self._keys.observe(keys)

    def record_step(self, kind: str) -> None:
        self._messages.labels(kind).inc()

    def record_heartbeat(self, region_id: int) -> None:
        self._messages.labels("send").inc()
        replica = self._engine.store.replicas.get(region_id)
        if replica is None:
            return
        matches = [progress.match for progress in replica.raft.progress().values()]
        if matches and min(matches) > 0:  # 0 means unknown, as with a new peer or a new leader
            self._lags.observe(max(matches) - min(matches))
