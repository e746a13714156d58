"""Rules for problems that applications cause: rejected writes, conflicts and old locks."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from drillyard.health.findings import metrics
from drillyard.health.findings.overload import has_slow_requests
from drillyard.health.findings.rule import (
    Match,
    format_duration,
    list_briefly,
    names_of,
    rule,
)
from drillyard.health.findings.survey import Survey, SurveyedMember, SurveyedTransaction

OLD_TRANSACTION_S = 15
TIDB_OLD_TRANSACTION_S = 600  # large transactions are routine there, and readers skip their locks
RENEWED_FOR_S = 30  # every 10 s, a live client extends its TTL to 20 s ahead
MIN_CONFLICTS, CONFLICT_SHARE = 5, 0.2
MAX_LOCK_WAITERS, WAITERS_PER_HOT_KEY, SLOW_LATCH_S = 100, 10, 1.0
MAX_RESOLVED_TS_GAP_S = 600


def _jobs_failing_with(survey: Survey, text: str) -> tuple[str, ...]:
    return tuple(job.name for job in survey.jobs if job.failed > job.succeeded and text in job.latest_error.lower())


def _scan_locks_command(survey: Survey, transaction: SurveyedTransaction) -> str:
    """The limit counts all keys, locked or not, so the scan must start at a lock, on a store that has it."""
    store = max(
        survey.stores,
        key=lambda one: (one.store.store_id == transaction.store_id, one.is_active),
        default=SurveyedMember(""),
    )
    escaped = "".join(f"\\{byte:03o}" for byte in transaction.key)
    return store.tikv_ctl(f"scan --from 'z{escaped}' --limit 100 --show-cf lock")


@rule("entry-too-large", "a write exceeds raftstore.raft-entry-max-size", ("hot-key",))
def entry_too_large(survey: Survey) -> Iterator[Match]:
    stores = [one for one in survey.stores if one.metrics.increase(metrics.STORAGE_RESULTS, metrics.TOO_LARGE)]
    if (jobs := _jobs_failing_with(survey, "too large")) or stores:
        where = f"from {list_briefly(jobs)}" if jobs else f"to {list_briefly(names_of(stores))}"
        yield Match(
            jobs,
            f"writes {where} are rejected as too large",
            (stores or survey.members)[-1].metrics_command("err_raft_entry_too_large"),
            "ask the application's owner to write smaller values or batches",
        )


def _has_many_conflicts(store: SurveyedMember) -> bool:
    failed, total = (store.metrics.increase(metrics.COMMAND_STAGES, one) for one in (metrics.CONFLICTED, 'stage="new"'))
    return failed >= max(MIN_CONFLICTS, CONFLICT_SHARE * total)


@rule(
    "hot-key",
    f"{CONFLICT_SHARE:.0%} of a store's prewrites fail, or most of a job's writes conflict",
)
def hot_key(survey: Survey) -> Iterator[Match]:
    """TiKV counts a conflict like any other failed prewrite, such as the insert of a duplicate key."""
    stores = [store for store in survey.stores if _has_many_conflicts(store)]
    evidence = (stores or survey.members or [SurveyedMember("")])[-1].metrics_command(metrics.COMMAND_STAGES)
    fix = "ask the application's owner to spread the writes over more keys, or to use pessimistic transactions"
    if jobs := _jobs_failing_with(survey, "conflict"):
        yield Match(jobs, f"the transactions of {list_briefly(jobs)} keep conflicting", evidence, fix)
    elif stores:
        measured = f"many prewrites fail on {list_briefly(names_of(stores))}, from conflicts or duplicate keys"
        fix = f"check the application's errors; if they are write conflicts, {fix}"
        yield Match((), measured, evidence, fix, is_critical=any(map(_has_queued_writes, stores)))


def _has_queued_writes(store: SurveyedMember) -> bool:
    """On a slow store, writes wait for each other without any key being hot."""
    waiters, keys = (store.metrics.highest(metrics.LOCK_QUEUE, kind) for kind in ("waiters", "keys"))
    is_queued = waiters > max(MAX_LOCK_WAITERS, WAITERS_PER_HOT_KEY * keys)
    return (is_queued or store.metrics.mean_s(metrics.LATCH_WAIT) > SLOW_LATCH_S) and not has_slow_requests(store)


@rule(
    "hot-key",
    f"over {MAX_LOCK_WAITERS} requests wait for a few locks, or prewrites wait {SLOW_LATCH_S:g} s for latches",
)
def queued_writes(survey: Survey) -> Iterator[Match]:
    if stores := [store for store in survey.stores if _has_queued_writes(store) and not _has_many_conflicts(store)]:
        yield Match(
            (),
            f"transactions queue for the same keys on {list_briefly(names_of(stores))}",
            stores[0].metrics_command("-E 'lock_wait_queue_entries|latch_wait'"),
            "ask the application's owner to spread the writes over more keys, or to shorten its transactions",
        )


def describe_transaction(age_s: float, lock_ttls_s: Collection[float]) -> SurveyedTransaction:
    """A client extends only its primary lock's TTL. A lone lock counts as renewed if it is old but expires soon."""
    ttl_s = max(lock_ttls_s)
    is_renewed = ttl_s > min(lock_ttls_s) if len(lock_ttls_s) > 1 else ttl_s - age_s <= RENEWED_FOR_S < age_s / 2
    return SurveyedTransaction(age_s, ttl_s, is_renewed)


