"""Metrics for gRPC requests and storage commands, under TiKV's metric names.

Command counts are derived from the request histograms, so they add no cost per request. Unlike in TiKV, an atomic
RawPut therefore counts as a plain RawPut, and a ResolveLock with keys counts as a plain ResolveLock.
"""

from __future__ import annotations

from drillyard.emulator.host.metrics import Counter, Histogram, Registry

COMMANDS = {  # gRPC message type -> storage command name, where the two differ
    "kv_get": "get",
    "kv_batch_get": "batch_get",
    "kv_scan": "scan",
    "kv_scan_lock": "scan_lock",
    "kv_prewrite": "prewrite",
    "kv_commit": "commit",
    "kv_cleanup": "cleanup",
    "kv_batch_rollback": "rollback",
    "kv_pessimistic_lock": "acquire_pessimistic_lock",
    "kv_pessimistic_rollback": "pessimistic_rollback",
    "kv_txn_heart_beat": "txn_heart_beat",
    "kv_check_txn_status": "check_txn_status",
    "kv_check_secondary_locks": "check_secondary_locks",
    "kv_resolve_lock": "resolve_lock",
    "kv_delete_range": "delete_range",
    "mvcc_get_by_key": "key_mvcc",
    "mvcc_get_by_start_ts": "start_ts_mvcc",
}


class CommandMetrics:
    def __init__(self, metrics: Registry) -> None:
        self._durations = metrics.histogram(
            "tikv_grpc_msg_duration_seconds", "Duration of client requests.", ("type", "priority")
        )
        self._failures = metrics.counter(
            "tikv_grpc_msg_fail_total", "Client requests that failed without a response.", ("type",)
        )
        self._commands = metrics.counter("tikv_storage_command_total", "Storage commands executed.", ("type",))
        self._counted: list[tuple[Counter, Histogram]] = []
        metrics.before_render(self._update_command_counts)

    def for_message(self, message: str) -> tuple[Histogram, Counter]:
        """Return the duration histogram and the failure counter for a message type."""
        duration = self._durations.labels(message, "normal")
        command = COMMANDS.get(message, message if message.startswith("raw_") else "")
        if command:
            self._counted.append((self._commands.labels(command), duration))
        return duration, self._failures.labels(message)

    def _update_command_counts(self) -> None:
        for command, duration in self._counted:
            command.value = duration.count
