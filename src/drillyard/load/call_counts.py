"""RPC statistics for a load, by server address. One load operation can make several RPCs, including retries."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from drillyard.clients.calls import CallFailed


@dataclass
class _AddressStats:
    """RPC statistics for one address. The durations cover successful calls only."""

    succeeded: int = 0
    total_s: float = 0.0
    longest_s: float = 0.0
    failures: dict[str, int] = field(default_factory=dict)  # failure kind -> count
    why: str = ""  # error message from the latest failure


class RpcStats:
    def __init__(self) -> None:
        self._counts: dict[str, _AddressStats] = defaultdict(_AddressStats)

    def add(self, address: str, took_s: float, failure: CallFailed | None) -> None:
        counts = self._counts[address]
        if failure is None:
            counts.succeeded += 1
            counts.total_s += took_s
            counts.longest_s = max(counts.longest_s, took_s)
        else:
            counts.failures[failure.kind] = counts.failures.get(failure.kind, 0) + 1
            counts.why = failure.text

    def collect_and_reset(self) -> dict[str, dict[str, Any]]:
        """Return the statistics by address and reset them."""
        taken = {address: vars(counts) for address, counts in self._counts.items()}
        self._counts.clear()
        return taken
