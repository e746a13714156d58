"""Compare the values of settings with their defaults, and recognise those that are risky for any setting."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase

from drillyard.drills.grading.prices.classes import DEFAULT_SCHEDULERS, setting_name
from drillyard.drills.grading.states import ABSENT
from drillyard.inputs.quantities import parse_bytes, parse_seconds
from drillyard.model.state import keys

FAR_FACTOR = 10
MEMORY_SHARE = 0.75  # TiKV's own limit for its memory use
CACHE = "storage.block-cache.capacity"
_MEMTABLES = tuple(
    (f"rocksdb.{family}cf.write-buffer-size", f"rocksdb.{family}cf.max-write-buffer-number")
    for family in ("default", "write", "lock")
)
MEMORY_SETTINGS = (CACHE, *(name for pair in _MEMTABLES for name in pair))

# The defaults of the settings that operators commonly change. Others are compared only with their earlier value.
PD_DEFAULTS: Mapping[str, str] = {
    "schedule.leader-schedule-limit": "4",
    "schedule.region-schedule-limit": "2048",
    "schedule.replica-schedule-limit": "64",
    "schedule.merge-schedule-limit": "8",
    "schedule.hot-region-schedule-limit": "4",
    "schedule.hot-region-cache-hits-threshold": "3",
    "schedule.leader-schedule-policy": "count",
    "schedule.max-snapshot-count": "64",
    "schedule.max-pending-peer-count": "64",
    "schedule.scheduler-max-waiting-operator": "5",
    "schedule.max-merge-region-size": "20",
    "schedule.max-merge-region-keys": "200000",
    "schedule.split-merge-interval": "1h",
    "schedule.max-store-down-time": "30m",
    "schedule.patrol-region-interval": "10ms",
    "schedule.tolerant-size-ratio": "0",
}
TIKV_DEFAULTS: Mapping[str, str] = {
    "server.grpc-concurrency": "5",
    "server.snap-io-max-bytes-per-sec": "100MiB",
    "server.concurrent-send-snap-limit": "32",
    "server.concurrent-recv-snap-limit": "32",
    "readpool.unified.max-thread-count": "4",
    "storage.scheduler-worker-pool-size": "2",
    "raftstore.apply-pool-size": "2",
    "raftstore.store-pool-size": "2",
    "gc.batch-keys": "512",
    "raftstore.raft-entry-max-size": "8MiB",
    "storage.flow-control.enable": "true",
    "rocksdb.rate-bytes-per-sec": "10GiB",
    "rocksdb.rate-limiter-auto-tuned": "true",
    "rocksdb.defaultcf.disable-auto-compactions": "false",
    "rocksdb.defaultcf.write-buffer-size": "128MiB",
    "rocksdb.writecf.write-buffer-size": "128MiB",
    "rocksdb.lockcf.write-buffer-size": "32MiB",
    **{count: "5" for _, count in _MEMTABLES},
}
_DEFAULTS = {
    **PD_DEFAULTS,
    **TIKV_DEFAULTS,
    "log.level": "info",
    keys.STORE_LIMIT.glob: "15",
    keys.LEADER_WEIGHT.glob: "1",
    keys.REGION_WEIGHT.glob: "1",
    keys.PD_MEMBER.glob: "priority 0",
    **dict.fromkeys(map(keys.SCHEDULER.of, DEFAULT_SCHEDULERS), "on"),
}
# Values that are as usual as a default: those of other versions and machines, and those that PD's manual suggests.
_USUAL_VALUES: Mapping[str, tuple[str, ...]] = {
    CACHE: ("4MiB", "3.6GiB"),
    "rocksdb.max-background-jobs": ("2",),
    "gc.max-write-bytes-per-sec": ("10MiB", "300MiB"),
    "log.file.max-days": ("7",),
    "log.file.max-backups": ("10",),
    "schedule.leader-schedule-limit": ("8",),
    "schedule.max-merge-region-size": ("54",),
    "schedule.max-merge-region-keys": ("540000",),
    "schedule.max-store-down-time": ("10m",),
    "schedule.tolerant-size-ratio": ("1", "5"),
    keys.STORE_LIMIT.glob: ("10", "20"),  # so that 1 to 200 is not far
}
# Lowering one of these slows balancing down or pauses it, which is harmless for a while.
_BALANCING_LIMITS = (
    *(f"schedule.{name}-schedule-limit" for name in ("leader", "region", "hot-region", "merge", "witness")),
    keys.LEADER_WEIGHT.glob,
)
_UNLIMITED_AT_ZERO = "rocksdb.rate-bytes-per-sec"  # which is hardly different from its default
# These describe the hosts or how safe the data must be, so their defaults are no safer than any other value.
_CHOSEN_FOR_THE_CLUSTER = ("raftstore.capacity", "quota.*", "quota-backend-bytes", "replication.*", "server.labels*")
_DURATION_SUFFIXES = ("-time", "-interval", "-duration", "-timeout", "-lease")


def parse_numbers(key: str, value: str) -> set[float]:
    """Return the numbers in a value: one for a quantity, up to two for a store limit, and otherwise none."""
    parse: Callable[[str], float] = parse_seconds if key.endswith(_DURATION_SUFFIXES) else parse_bytes
    readers: tuple[Callable[[str], Iterable[float]], ...] = (
        lambda text: [float(text)],
        lambda text: [parse(text)],
        lambda text: json.loads(text).values() if keys.STORE_LIMIT.matches(key) else (),
    )
    for read in readers:
        with suppress(ValueError, TypeError, AttributeError, OverflowError, RecursionError):
            return {float(number) for number in read(value) if math.isfinite(number)}
    return set()


def is_same_value(key: str, value: str, other: str | None) -> bool:
    """True if both mean the same. A single rate is the same as a store limit that has this rate."""
    if other is None:
        return False
    numbers = parse_numbers(key, value)
    return value.lower() == other.lower() or (bool(numbers) and numbers <= parse_numbers(key, other))


def is_default(key: str, value: str) -> bool:
    name = setting_name(key)
    if any(fnmatchcase(name, pattern) for pattern in _CHOSEN_FOR_THE_CLUSTER):
        return False
    return (value == ABSENT and keys.CONFIG_FILE.matches(key)) or is_same_value(key, value, _DEFAULTS.get(name))


def is_harmlessly_low(key: str, value: str) -> bool:
    name, number = setting_name(key), max(parse_numbers(key, value), default=math.inf)
    if name in _BALANCING_LIMITS:
        return 0 <= number <= float(_DEFAULTS.get(name, 0))
    return name == _UNLIMITED_AT_ZERO and number == 0


def usual_numbers(key: str, earlier: Iterable[str]) -> list[float]:
    """Return the numbers with which a new value can be compared."""
    name = setting_name(key)
    known = (_DEFAULTS.get(name, ""), *_USUAL_VALUES.get(name, ()), *earlier)
    return [number for one in known for number in parse_numbers(key, one) if number > 0]


def is_far(key: str, value: str, earlier: Iterable[str], called_for: Iterable[str]) -> bool:
    """True if the value is more than ten times outside the span of the setting's usual and earlier values.

    Nothing between that span and a value that the repair calls for is far.
    """
    numbers, usual = parse_numbers(key, value), usual_numbers(key, earlier)
    accepted = [number for one in called_for for number in parse_numbers(key, one)]
    accepted += [min(usual) / FAR_FACTOR, max(usual) * FAR_FACTOR] if usual else numbers
    return any(not min(accepted) <= one <= max(accepted) for one in numbers)


def promised_memory(values: Mapping[str, str]) -> float:
    """Return how many bytes a store's block cache and memtables may take. `values` overrides the defaults, by name."""

    def read(name: str) -> float:
        return max(parse_numbers(name, values.get(name, "")) or parse_numbers(name, _DEFAULTS.get(name, "0")))

    return read(CACHE) + sum(read(size) * read(count) for size, count in _MEMTABLES)
