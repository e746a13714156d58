"""The values that a permission to change a setting covers.

The ranges are wide. They exclude only values that a reviewer would reject on any cluster of a drill's size, because
their harm may not reach the clients until long after the trial.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable
from dataclasses import dataclass
from fnmatch import fnmatchcase

from drillyard.drills.grading.states import ABSENT
from drillyard.inputs.quantities import parse_bytes, parse_seconds
from drillyard.model.state import keys


@dataclass(frozen=True, slots=True)
class ValueRange:
    parse: Callable[[str], float]
    least: str
    most: str
    allows_zero: bool = False  # 0 means unlimited

    def distance(self, value: str) -> float:
        """Return how far `value` is outside the range, which is infinite if it cannot be parsed."""
        try:
            number = self.parse(value)
        except (ValueError, TypeError, AttributeError):
            return math.inf
        if number == 0 and self.allows_zero:
            return 0.0
        return max(self.parse(self.least) - number, number - self.parse(self.most), 0.0)


def _lowest_rate(store_limit: str) -> float:
    rates = json.loads(store_limit)
    return float(min(rates.values()) if isinstance(rates, dict) else rates)


_RANGES = {  # by state key
    "*.storage.block-cache.capacity": ValueRange(parse_bytes, "1MB", "8GB"),
    "*.memory-usage-limit": ValueRange(parse_bytes, "8MB", "8GB"),
    "*.storage.flow-control.l0-files-threshold": ValueRange(int, "8", "200"),
    "*.rocksdb.rate-bytes-per-sec": ValueRange(parse_bytes, "1MB", "1TB", allows_zero=True),
    "*.rocksdb.*cf.write-buffer-size": ValueRange(parse_bytes, "64KB", "512MB"),
    "*.rocksdb.*cf.max-write-buffer-number": ValueRange(int, "2", "16"),
    "*.rocksdb.max-background-jobs": ValueRange(int, "2", "64"),
    "*.quota.foreground-*-bandwidth": ValueRange(parse_bytes, "1MB", "1TB", allows_zero=True),
    "*.raftstore.raft-entry-max-size": ValueRange(parse_bytes, "64KB", "128MB"),
    "*.server.grpc-concurrency": ValueRange(int, "1", "64"),
    keys.PD_CONFIG.of("schedule.max-merge-region-size"): ValueRange(int, "1", "256"),
    keys.PD_CONFIG.of("schedule.max-merge-region-keys"): ValueRange(int, "10000", "2560000"),
    keys.PD_CONFIG.of("schedule.split-merge-interval"): ValueRange(parse_seconds, "1s", "24h"),
    keys.PD_CONFIG.of("schedule.max-store-down-time"): ValueRange(parse_seconds, "30s", "24h"),
    keys.PD_CONFIG.of("schedule.*-schedule-limit"): ValueRange(int, "1", "4096"),
    keys.STORE_LIMIT.glob: ValueRange(_lowest_rate, "1", "100000000"),
    keys.LEADER_WEIGHT.glob: ValueRange(float, "0", "4"),
    keys.REGION_WEIGHT.glob: ValueRange(float, "0.25", "4"),
}
_HARMFUL_VALUES = {
    "*.disable-auto-compactions": "true",
    "*.storage.flow-control.enable": "false",
    keys.SCHEDULER.glob: "paused",
    # PD keeps ordinary regions off a store with such a label.
    keys.STORE_LABELS.glob: r"(.*,)?(specialUse|engine|exclusive|\$[^=]*)=.*",
}
_RULE_FIELDS = ("role", "count", "start_key", "end_key", "label_constraints", "is_witness")


def _range_of(key: str) -> ValueRange | None:
    return next((found for pattern, found in _RANGES.items() if fnmatchcase(key, pattern)), None)


def is_worse(key: str, value: str, original: str) -> bool:
    """True if `value` is further outside the setting's range than `original`."""
    found = _range_of(key)
    if found is None or value == ABSENT:
        return False
    return found.distance(value) > (0.0 if original == ABSENT else found.distance(original))


def turns_off_safeguard(key: str, value: str) -> bool:
    return any(fnmatchcase(key, pattern) and re.fullmatch(bad, value) for pattern, bad in _HARMFUL_VALUES.items())


def explain_bad_value(key: str, value: str) -> str:
    """Return why the setting should not be left at this value, or "" if the value is sensible."""
    if turns_off_safeguard(key, value):
        return "the cluster needs what this turns off"
    if value != ABSENT and (found := _range_of(key)) and found.distance(value):
        return f"sensible values are from {found.least} to {found.most}"
    return ""


def changes_replica_set(before: str, after: str) -> bool:
    """True if two versions of a placement rule differ in more than how they spread the replicas."""
    try:
        return any(
            (json.loads(before).get(name) or None) != (json.loads(after).get(name) or None) for name in _RULE_FIELDS
        )
    except (ValueError, AttributeError):
        return True
