"""Transaction metrics, under TiKV's metric names.

The Raft log takes the place of TiKV's scheduler in ordering commands, so there are no latch metrics.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.tikv.raft_metrics import LATENCY_BUCKETS
from drillyard.wire.drillpb import Transaction

Kind = Transaction.Kind
COMMAND_LABELS = {
    Kind.PREWRITE: "prewrite",
    Kind.COMMIT: "commit",
    Kind.PESSIMISTIC_LOCK: "acquire_pessimistic_lock",
    Kind.PESSIMISTIC_ROLLBACK: "pessimistic_rollback",
    Kind.BATCH_ROLLBACK: "rollback",
    Kind.CLEANUP: "cleanup",
    Kind.CHECK_TXN_STATUS: "check_txn_status",
    Kind.CHECK_SECONDARY_LOCKS: "check_secondary_locks",
    Kind.RESOLVE_LOCK: "resolve_lock_lite",
    Kind.RESOLVE_FOUND: "resolve_lock",
    Kind.TXN_HEART_BEAT: "txn_heart_beat",
}


@dataclass(slots=True)
class CommandRecord:
    has_conflict: bool = False  # TiKV counts a write conflict as an error, although the client gets a response


class TxnMetrics:
    def __init__(self, metrics: Registry) -> None:
        self._loop = asyncio.get_running_loop()
        durations = metrics.histogram(
            "tikv_scheduler_command_duration_seconds", "Duration of transactional commands.", ("type",)
        )
        stages = metrics.counter("tikv_scheduler_stage_total", "Commands by stage.", ("type", "stage"))
        self._running = metrics.gauge("tikv_scheduler_contex_total", "Commands in progress.").labels()
        self.lifetime = metrics.histogram(
            "tikv_lock_manager_waiter_lifetime_duration", "How long requests waited for locks.", (), LATENCY_BUCKETS
        ).labels()
        self._by_command = {
            command: (
                durations.labels(kind),
                [stages.labels(kind, stage) for stage in ("new", "write_finish", "error", "prepare_write_err")],
            )
            for command, kind in COMMAND_LABELS.items()
        }
        entries = metrics.gauge("tikv_lock_wait_queue_entries_gauge_vec", "Requests waiting for locks.", ("type",))
        self.waiters = entries.labels("waiters")

    @contextmanager
    def track_command(self, command: Transaction.Kind) -> Iterator[CommandRecord]:
        duration, (begun, finished, failed, conflicted) = self._by_command[command]
        begun.inc()
        self._running.inc()
        began = self._loop.time()
        try:
            yield (record := CommandRecord())
            for stage in (conflicted, failed) if record.has_conflict else (finished,):
                stage.inc()
        except BaseException:
            failed.inc()
            raise
        finally:
            self._running.dec()
            duration.observe(self._loop.time() - began)
