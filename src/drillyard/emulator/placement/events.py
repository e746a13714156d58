"""Event counters for a PD member's Prometheus metrics.

The counters only increase during the life of the process, even across leader changes. Names and labels match the real
PD. The code that causes an event counts it, and no decision depends on the counts.
"""

from __future__ import annotations

from collections import Counter

from msgspec import Struct, field

from drillyard.wire import metapb


class PdEventCounters(Struct):
    operators: Counter[tuple[str, str]] = field(default_factory=Counter)  # keyed by (type, event)
    # (operator type, duration) pairs, drained on each metrics scrape
    finished_s: list[tuple[str, float]] = field(default_factory=list)
    # keyed by (address, store id, status)
    heartbeats: Counter[tuple[str, int, str]] = field(default_factory=Counter)
    # keyed by (address, store id, type, status)
    messages: Counter[tuple[str, int, str, str]] = field(default_factory=Counter)
    # These two counters are exported even when they are 0.
    timestamps: Counter[str] = field(default_factory=lambda: Counter({"save": 0, "system_time_slow": 0}))
    jumps_back: int = 0  # number of times the system clock jumped backwards

    def count_heartbeat(self, store: metapb.Store | None, status: str) -> None:
        if store is not None:
            self.heartbeats[store.address, store.id, status] += 1

    def count_message(self, store: metapb.Store | None, kind: str, status: str = "ok") -> None:
        """Count a message sent on a store's heartbeat stream. `status` is "err" if sending failed."""
        if store is not None:
            self.messages[store.address, store.id, kind, status] += 1

    def operator_finished(self, kind: str, seconds: float) -> None:
        self.operators[kind, "finish"] += 1
        self.finished_s.append((kind, seconds))
        del self.finished_s[:-10_000]  # bound the list in case the metrics are never scraped
