"""The metrics that the rules read, and their change between two scrapes."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from drillyard.health.metric_scrapes import parse_samples

APPEND_LOG = "tikv_raftstore_append_log_duration_seconds"
APPLY_LOG = "tikv_raftstore_apply_log_duration_seconds"
STORAGE_LATENCY = "tikv_storage_engine_async_request_duration_seconds"
STORAGE_RESULTS = "tikv_storage_engine_async_request_total"
COMMAND_STAGES = "tikv_scheduler_stage_total"
COMMAND_LATENCY = "tikv_scheduler_command_duration_seconds"
LATCH_WAIT = "tikv_scheduler_latch_wait_duration_seconds"
COPROCESSOR_WAIT = "tikv_coprocessor_request_wait_seconds"
POOL_WAIT = "tikv_yatp_pool_schedule_wait_duration"
LOCK_QUEUE = "tikv_lock_wait_queue_entries_gauge_vec"
THREAD_CPU = "tikv_thread_cpu_seconds_total"
ENGINE_STALL = "tikv_engine_stall_micro_seconds"
ESTIMATED_KEYS = "tikv_engine_estimate_num_keys"
PENDING_COMMANDS = "tikv_scheduler_contex_total"
TOO_BUSY = "tikv_scheduler_too_busy_total"
QUOTA_DELAY = "tikv_txn_command_throttle_time_total"
THROTTLED_FLOW = "tikv_scheduler_throttle_flow"
DISCARD_RATIO = "tikv_scheduler_discard_ratio"
LEVEL_FILES = "tikv_engine_num_files_at_level"
SLOW_SCORE = "tikv_raftstore_slow_score"
CHANNEL_FULL = "tikv_channel_full_total"
CRITICAL_ERRORS = "tikv_critical_error_total"
PENDING_TASKS = "tikv_worker_pending_task_total"
RESOLVED_TS_GAP = "tikv_resolved_ts_min_leader_resolved_ts_gap_millis"
RESOLVED_TS_REGION = "tikv_resolved_ts_min_leader_resolved_ts_region"
MEMORY, MEMORY_QUOTA = "process_resident_memory_bytes", "tikv_server_memory_quota_bytes"
PD_MEMORY_QUOTA, REGION_STATUS = "pd_service_memory_quota_bytes", "pd_regions_status"
OPEN_FILES, MAX_OPEN_FILES = "process_open_fds", "process_max_fds"
WAL_FSYNC = "etcd_disk_wal_fsync_duration_seconds"
ETCD_SIZE, ETCD_QUOTA = "etcd_mvcc_db_total_size_in_bytes", "etcd_server_quota_backend_bytes"
IS_ETCD_LEADER = "etcd_server_is_leader"
START_TIME = "process_start_time_seconds"

WRITE, PREWRITE, CONFLICTED = 'type="write"', 'type="prewrite"', 'stage="prepare_write_err"'
TOO_LARGE = 'status="err_raft_entry_too_large"'
SLOW_S = 0.1  # a healthy disk syncs in a few milliseconds

_SERIES_BY_FAMILY = {  # family -> a label that its relevant series have
    **dict.fromkeys((APPEND_LOG, APPLY_LOG, PENDING_COMMANDS, TOO_BUSY, QUOTA_DELAY, THROTTLED_FLOW), ""),
    **dict.fromkeys((CHANNEL_FULL, CRITICAL_ERRORS, PENDING_TASKS, RESOLVED_TS_GAP, RESOLVED_TS_REGION), ""),
    **dict.fromkeys((SLOW_SCORE, MEMORY, MEMORY_QUOTA, PD_MEMORY_QUOTA, OPEN_FILES, MAX_OPEN_FILES), ""),
    **dict.fromkeys((WAL_FSYNC, ETCD_SIZE, ETCD_QUOTA, IS_ETCD_LEADER), ""),
    **dict.fromkeys((DISCARD_RATIO, ENGINE_STALL, THREAD_CPU), ""),
    COMMAND_LATENCY: "get",  # reads by key; a scan can be slow simply because it is long
    LATCH_WAIT: PREWRITE,
    COPROCESSOR_WAIT: 'type="all"',
    POOL_WAIT: 'name="unified-read',  # background pools may wait without harm
    REGION_STATUS: "oversized",
    LOCK_QUEUE: "",
    START_TIME: "",
    ESTIMATED_KEYS: 'cf="write"',  # only transactions use this column family
    STORAGE_LATENCY: WRITE,
    STORAGE_RESULTS: TOO_LARGE,
    COMMAND_STAGES: PREWRITE,
    LEVEL_FILES: 'level="0"',
}
_ERROR_COUNTERS = {
    TOO_BUSY: "",
    QUOTA_DELAY: "",
    CHANNEL_FULL: "",
    ENGINE_STALL: "",
    STORAGE_RESULTS: TOO_LARGE,
    COMMAND_STAGES: CONFLICTED,
}
_HISTOGRAMS = (APPEND_LOG, APPLY_LOG, STORAGE_LATENCY, COMMAND_LATENCY, LATCH_WAIT, COPROCESSOR_WAIT, POOL_WAIT)
_FAMILY_HEADER = re.compile(rb"(?:# HELP .*\n)?# TYPE (\w+)")
_UPPER_BOUND = re.compile(r'\ble="([\d.]+)"')

Samples = Mapping[str, Mapping[str, float]]  # metric name -> labels -> value


def select_relevant_lines(page: bytes) -> str:
    """Cut a metrics page down to the series that the rules read. A real store's page has about 10,000 lines."""
    lines: list[bytes] = []
    for name, family in _find_relevant_families(page):
        label = _SERIES_BY_FAMILY[name].encode()
        series = b"".join(_find_lines(family, label)) if label else family
        lines += _summarise_histogram(series) if name in _HISTOGRAMS else [series]
    return b"".join(lines).decode(errors="replace")


