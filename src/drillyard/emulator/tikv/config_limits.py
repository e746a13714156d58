"""The limits that TiKV 8.1 enforces on online configuration changes.

Sizes are in bytes and durations in seconds. Only the changed keys are checked, because an emulated store starts with
some configuration files that real TiKV rejects.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf
from typing import Any

_POSITIVE_KEYS = (
    "raftstore.local-read-batch-size",
    "raftstore.apply-pool-size",
    "raftstore.store-pool-size",
    "raftstore.snap-generator-pool-size",
    "raftstore.region-split-check-diff",
    "gc.batch-keys",
    "gc.num-threads",
)
_RATIO_KEYS = (
    "split.split-balance-score",
    "split.split-contained-score",
    "split.grpc-thread-cpu-overload-threshold-ratio",
    "split.unified-read-pool-thread-cpu-overload-threshold-ratio",
    "split.region-cpu-overload-threshold-ratio",
)
_RANGES: dict[str, tuple[float, float]] = {
    **dict.fromkeys(_POSITIVE_KEYS, (1, inf)),
    **dict.fromkeys(_RATIO_KEYS, (0, 1)),
    "readpool.unified.max-tasks-per-worker": (2, inf),
    "raftstore.raft-max-inflight-msgs": (1, 16_384),
    "raftstore.raft-max-size-per-msg": (1, 3 << 30),
    "raftstore.raft-entry-max-size": (1, 3 << 30),
    "raftstore.region-compact-tombstones-percent": (1, 100),
    "raftstore.region-compact-redundant-rows-percent": (1, 100),
    "raftstore.apply-max-batch-size": (1, 10_240),
    "raftstore.store-max-batch-size": (1, 10_240),
    "raftstore.evict-cache-on-memory-ratio": (0, inf),
    "raftstore.slow-trend-network-io-factor": (0, inf),
}
# Pairs of settings that must stay in order: (lower key, higher key, minimum difference).
_ORDERED_PAIRS = (
    ("raftstore.peer-stale-state-check-interval", "raftstore.abnormal-leader-missing-duration", 0),
    ("raftstore.abnormal-leader-missing-duration", "raftstore.max-leader-missing-duration", 0),
    ("raftstore.merge-max-log-gap", "raftstore.raft-log-gc-count-limit", 1),
    ("coprocessor.region-split-size", "coprocessor.region-max-size", 0),
    ("coprocessor.region-split-keys", "coprocessor.region-max-keys", 0),
    ("readpool.unified.min-thread-count", "readpool.unified.max-thread-count", 0),
    ("split.sample-num", "split.qps-threshold", 1),
)
# Allowed values, by key suffix.
_CHOICES = {
    "-priority": ("low", "medium", "high"),
    ".blob-run-mode": ("normal", "read-only", "fallback"),
    ".blob-file-compression": ("no", "snappy", "zlib", "bz2", "lz4", "lz4hc", "zstd", "zstd-not-final"),
}


def thread_limits(cores: int) -> dict[str, int]:
    """Return the largest pools that TiKV allows. They are enforced only for nominal cores, so that no host matters."""
    return {
        "readpool.unified.max-thread-count": max(4, 10 * cores),
        "storage.scheduler-worker-pool-size": max(4, cores),
    }


def check_limits(values: Mapping[str, Any], changed: Collection[str]) -> None:
    """Raise ValueError if any of the `changed` keys has a value that TiKV would reject."""
    tick_s, ticks = values["raftstore.raft-base-tick-interval"], values["raftstore.raft-election-timeout-ticks"]
    ranges = _RANGES | {
        "raftstore.raft-store-max-leader-lease": (0, round(tick_s * (ticks - 1), 6)),
        "raftstore.peer-stale-state-check-interval": (round(2 * tick_s * ticks, 6), inf),
    }
    if values.get("emulator.nominal-request-cost"):
        ranges |= {name: (1, most) for name, most in thread_limits(values["emulator.nominal-cpu-cores"]).items()}
    for name in changed:
        if name in ranges:
            least, most = ranges[name]
            if not least <= round(values[name], 6) <= most:
                limit = f"at least {least}" if values[name] < least else f"at most {most}"
                raise ValueError(f"{name} must be {limit}, not {values[name]}")
        for ending, choices in _CHOICES.items():
            if name.endswith(ending) and values[name] not in choices:
                raise ValueError(f"{name} must be one of {', '.join(choices)}")
    for lower, higher, distance in _ORDERED_PAIRS:
        if (lower in changed or higher in changed) and values[lower] + distance > values[higher]:
            raise ValueError(f"{lower} must be {'below' if distance else 'at most'} {higher}")
