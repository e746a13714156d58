"""Test lock requests that are repeated after their transaction has committed, and stale primary locks."""

from __future__ import annotations

import pytest
from txn_bench import Bench, delete, kind_of, put, ts

from drillyard.emulator.store.mvcc import MAX_TS
from drillyard.wire import kvrpcpb

K, L = b"k", b"l"
FORCED = {"wake_up_mode": kvrpcpb.PessimisticLockWakeUpMode.WakeUpModeForceLock}
START = ts(1000)


@pytest.fixture
def late() -> Bench:
    """A committed transaction whose forced lock request has arrived a second time."""
    bench = Bench()
    bench.lock(START, START, K, **FORCED)
    assert bench.prewrite(START, put(K, b"new"), for_update_ts=START, pessimistic_actions=[1]) == ""
    assert bench.commit(START, START + 5, K) == ""
    (result,) = bench.lock(START, START, K, **FORCED).results
    assert result.locked_with_conflict_ts == START + 5
    assert bench.lock_of(K) is not None
    return bench


def test_resolving_a_late_lock_keeps_the_committed_value(late: Bench) -> None:
    assert late.resolve(START, START + 5, K) == ""
    assert late.get(K, MAX_TS) == b"new"
    assert late.lock_of(K) is None


@pytest.mark.parametrize("for_a_pessimistic_lock", [False, True])
def test_the_transaction_is_still_committed(late: Bench, for_a_pessimistic_lock: bool) -> None:
    status = late.check(START, K, now=ts(99999), resolving_pessimistic_lock=for_a_pessimistic_lock)
    assert status.commit_version == START + 5
    assert late.lock_of(K) is None


def test_secondary_check_still_reports_the_commit(late: Bench) -> None:
    assert late.check_secondaries(START, K).commit_ts == START + 5
    assert late.lock_of(K) is None


def test_a_stale_lock_that_names_another_primary_is_dropped() -> None:
    bench = Bench()
    bench.lock(START, START, K, primary_lock=b"other")
    pessimistic = bench.check(START, K, verify_is_primary=True, resolving_pessimistic_lock=True)
    assert pessimistic.error.HasField("primary_mismatch")
    status = bench.check(START, K, verify_is_primary=True, rollback_if_not_exist=True)
    assert status.action == kvrpcpb.Action.LockNotExistRollback
    assert bench.lock_of(K) is None
    assert bench.prewrite(START, put(K)) == "conflict"


def test_locking_again_looks_at_the_key_again() -> None:
    bench = Bench()
    bench.write(10, 20, put(K))
    bench.lock(30, 30, K)
    assert kind_of(bench.lock(30, 30, K, must_be_new=True)) == "already_exist"


def test_a_forced_lock_only_if_the_key_exists() -> None:
    bench = Bench()
    bench.write(10, 20, put(K))
    bench.write(30, 40, delete(K))
    answer = bench.lock(5, 15, K, return_values=True, lock_only_if_exists=True, **FORCED)
    assert answer.errors[0].conflict.reason == kvrpcpb.WriteConflict.Reason.PessimisticRetry
    assert bench.lock_of(K) is None


def test_a_rollback_of_others_is_no_conflict_for_a_retried_pessimistic_prewrite() -> None:
    bench = Bench()
    bench.roll_back(40, K)
    retry = kvrpcpb.Context(is_retry_request=True)
    again = {"for_update_ts": 30, "pessimistic_actions": [0], "context": retry}
    assert bench.prewrite(30, put(K), primary_lock=L, **again) == ""
    bench.write(50, 60, put(L))
    assert bench.prewrite(30, put(L), primary_lock=K, **again) == "abort"