@rule(
    "long-transaction",
    f"a transaction has held locks for {OLD_TRANSACTION_S} s, and keeps them from expiring (under TiDB, "
    f"{TIDB_OLD_TRANSACTION_S // 60} minutes unless it blocks others)",
    ("hot-key", "resolved-ts-stuck"),
)
def long_transaction(survey: Survey) -> Iterator[Match]:
    if live := [one for one in survey.transactions if one.is_renewed and one.ttl_s > one.age_s]:
        oldest = max(live, key=lambda one: one.age_s)
        is_blocking = any(  # under TiDB, failed prewrites are often duplicate keys
            _has_queued_writes(store) or (_has_many_conflicts(store) and not survey.is_tidb) for store in survey.stores
        )
        if survey.is_tidb and not is_blocking and oldest.age_s < TIDB_OLD_TRANSACTION_S:
            return
        yield Match(
            (),
            f"a transaction has held locks for {oldest.age_s:.0f} s, and its client appears to be alive",
            _scan_locks_command(survey, oldest),
            f"wait for it to commit; {survey.act('locks')} shows its locks",
            is_critical=is_blocking or any(job.failed for job in survey.jobs),
        )


@rule(
    "locks-left",
    f"locks are {OLD_TRANSACTION_S} s old, are not renewed, and will not expire within {RENEWED_FOR_S} s",
    explains=("hot-key", "resolved-ts-stuck"),
)
def locks_left(survey: Survey) -> Iterator[Match]:
    if left := [one for one in survey.transactions if not one.is_renewed and one.ttl_s > one.age_s + RENEWED_FOR_S]:
        oldest = max(left, key=lambda one: one.age_s)
        yield Match(
            (),
            f"a transaction has held locks for {oldest.age_s:.0f} s without extending its TTL",
            _scan_locks_command(survey, oldest),
            f"{survey.act('locks')} shows its keys; ask their owner whether the client is gone, and only then use the "
            "action end-transactions",
        )


@rule("resolved-ts-stuck", f"a region's resolved timestamp is over {MAX_RESOLVED_TS_GAP_S // 60} minutes old")
def resolved_ts_stuck(survey: Survey) -> Iterator[Match]:
    for store in sorted(survey.stores, key=lambda one: -one.metrics.highest(metrics.RESOLVED_TS_GAP))[:1]:
        gap_s = store.metrics.highest(metrics.RESOLVED_TS_GAP) / 1000
        if gap_s > MAX_RESOLVED_TS_GAP_S and (region := int(store.metrics.highest(metrics.RESOLVED_TS_REGION))):
            yield Match(
                (),
                f"the resolved timestamp of region {region} on {store.name} is {format_duration(gap_s)} old",
                store.tikv_ctl(f"get-region-read-progress -r {region}"),
                "look for an old lock in this region, and ask the owner of its key whether the transaction still runs",
                is_critical=False,
            )


RULES = (entry_too_large, hot_key, queued_writes, long_transaction, locks_left, resolved_ts_stuck)
