"""Rules for stores that cannot keep up with their requests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from drillyard.health.findings import metrics
from drillyard.health.findings.rule import (
    UNRESPONSIVE,
    Match,
    format_duration,
    list_briefly,
    names_of,
    rule,
)
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.health.findings.thread_pools import READ_POOL, THREAD_POOLS, measure_pool_usage
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_bytes

STALL_SETTING, DEFAULT_STALL_FILES = "storage.flow-control.l0-files-threshold", 20
HOT_RATIO, MIN_HOT_BYTES = 4, 16 << 10
MAX_QUEUE, MIN_STALL_US = 1000, 500_000
SLOW_REQUEST_S, MIN_REQUESTS = 0.25, 3
NEAR_LIMIT = 0.9
COMPACTION_RATE, DEFAULT_COMPACTION_RATE = "rocksdb.rate-bytes-per-sec", 10 << 30
REQUEST_KINDS = {"writes": metrics.STORAGE_LATENCY, "reads by key": metrics.COMMAND_LATENCY}


def _describe_overload(store: SurveyedMember) -> str:
    window = store.metrics
    signs = {
        **{
            f"has a saturated {pool.name} ({usage:.0%} busy)": True
            for pool in THREAD_POOLS
            if (usage := measure_pool_usage(store, pool)) > NEAR_LIMIT
        },
        f"keeps requests waiting for its {READ_POOL}": _is_slow(store, metrics.POOL_WAIT),
        "delays requests to stay within its quota": window.increase(metrics.QUOTA_DELAY),
        "rejects requests as too busy": window.increase(metrics.TOO_BUSY),
        "drops messages because a queue is full": window.increase(metrics.CHANNEL_FULL),
        f"has over {MAX_QUEUE} commands pending": window.highest(metrics.PENDING_COMMANDS) > MAX_QUEUE,
        f"has over {MAX_QUEUE} background tasks pending": window.highest(metrics.PENDING_TASKS) > MAX_QUEUE,
        "is slow to apply its Raft log": _is_slow(store, metrics.APPLY_LOG),
        "keeps coprocessor requests waiting": _is_slow(store, metrics.COPROCESSOR_WAIT),
    }
    return next((f"{store.name} {text}" for text, is_seen in signs.items() if is_seen), "")


def _is_slow(store: SurveyedMember, histogram: str) -> bool:
    return store.metrics.count(histogram) >= MIN_REQUESTS and store.metrics.mean_s(histogram) > SLOW_REQUEST_S


def has_slow_requests(store: SurveyedMember) -> bool:
    histograms = (*REQUEST_KINDS.values(), metrics.COPROCESSOR_WAIT, metrics.POOL_WAIT)
    return any(_is_slow(store, histogram) for histogram in histograms)


def is_under_pressure(store: SurveyedMember) -> bool:
    return bool(_describe_overload(store)) or has_slow_requests(store)


def _is_stalled(store: SurveyedMember, share_of_limit: float) -> bool:
    limit = store.settings.get(STALL_SETTING) or DEFAULT_STALL_FILES
    return (
        store.metrics.highest(metrics.LEVEL_FILES) >= share_of_limit * limit
        or store.metrics.increase(metrics.ENGINE_STALL) > MIN_STALL_US
        or any(map(store.metrics.highest, (metrics.THROTTLED_FLOW, metrics.DISCARD_RATIO)))
    )


def _is_compaction_throttled(store: SurveyedMember) -> bool:
    with suppress(BadInput):
        return 0 < parse_bytes(store.settings.get(COMPACTION_RATE, 0)) < DEFAULT_COMPACTION_RATE
    return False


@rule(
    "write-stall",
    f"flow control or RocksDB throttles a store, or its level-0 files reach {NEAR_LIMIT:.0%} of {STALL_SETTING}",
    explains=(*UNRESPONSIVE, "hot-region", "hot-key"),
)
def write_stall(survey: Survey) -> Iterator[Match]:
    """Flow control holds the number of files near its limit, so a reading just below the limit counts too."""
    if stalled := [store for store in survey.stores if _is_stalled(store, NEAR_LIMIT)]:
        files = max(store.metrics.highest(metrics.LEVEL_FILES) for store in stalled)
        lowered = f"`{COMPACTION_RATE}`, which was lowered, or " if any(map(_is_compaction_throttled, stalled)) else ""
        yield Match(
            names_of(stalled),
            f"compaction is behind on {list_briefly(names_of(stalled))}, with {files:.0f} files at level 0",
            stalled[0].metrics_command("-E 'files_at_level|throttle_flow|discard_ratio|stall_micro'"),
            f"if the disks have bandwidth to spare, raise {lowered}`rocksdb.max-background-jobs`; otherwise add stores",
            is_critical=bool(survey.failed_check)
            or any(_is_stalled(one, 1) or is_under_pressure(one) for one in stalled),
        )


@rule(
    "hot-region",
    f"a region on an overloaded or slow store has {HOT_RATIO} times the traffic of the next busiest regions together",
    explains=("store-overloaded", "slow-requests"),
)
def hot_region(survey: Survey) -> Iterator[Match]:
    busy = {one.store.store_id: one.name for one in survey.stores if is_under_pressure(one)}
    for kind, regions in survey.traffic.items():
        if len(regions) < 2 or (hot := regions[0]).leader_store_id not in busy:
            continue
        if hot.size >= max(MIN_HOT_BYTES, HOT_RATIO * sum(other.size for other in regions[1:])):
            store, share = busy[hot.leader_store_id], hot.size / sum(region.size for region in regions)
            yield Match(
                (store,),
                f"region {hot.region_id} on {store} gets {share:.0%} of the busiest regions' {kind}s",
                survey.pd_ctl(f"region top{kind}"),
                f"{survey.act('split-region', region=hot.region_id)}, then spread the halves over different stores; "
                "a split does not help if the keys are sequential or one key is hot, so then ask the application's "
                "owner to spread the keys",
            )
            return


@rule(
    "store-overloaded",
    f"a store delays, rejects or drops requests, has over {MAX_QUEUE} queued, or has a saturated thread pool",
    ("slow-requests",),
)
def store_overloaded(survey: Survey) -> Iterator[Match]:
    if busy := [store for store in survey.stores if _describe_overload(store)]:
        kind = "read" if READ_POOL in _describe_overload(busy[0]) else "write"
        yield Match(
            names_of(busy),
            list_briefly(map(_describe_overload, busy)),
            busy[0].metrics_command(
                "-E 'throttle_time|too_busy|channel_full|contex_total|pending_task|apply_log|_wait|thread_cpu'"
            ),
            f"find the source of the load (`{survey.pd_ctl(f'hot {kind}')}`), and check the host's CPU usage",
            is_critical=any(map(has_slow_requests, busy)),
        )


@rule("slow-requests", f"a store's writes or reads by key take over {format_duration(SLOW_REQUEST_S)} on average")
def slow_requests(survey: Survey) -> Iterator[Match]:
    for kind, histogram in REQUEST_KINDS.items():
        if slow := [store for store in survey.stores if _is_slow(store, histogram)]:
            worst_s = max(store.metrics.mean_s(histogram) for store in slow)
            yield Match(
                (),  # a leader waits for its followers, so the fault may be on any store
                f"{kind} take up to {format_duration(worst_s)} on {list_briefly(names_of(slow))}",
                slow[0].metrics_command(histogram),
                "check the CPU, disks and network of these stores and of their followers",
            )
            return


@rule("critical-error", "a store has counted a critical error since it started", data="unknown")
def critical_error(survey: Survey) -> Iterator[Match]:
    if stores := [store for store in survey.stores if store.metrics.highest(metrics.CRITICAL_ERRORS)]:
        yield Match(
            names_of(stores),
            f"{list_briefly(names_of(stores))} counted a critical error",
            stores[0].metrics_command(metrics.CRITICAL_ERRORS),
            "look up the error's type in the metric, and search the store's log for it",
            is_critical=any(store.metrics.increase(metrics.CRITICAL_ERRORS) for store in stores),
        )


RULES = (write_stall, hot_region, store_overloaded, slow_requests, critical_error)
