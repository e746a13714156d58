"""Rules for slow and hung disks."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.health.checks import HealthCheck
from drillyard.health.findings import metrics
from drillyard.health.findings.overload import has_slow_requests
from drillyard.health.findings.rule import (
    UNRESPONSIVE,
    Match,
    format_duration,
    list_briefly,
    names_of,
    rule,
    suggest_moving_leaders,
)
from drillyard.health.findings.space import ETCD_FULL, etcd_usage
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.model.observation import SILENT_STATES

SLOW_SCORE = 80  # PD's own threshold for a slow store
PD_WARNING_S, PD_SLOW_S = 0.2, 1.0  # etcd logs a slow fsync at the second, and PD's own alert fires
PD_HUNG_S = 8.0  # the PD leader saves its timestamp limit every 3 s
MIN_SYNCS = 2  # a single slow fsync can happen on any disk
CHECK_DISK = "check the disk and what else is using it (`iostat -x 1`)"


def _has_slow_appends(store: SurveyedMember) -> bool:
    window = store.metrics
    return window.mean_s(metrics.APPEND_LOG) > metrics.SLOW_S and window.count(metrics.APPEND_LOG) >= MIN_SYNCS


def _describe_slow_store(store: SurveyedMember) -> str:
    if _has_slow_appends(store):
        mean_s = store.metrics.mean_s(metrics.APPEND_LOG)
        return f"{store.name} takes {format_duration(mean_s)} to append to its Raft log"
    is_slow = store.is_up and store.store.slow_score >= SLOW_SCORE
    return f"{store.name} has a slow score of {store.store.slow_score}" if is_slow else ""


@rule(
    "slow-disk",
    f"a store's Raft log appends take over {format_duration(metrics.SLOW_S)} on average, or its slow "
    f"score is at least {SLOW_SCORE}",
    explains=(*UNRESPONSIVE, "leaders-evicted"),
)
def slow_store_disk(survey: Survey) -> Iterator[Match]:
    """A slow score takes minutes to fall, so alone it may show only that the disk was slow."""
    if slow := [store for store in survey.stores if _describe_slow_store(store)]:
        is_slow_now = bool(survey.check_causes) or any(_has_slow_appends(one) or has_slow_requests(one) for one in slow)
        yield Match(
            names_of(slow),
            list_briefly(map(_describe_slow_store, slow)),
            slow[0].metrics_command("-E 'append_log_duration|slow_score'"),
            CHECK_DISK + suggest_moving_leaders(survey, slow),
            is_critical=is_slow_now and (len(slow) > 1 or slow[0].store.leaders > 0),
        )


@rule("slow-disk", "a store that can reach PD sends no heartbeats and completes no Raft log append", UNRESPONSIVE)
def hung_store_disk(survey: Survey) -> Iterator[Match]:
    leader = survey.pd_leader
    for store in survey.stores:
        reaches_pd = leader is not None and store.round_trips_s.get(leader.name) is not None
        is_stuck = store.metrics.seconds and not store.metrics.count(metrics.APPEND_LOG)
        is_slow = store.metrics.highest(metrics.SLOW_SCORE) >= SLOW_SCORE  # rules out an idle store
        if store.store.state in SILENT_STATES and reaches_pd and is_stuck and is_slow:
            yield Match(
                (store.name,),
                f"{store.name} responds and can reach PD, but has stopped writing and is {store.store.state}",
                store.metrics_command(metrics.APPEND_LOG),
                "look for I/O errors on its host (`dmesg`), and ask the host's owner whether the volume will recover",
            )


def needs_another_fsync(pd: SurveyedMember) -> bool:
    """True if the fsyncs that were seen so far do not tell whether the member's disk is slow."""
    count, mean_s = pd.metrics.count(metrics.WAL_FSYNC), pd.metrics.mean_s(metrics.WAL_FSYNC)
    return not count or (count < MIN_SYNCS and PD_WARNING_S < mean_s <= PD_SLOW_S)


@rule(
    "slow-disk",
    f"a PD member's fsync takes over {format_duration(PD_WARNING_S)} on average (critical above {PD_SLOW_S:g} s), or a "
    f"failing leader completes none in {PD_HUNG_S:g} s",
    explains=(*UNRESPONSIVE, "clock-jump"),
)
def slow_pd_disk(survey: Survey) -> Iterator[Match]:
    means_s = {pd.name: pd.metrics.mean_s(metrics.WAL_FSYNC) for pd in survey.pds if not needs_another_fsync(pd)}
    slow = [pd for pd in survey.pds if means_s.get(pd.name, 0) > PD_WARNING_S]
    for pd in slow:
        yield Match(
            (pd.name,),
            f"{pd.name} takes {format_duration(means_s[pd.name])} for each fsync",
            pd.metrics_command(metrics.WAL_FSYNC),
            CHECK_DISK + suggest_moving_leaders(survey, slow),
            is_critical=means_s[pd.name] > PD_SLOW_S and (pd is survey.pd_leader or len(slow) > 1),
        )
    leader = survey.pd_leader
    if leader is None or etcd_usage(leader) > ETCD_FULL:  # a full etcd rejects writes, so it has nothing to sync
        return
    is_failing = survey.failed_check in (HealthCheck.PD_QUORUM, HealthCheck.TIMESTAMPS)
    if is_failing and leader.metrics.seconds >= PD_HUNG_S and not leader.metrics.count(metrics.WAL_FSYNC):
        yield Match(
            (leader.name,),
            f"the PD leader {leader.name} completed no fsync in {leader.metrics.seconds:.0f} s",
            leader.metrics_command(metrics.WAL_FSYNC),
            "look for I/O errors on its host (`dmesg`); a leader with a hung disk cannot hand over, so if all other "
            "PD members are healthy, kill its process to force an election",
        )


RULES = (slow_store_disk, hung_store_disk, slow_pd_disk)
