"""Rules for disk space, garbage collection and PD's storage quota."""

from __future__ import annotations

import math
import shlex
from collections.abc import Iterator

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

# Fractions of a store's capacity. If the store itself uses little, GC cannot be what fills the disk.
LOW_FREE, MIN_USED = 0.4, 0.1
HOUR_S, DAY_S = 3600, 86_400
GC_LAG_S = 1800  # GC runs every ten minutes, and each run takes a while
MAX_SAFE_POINT_LEAD_S = 60
ETCD_WARNING, ETCD_FULL = 0.8, 0.95  # fractions of etcd's quota


def etcd_usage(pd: SurveyedMember) -> float:
    return pd.metrics.highest(metrics.ETCD_SIZE) / (pd.metrics.highest(metrics.ETCD_QUOTA) or math.inf)


def _is_filling_up(survey: Survey) -> bool:
    return any(one.store.free < LOW_FREE and one.store.used > MIN_USED for one in survey.stores)


def _has_only_raw_data(survey: Survey) -> bool:
    """True if the stores report that they hold no commit records, so that GC has nothing to collect."""
    windows = [one.metrics for one in survey.stores if metrics.ESTIMATED_KEYS in one.metrics.after]
    return bool(windows) and not any(window.highest(metrics.ESTIMATED_KEYS) for window in windows)


@rule("pd-quota-full", f"PD's etcd uses over {ETCD_WARNING:.0%} of its quota", UNRESPONSIVE)
def etcd_quota(survey: Survey) -> Iterator[Match]:
    for pd in sorted(survey.pds, key=etcd_usage)[-1:]:
        if (share := etcd_usage(pd)) > ETCD_WARNING:
            yield Match(
                (),
                f"PD's etcd uses {share:.0%} of its quota",
                f"etcdctl --endpoints {shlex.quote(pd.url)}{pd.tls_options()} endpoint status",
                f"find the client that is filling etcd ({survey.act('etcd-status', member=pd.name)}) and ask its owner "
                "to stop it; then compact etcd, defragment one PD member at a time, and disarm the alarm",
                is_critical=share > ETCD_FULL,
            )


@rule(
    "safe-point-held",
    f"GC has stopped at a service's safe point that is over two days old, or over an hour while a store has under "
    f"{LOW_FREE:.0%} free",
    explains=("gc-off",),
)
def safe_point_held(survey: Survey) -> Iterator[Match]:
    limit_s, gc_age_s = HOUR_S if _is_filling_up(survey) else 2 * DAY_S, survey.gc_age_s or 0
    for service, age_s in survey.safe_point_ages_s.items():
        is_in_the_way = age_s + GC_LAG_S >= gc_age_s or (math.isinf(gc_age_s) and age_s > 2 * DAY_S)
        if age_s > limit_s and is_in_the_way:
            yield Match(
                (service,),
                f"{service} keeps GC {age_s / HOUR_S:.0f} h behind",
                survey.pd_ctl("service-gc-safepoint"),
                "ask the service's owner to resume or remove it; a paused backup or changefeed needs its safe point "
                "even though it does not renew it",
                is_critical=False,
            )


@rule(
    "gc-off",
    f"under TiDB, the GC safe point is over two days old; otherwise, over a day while a store has under {LOW_FREE:.0%} "
    "free",
)
def gc_off(survey: Survey) -> Iterator[Match]:
    age_s = 0 if _has_only_raw_data(survey) else survey.gc_age_s or 0
    limit_s = 2 * DAY_S if survey.is_tidb else DAY_S  # TiDB's GC life time is often a day
    if age_s <= limit_s or not (_is_filling_up(survey) or (survey.is_tidb and age_s < math.inf)):
        return
    if survey.is_tidb:
        fix = "TiDB runs GC here: check that it is running, and its variables `tidb_gc_enable` and `tidb_gc_life_time`"
    else:
        fix = (
            "ask the applications' owners whether they use transactions, and how far back they read; only then run "
            "the action run-gc with that time as keep_s, and compact one store at a time"
        )
    state = "has never advanced" if math.isinf(age_s) else f"is {format_duration(age_s)} old"
    measured = f"the GC safe point {state}, so old versions may take up disk space"
    yield Match((), measured, survey.pd_ctl("service-gc-safepoint"), fix, is_critical=False)


@rule(
    "safe-point-ahead",
    f"the GC safe point is over {MAX_SAFE_POINT_LEAD_S} s ahead of PD's timestamps",
    data="stores may drop versions that running transactions, backups and changefeeds still need",
)
def safe_point_ahead(survey: Survey) -> Iterator[Match]:
    if survey.gc_age_s is not None and (lead_s := -survey.gc_age_s - survey.timestamps_ahead_s) > MAX_SAFE_POINT_LEAD_S:
        yield Match(
            (),
            f"the GC safe point is {format_duration(lead_s)} in the future",
            survey.pd_ctl("service-gc-safepoint"),
            "find the client that set it, and check its clock; PD never moves the safe point back, so wait until that "
            "time has passed, or recreate a test cluster",
            is_critical=False,
        )


@rule("low-space", "a store has under 20% free, and either has little room for its own data or replicas are missing")
def low_space(survey: Survey) -> Iterator[Match]:
    avoided_by_pd = [one for one in survey.stores if one.is_up and one.store.is_low_on_space]
    if low := [one for one in avoided_by_pd if survey.short_regions or not one.store.has_room_to_grow]:
        is_own_data = any(one.store.used > (1 - one.store.free) / 2 for one in low)
        yield Match(
            names_of(low),
            list_briefly(
                f"{one.name} has {one.store.free:.0%} free and uses {one.store.used:.0%} itself" for one in low
            ),
            survey.pd_ctl("store"),
            f"{'find' if is_own_data else 'look for old logs and other files outside the data directory, and for'} "
            f"the application that writes the most (`{survey.pd_ctl('hot write')}`); then add disk space or a store",
            is_critical=survey.short_regions > 0,
        )


@rule("low-space", "a TiFlash store has under 20% free")
def tiflash_low_space(survey: Survey) -> Iterator[Match]:
    if low := {name: one for name, one in survey.tiflash.items() if one.state == "Up" and one.is_low_on_space}:
        yield Match(
            tuple(low),
            list_briefly(f"{name} has {one.free:.0%} free, so it gets no new replicas" for name, one in low.items()),
            survey.pd_ctl("store"),
            "add disk space or a TiFlash store, or ask the tables' owners which TiFlash replicas they can drop",
            is_critical=False,
        )


RULES = (etcd_quota, safe_point_held, gc_off, safe_point_ahead, low_space, tiflash_low_space)
