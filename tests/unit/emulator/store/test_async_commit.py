"""Test async commit and one-phase commit, in which the store chooses the commit timestamp."""

from __future__ import annotations

from typing import Any

import pytest
from txn_bench import Bench, apply_transaction, delete, kind_of, put

from drillyard.emulator.store.mvcc import MAX_TS
from drillyard.emulator.store.transactions import Kind, build_txn_command
from drillyard.wire import kvrpcpb

K, L, M = b"k", b"l", b"m"
READ_TS = 50


class AsyncBench(Bench):
    def commit_with(self, start: int, *mutations: kvrpcpb.Mutation, read_ts: int = READ_TS, **fields: Any) -> Any:
        fields.setdefault("primary_lock", mutations[0].key)
        request = kvrpcpb.PrewriteRequest(start_version=start, mutations=mutations, lock_ttl=3000, **fields)
        command = build_txn_command(Kind.PREWRITE, request, read_ts=read_ts)
        self.outcome = apply_transaction(command.record, self.state, lambda key, value: None)
        return self.outcome.answer


@pytest.fixture
def bench() -> AsyncBench:
    return AsyncBench()


def test_an_asynchronous_commit_gets_a_timestamp_after_all_reads(bench: AsyncBench) -> None:
    answer = bench.commit_with(10, put(K), put(L), use_async_commit=True, secondaries=[L])
    assert (kind_of(answer), answer.min_commit_ts, answer.one_pc_commit_ts) == ("", READ_TS + 1, 0)
    lock = bench.check(10, K, now=MAX_TS).lock_info
    assert (lock.use_async_commit, list(lock.secondaries), lock.min_commit_ts) == (True, [L], READ_TS + 1)
    assert bench.get(K, READ_TS) is None
    assert bench.get(K, READ_TS + 1) == bench.get(K, MAX_TS) == "locked"
    (secondary,) = bench.check_secondaries(10, L).locks
    assert (secondary.use_async_commit, list(secondary.secondaries)) == (True, [])
    assert bench.commit(10, READ_TS, K) == "commit_ts_expired"
    assert bench.resolve(10, READ_TS + 1, K, L) == ""
    assert bench.get(K, READ_TS + 1) == bench.get(L, MAX_TS) == b"v"


def test_the_primary_of_an_asynchronous_commit_does_not_expire_alone(bench: AsyncBench) -> None:
    bench.commit_with(10, put(K), use_async_commit=True, secondaries=[L])
    assert bench.check(10, K, now=MAX_TS).HasField("lock_info")
    # a reader does not push min_commit_ts
    assert bench.check(10, K, caller=90).lock_info.min_commit_ts == READ_TS + 1
    assert bench.check_secondaries(10, L).commit_ts == 0
    assert bench.commit_with(10, put(L), use_async_commit=True).errors[0].HasField("conflict")
    expired = bench.check(10, K, now=MAX_TS, force_sync_commit=True)
    assert expired.action == kvrpcpb.Action.TTLExpireRollback


@pytest.mark.parametrize("is_async", [True, False])
def test_heartbeat_does_not_change_min_commit_ts(bench: AsyncBench, is_async: bool) -> None:
    bench.commit_with(10, put(K), use_async_commit=is_async)
    request = kvrpcpb.TxnHeartBeatRequest(primary_lock=K, start_version=10, advise_lock_ttl=9000, min_commit_ts=999)
    assert bench.do(Kind.TXN_HEART_BEAT, request).lock_ttl == 9000
    assert bench.commit(10, READ_TS + 1, K) == ""


def test_a_commit_in_one_phase_leaves_no_lock(bench: AsyncBench) -> None:
    bench.write(1, 2, put(L, b"old"))
    answer = bench.commit_with(10, put(K, b"x" * 300), delete(L), try_one_pc=True)
    assert (answer.one_pc_commit_ts, answer.min_commit_ts) == (READ_TS + 1, 0)
    assert bench.lock_of(K) is None
    assert [bench.get(key, READ_TS) for key in (K, L)] == [None, b"old"]
    assert [bench.get(key, READ_TS + 1) for key in (K, L)] == [b"x" * 300, None]
    again = bench.commit_with(10, put(K, b"x" * 300), delete(L), try_one_pc=True, read_ts=70)
    assert (kind_of(again), again.one_pc_commit_ts) == ("", READ_TS + 1)  # a retry gets the same response


def test_a_pessimistic_commit_in_one_phase_releases_its_locks(bench: AsyncBench) -> None:
    bench.lock(10, 60, K)
    answer = bench.commit_with(10, put(K), try_one_pc=True, for_update_ts=60, pessimistic_actions=[1])
    assert answer.one_pc_commit_ts == 61
    assert [(released.start_ts, released.commit_ts) for released in bench.outcome.released] == [(10, 61)]
    assert bench.lock_of(K) is None


@pytest.mark.parametrize("way", [{"use_async_commit": True}, {"try_one_pc": True}])
@pytest.mark.parametrize("why", ["no timestamp", "too late", "fell back before"])
def test_falling_back_to_two_phases(bench: AsyncBench, way: dict[str, Any], why: str) -> None:
    if why == "fell back before":
        bench.prewrite(10, put(K))
    limits = {"max_commit_ts": READ_TS} if why == "too late" else {}
    read_ts = 0 if why == "no timestamp" else READ_TS
    answer = bench.commit_with(10, put(K), put(L), read_ts=read_ts, **way, **limits)
    assert (kind_of(answer), answer.min_commit_ts, answer.one_pc_commit_ts) == ("", 0, 0)
    assert not any(lock.use_async_commit for lock in bench.check_secondaries(10, K, L).locks)
    assert bench.commit(10, 20, K, L) == ""
    assert bench.get(L, 20) == b"v"


def test_a_late_prewrite_of_a_committed_transaction_succeeds(bench: AsyncBench) -> None:
    bench.commit_with(10, put(K), put(L), use_async_commit=True, secondaries=[L])
    bench.resolve(10, 60, K, L)
    answer = bench.commit_with(10, put(K), put(L), use_async_commit=True, secondaries=[L], read_ts=90)
    assert (kind_of(answer), answer.min_commit_ts) == ("", 60)
    assert bench.lock_of(K) is None
    bench.commit_with(70, put(K, b"newer"), try_one_pc=True, read_ts=90)
    assert kind_of(bench.commit_with(10, put(K), use_async_commit=True, read_ts=95)) == ""
    assert bench.get(K, MAX_TS) == b"newer"


def test_a_repeated_prewrite_answers_with_the_timestamp_of_its_locks(bench: AsyncBench) -> None:
    first = bench.commit_with(10, put(K), use_async_commit=True)
    again = bench.commit_with(10, put(K), use_async_commit=True, min_commit_ts=90, read_ts=95)
    assert again.min_commit_ts == first.min_commit_ts == READ_TS + 1  # lock resolvers commit at this timestamp
    with_another = bench.commit_with(10, put(K), put(L), use_async_commit=True, min_commit_ts=99)
    assert with_another.min_commit_ts == 99


def test_a_locked_key_stops_the_whole_request(bench: AsyncBench) -> None:
    bench.prewrite(5, put(M))
    answer = bench.commit_with(10, put(K, b"x" * 300), put(M), try_one_pc=True)
    assert [error.locked.key for error in answer.errors] == [M]
    assert bench.state.pairs[0] == {}
    assert bench.get(K, MAX_TS) is None
