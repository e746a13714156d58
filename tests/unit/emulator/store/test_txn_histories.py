"""Check snapshot isolation under random interleavings, and verify that the check detects planted bugs."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import pytest
from txn_world import World

from drillyard.emulator.store import lock_resolution, mvcc, percolator, pessimistic_locks, prewrite, reads, transactions
from drillyard.emulator.store import txn_buffer as drafts
from drillyard.emulator.store.mvcc import Lock, TxnRecord, WriteRecord
from drillyard.emulator.store.pessimistic_locks import PessimisticLockOptions, PessimisticLockResult
from drillyard.emulator.store.txn_buffer import TxnBuffer
from drillyard.emulator.store.txn_errors import TxnLockNotFound, TxnRejected, WriteConflict

STEPS = 700
Patch = Callable[[pytest.MonkeyPatch], None]


@pytest.mark.parametrize("first", range(0, 120, 10))
def test_snapshot_isolation(first: int) -> None:
    run_all(range(first, first + 10))


def run_all(seeds: Iterable[int]) -> None:
    for seed in seeds:
        World(seed).run(STEPS)


def test_seeds_cover_all_outcomes() -> None:
    told: dict[str, int] = {}
    reads = collections = 0
    for seed in range(12):
        world = World(seed)
        world.run(STEPS)
        reads += world.reads
        collections += world.collections
        for transfer in world.transfers:
            told[transfer.told] = told.get(transfer.told, 0) + 1
    assert told["committed"] > 100
    assert told["rolled back"] > 20
    assert told[""] > 20
    assert reads > 50
    assert collections > 12


def _own_lock_of_anybody(draft: TxnBuffer, key: bytes) -> Lock | None:
    return mvcc.load_lock(draft.reading, key)


def _collect_too_much(draft: TxnBuffer, key: bytes, safe_point: int) -> None:
    for version in mvcc.iter_versions(draft.reading, key, safe_point):
        draft.delete_write(key, version.commit_ts)


def _commit_at_any_time(draft: TxnBuffer, key: bytes, commit_ts: int) -> None:
    lock = draft.own_lock(key)
    if lock is None:
        if not draft.txn_record(key).is_committed:
            raise TxnRejected(TxnLockNotFound(key, draft.start_ts, commit_ts))
        return
    kind = mvcc.WriteKind(lock.kind.value) if lock.kind.value in b"PDL" else mvcc.WriteKind.LOCK
    draft.put_write(key, commit_ts, WriteRecord(kind, draft.start_ts, lock.short_value))
    draft.release_lock(key, commit_ts)


LOCK = pessimistic_locks.acquire_pessimistic_lock


def _lock_in_spite_of_conflicts(
    draft: TxnBuffer, txn: PessimisticLockOptions, key: bytes, *, needs_absence: bool = False
) -> PessimisticLockResult:
    try:
        return LOCK(draft, txn, key, needs_absence=needs_absence)
    except TxnRejected as refused:
        if not isinstance(refused.reason, WriteConflict):
            raise
        draft.put_lock(key, pessimistic_locks._build_lock(draft, txn, txn.for_update_ts))
        return PessimisticLockResult(mvcc.value_at(draft.reading, key, txn.for_update_ts) or b"100")


BUGS: dict[str, Patch] = {
    "an optimistic prewrite overlooks newer commits": lambda patch: patch.setattr(
        prewrite, "_check_write_conflict", lambda draft, txn, mutation: None
    ),
    "a pessimistic lock overlooks newer commits": lambda patch: patch.setattr(
        transactions, "acquire_pessimistic_lock", _lock_in_spite_of_conflicts
    ),
    "a lost pessimistic lock is always amended": lambda patch: patch.setattr(
        prewrite, "_check_unchanged", lambda draft, mutation: None
    ),
    "a reader ignores all locks": lambda patch: patch.setattr(reads, "lock_conflict", lambda reader, key, lock: None),
    "a rollback leaves no record": lambda patch: patch.setattr(
        percolator, "_write_rollback", lambda draft, key, fate, is_protected: None
    ),
    "a commit ignores min_commit_ts": lambda patch: patch.setattr(percolator, "commit", _commit_at_any_time),
    "a status check reports a committed primary as rolled back": lambda patch: patch.setattr(
        lock_resolution, "_check_missing_lock", lambda draft, key, foreign, check: lock_resolution.TxnStatus()
    ),
    "garbage collection drops visible versions": lambda patch: patch.setattr(
        lock_resolution, "collect_garbage", _collect_too_much
    ),
    "a transaction treats any lock as its own": lambda patch: patch.setattr(
        TxnBuffer, "own_lock", _own_lock_of_anybody
    ),
    "commit and rollback records are never found": lambda patch: patch.setattr(
        drafts, "find_txn_record", lambda reading, key, start_ts: TxnRecord()
    ),
}


@pytest.mark.parametrize("bug", BUGS)
def test_planted_bug_is_detected(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    BUGS[bug](monkeypatch)
    with pytest.raises(AssertionError):
        run_all(range(100))