def _find_relevant_families(page: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield each family's name and text. Searching for a single byte is many times faster than for a longer string."""
    name, start, at = "", 0, -1
    while (at := page.find(b"#", at + 1)) >= 0:
        if header := _FAMILY_HEADER.match(page, at):
            if name in _SERIES_BY_FAMILY:
                yield name, page[start:at]
            name, start, at = header[1].decode(), at, header.end()
    if name in _SERIES_BY_FAMILY:
        yield name, page[start:]


def _summarise_histogram(family: bytes) -> list[bytes]:
    """Keep each series' sum and count, and its widest bucket within `SLOW_S`."""
    first_series = family[: family.find(b"_count")].decode(errors="replace")
    bound = max((one for one in _UPPER_BOUND.findall(first_series) if float(one) <= SLOW_S), key=float, default="")
    return [line for part in (f'le="{bound}"'.encode(), b"_sum", b"_count") for line in _find_lines(family, part)]


def _find_lines(text: bytes, wanted: bytes) -> Iterator[bytes]:
    end = 0
    while (at := text.find(wanted, end)) >= 0:
        end = text.find(b"\n", at) + 1 or len(text)
        yield text[text.rfind(b"\n", 0, at) + 1 : end]


def parse_metrics(text: str) -> Samples:
    samples: dict[str, dict[str, float]] = defaultdict(dict)
    for series, value in parse_samples(text, ""):
        name, _, labels = series.partition("{")
        family = name if name in _SERIES_BY_FAMILY else name.rpartition("_")[0]
        if family in _SERIES_BY_FAMILY and _SERIES_BY_FAMILY[family] in labels:
            samples[name][labels] = value
    return dict(samples)


def has_ever_struggled(samples: Samples) -> bool:
    """True if the store has been slow or has rejected requests since it started.

    Only then can a second scrape reveal a problem, so a cluster with a clean record is surveyed without waiting.
    """
    return any(any(_values(samples, name, label)) for name, label in _ERROR_COUNTERS.items()) or any(
        has_slow_samples(samples, histogram, SLOW_S) for histogram in _HISTOGRAMS
    )


def has_slow_samples(samples: Samples, histogram: str, limit_s: float) -> bool:
    fast: dict[str, float] = defaultdict(float)  # upper bound -> samples of all series
    for labels, count in samples.get(f"{histogram}_bucket", {}).items():
        if (bound := _UPPER_BOUND.search(labels)) and float(bound[1]) <= limit_s:
            fast[bound[1]] += count
    return sum(_values(samples, f"{histogram}_count")) > max(fast.values(), default=0)


def _values(samples: Samples, name: str, label: str = "") -> list[float]:
    return [value for labels, value in samples.get(name, {}).items() if label in labels]


@dataclass(frozen=True, slots=True)
class MetricWindow:
    """Two scrapes of one member, `seconds` apart. A missing metric reads as 0."""

    before: Samples
    after: Samples
    seconds: float = 0.0

    def highest(self, name: str, label: str = "") -> float:
        return max(_values(self.after, name, label), default=0.0)

    def increase(self, name: str, label: str = "") -> float:
        return max(0.0, sum(_values(self.after, name, label)) - sum(_values(self.before, name, label)))

    def rates(self, name: str, pattern: str) -> list[float]:
        """Return the increase per second of each series whose labels match the pattern."""
        series = filter(re.compile(pattern).search, self.after.get(name, ())) if self.seconds else ()
        return [(self.after[name][one] - self.before.get(name, {}).get(one, 0)) / self.seconds for one in series]

    def count(self, histogram: str) -> float:
        return self.increase(f"{histogram}_count")

    def mean_s(self, histogram: str) -> float:
        return self.increase(f"{histogram}_sum") / count if (count := self.count(histogram)) else 0.0


NO_METRICS = MetricWindow({}, {})
