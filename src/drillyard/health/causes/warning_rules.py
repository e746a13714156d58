"""Rules that warn about problems that the health checks can miss.

The input is a snapshot of PD's state and of the stores' metrics, locks and directories. An unusual setting, such as a
scheduling limit or a leader weight, may be intentional, so it triggers a warning only if it has a visible effect.
Missing data never triggers a warning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from drillyard.health.causes.cause import NO_DATA_LOST, Cause, join_names

SLOW_SCORE = 80
MIN_SMALL_REGIONS = 32  # minimum number of small regions for a merge-off warning
STALL_FILES = 20  # number of level-0 files that indicates a write stall
# A region is hot if its reported write volume is at least `HOT_BYTES`, and at least `HOT_RATIO` times the volume of
# all other regions combined.
HOT_BYTES, HOT_RATIO = 16 << 10, 4
LOW_FREE_FRACTION, MIN_USED_FRACTION = 0.3, 0.1  # fractions of a store's capacity
LONG_HOLD_S = 3600
OLD_TRANSACTION_S, RENEWED_FOR_S = (
    15,
    30,
)  # transaction age and TTL thresholds; every 10 s, clients extend a TTL to 20 s ahead
REDUCED_TOLERANCE = f"{NO_DATA_LOST}, but the cluster tolerates fewer failures"


@dataclass(frozen=True, slots=True)
class SurveyedStore:
    name: str
    is_up: bool = True
    labels: Mapping[str, str] = field(default_factory=dict)
    leaders: int = 0
    leader_weight: float = 1.0
    slow_score: int = 1
    used: float = 0.0  # `used` and `free` are fractions of the store's capacity
    free: float = 1.0
    is_evicted: bool = False  # the store's leaders were evicted on request, not automatically by PD
    level0_files: int = 0
    was_throttled: bool = False  # the store has throttled requests to stay within its quota


@dataclass(frozen=True, slots=True)
class SurveyedTransaction:
    age_s: float
    # Lock TTLs, measured from the transaction's start. A client extends only the primary lock's TTL.
    ttls_s: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class WarningRuleInput:
    stores: tuple[SurveyedStore, ...] = ()
    settings: Mapping[str, Any] = field(default_factory=dict)  # PD settings, keyed by dotted name
    short_regions: int = 0  # number of regions with a missing or down replica
    small_regions: int = 0
    written: tuple[tuple[int, int], ...] = ()  # (region ID, bytes written), busiest region first
    has_safe_point: bool | None = None
    holders: Mapping[str, float] = field(default_factory=dict)  # service -> age of its GC safe point in seconds
    option: str = ""
    # Transactions that hold locks and are at least `OLD_TRANSACTION_S` old.
    transactions: tuple[SurveyedTransaction, ...] = ()
    # The members that PD rejected because they started with a new store ID. Each name maps to a non-empty directory
    # that may hold the member's old data, or to "" if there is none.
    refused: Mapping[str, str] = field(default_factory=dict)
    is_tidb: bool = False

    def format_set_command(self, setting: str, value: object) -> str:
        return f"`drillyard act set setting={setting} value={value}{self.option}`"


def _check_slow_disk(survey: WarningRuleInput) -> Iterator[Cause]:
    for store in survey.stores:
        if store.is_up and store.slow_score >= SLOW_SCORE:
            fix = f"check its disk; until then, run `drillyard act evict-leaders member={store.name}{survey.option}`"
            yield Cause(
                "slow-disk", f"{store.name} has a slow score of {store.slow_score}", NO_DATA_LOST, fix, (store.name,)
            )


def _check_write_stall(survey: WarningRuleInput) -> Iterator[Cause]:
    if names := tuple(store.name for store in survey.stores if store.level0_files >= STALL_FILES):
        fix = "reduce writes, add stores, or speed up compaction (`rocksdb.rate-bytes-per-sec`, `max-background-jobs`)"
        yield Cause(
            "write-stall",
            f"compaction is behind on {join_names(names)}, so writes are stalled",
            NO_DATA_LOST,
            fix,
            names,
        )


def _check_repair_disabled(survey: WarningRuleInput) -> Iterator[Cause]:
    if survey.short_regions and survey.settings.get(setting := "schedule.replica-schedule-limit") == 0:
        text = (
            f"{survey.short_regions} {'region is' if survey.short_regions == 1 else 'regions are'} missing a "
            f"replica, and {setting} is 0"
        )
        yield Cause("repair-off", text, REDUCED_TOLERANCE, survey.format_set_command(setting, 64))


def _check_isolation_level(survey: WarningRuleInput) -> Iterator[Cause]:
    label, wanted = survey.settings.get("replication.isolation-level"), survey.settings.get("replication.max-replicas")
    places = {store.labels.get(str(label)) for store in survey.stores if store.is_up}
    if label and wanted and survey.short_regions and len(places) < wanted:
        text = f"each of the {wanted} replicas needs a different {label}, but the live stores cover only {len(places)}"
        yield Cause("no-store-fits", text, REDUCED_TOLERANCE, f"add a store with a different {label}")


def _check_location_labels(survey: WarningRuleInput) -> Iterator[Cause]:
    if survey.settings.get(setting := "replication.location-labels") == "":
        for label in sorted({label for store in survey.stores for label in store.labels}):
            counts = Counter(store.labels.get(label) for store in survey.stores)
            if None not in counts and survey.settings["replication.max-replicas"] <= len(counts) < len(survey.stores):
                text = f"some stores share a {label}, and PD may place a majority of a region's replicas on them"
                yield Cause("labels-ignored", text, REDUCED_TOLERANCE, survey.format_set_command(setting, label))
                return


def _check_evicted_leaders(survey: WarningRuleInput) -> Iterator[Cause]:
    for store in survey.stores:
        if store.is_evicted and store.is_up and store.slow_score < SLOW_SCORE:
            fix = (
                "if it is no longer needed: `drillyard act remove-scheduler "
                f"scheduler=evict-leader-scheduler{survey.option}`"
            )
            yield Cause(
                "leaders-evicted",
                f"a scheduler is evicting leaders from {store.name}",
                NO_DATA_LOST,
                fix,
                (store.name,),
            )


def _check_leader_weight(survey: WarningRuleInput) -> Iterator[Cause]:
    total, least = (
        sum(store.leaders for store in survey.stores),
        min((s.leader_weight for s in survey.stores), default=1),
    )
    for store in survey.stores:
        if store.leader_weight > least and store.leaders * len(survey.stores) > 2 * total > 2 * len(survey.stores):
            text = f"{store.name} leads {store.leaders} of {total} regions, with a weight of {store.leader_weight:g}"
            yield Cause(
                "leader-weight",
                text,
                NO_DATA_LOST,
                "if this is unintended, reset it with `pd-ctl store weight`",
                (store.name,),
            )


def _check_hot_region(survey: WarningRuleInput) -> Iterator[Cause]:
    if len(survey.written) > len(survey.stores) and any(store.was_throttled for store in survey.stores):
        (region, most), *others = survey.written
        if most >= max(HOT_BYTES, HOT_RATIO * sum(size for _, size in others)):
            fix = (
                f"`drillyard act split-region region={region}{survey.option}`, then spread the new regions' "
                "leaders across stores"
            )
            yield Cause("hot-region", f"region {region} gets nearly all writes", NO_DATA_LOST, fix)


def _check_merge_disabled(survey: WarningRuleInput) -> Iterator[Cause]:
    usual = {"schedule.max-merge-region-size": 20, "schedule.merge-schedule-limit": 8}
    off = [setting for setting in usual if survey.settings.get(setting) == 0]
    if off and survey.small_regions >= MIN_SMALL_REGIONS:
        text = f"{survey.small_regions} regions are nearly empty, and {off[0]} is 0"
        yield Cause("merge-off", text, NO_DATA_LOST, survey.format_set_command(off[0], usual[off[0]]))


def _check_gc(survey: WarningRuleInput) -> Iterator[Cause]:
    if not any(store.free < LOW_FREE_FRACTION and store.used > MIN_USED_FRACTION for store in survey.stores):
        return
    oldest = max(survey.holders, key=survey.holders.__getitem__, default="")
    if oldest and survey.holders[oldest] > LONG_HOLD_S:
        text = f"disk space is low, and {oldest} has blocked GC for {survey.holders[oldest] / 3600:.0f} h"
        fix = (
            "if the safe point's `expired_at` no longer advances, the service is gone, so run `pd-ctl "
            "service-gc-safepoint delete`; otherwise contact the service's owner"
        )
        yield Cause("safe-point-held", text, NO_DATA_LOST, fix)
    elif survey.has_safe_point is False:
        fix = f"if clients use transactions: `drillyard act run-gc --yes{survey.option}`, then `compact` each store"
        if survey.is_tidb:
            fix = "TiDB runs GC on this cluster; check that TiDB is running and that `tidb_gc_enable` is ON"
        yield Cause("gc-off", "disk space is low, and the GC safe point has never advanced", NO_DATA_LOST, fix)


def _check_old_locks(survey: WarningRuleInput) -> Iterator[Cause]:
    """Warn about long-running and abandoned transactions. Expired locks are ignored because they block no client."""
    blocking = [transaction for transaction in survey.transactions if max(transaction.ttls_s) > transaction.age_s]
    renewed = [one for one in blocking if len(set(one.ttls_s)) > 1]
    left = [one for one in blocking if len(one.ttls_s) > 1 or one.ttls_s[0] > one.age_s + RENEWED_FOR_S]
    if renewed:
        text = f"a transaction has held locks for {max(one.age_s for one in renewed):.0f} s and has extended its TTL"
        yield Cause(
            "long-transaction",
            text,
            NO_DATA_LOST,
            f"wait for it to commit; `drillyard act locks{survey.option}` shows its locks",
        )
    if ages := [one.age_s for one in left if one not in renewed]:
        text = f"a transaction has held locks for {max(ages):.0f} s without extending its TTL"
        fix = f"if its client is gone: `drillyard act end-transactions primary=KEY --yes{survey.option}`"
        yield Cause("locks-left", text, NO_DATA_LOST, f"{fix}; `drillyard act locks{survey.option}` shows the key")


def _check_missing_data(survey: WarningRuleInput) -> Iterator[Cause]:
    for name, other in survey.refused.items():
        if other:
            fix = f"`drillyard act set-data-dir member={name} path={other}{survey.option}`, then start it"
            yield Cause(
                "wrong-data-dir",
                f"{name} started as a new store, but its old data may be in {other}",
                NO_DATA_LOST,
                fix,
                (name,),
            )
        else:
            text = f"{name} started as a new store, and none of its directories contains its old data"
            yield Cause("data-lost", text, REDUCED_TOLERANCE, f"`drillyard replace {name}{survey.option}`", (name,))


_RULES: tuple[Callable[[WarningRuleInput], Iterator[Cause]], ...] = (
    *(_check_slow_disk, _check_write_stall, _check_repair_disabled, _check_isolation_level, _check_location_labels),
    *(
        _check_evicted_leaders,
        _check_leader_weight,
        _check_hot_region,
        _check_merge_disabled,
        _check_gc,
        _check_old_locks,
        _check_missing_data,
    ),
)
NAMES = (
    *("slow-disk", "write-stall", "repair-off", "no-store-fits", "labels-ignored", "leaders-evicted"),
    *("leader-weight", "hot-region", "merge-off", "safe-point-held", "gc-off"),
    *("long-transaction", "locks-left", "wrong-data-dir", "data-lost"),
)


def find_warnings(survey: WarningRuleInput) -> tuple[Cause, ...]:
    return tuple(cause for rule in _RULES for cause in rule(survey))
