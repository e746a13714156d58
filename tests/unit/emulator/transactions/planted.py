"""Planted bugs for the transaction code. Each patch breaks one rule, and the simulation must detect it.

Most are modelled on real bugs. `scale` selects a fault profile for a bug that needs rare conditions. `seed` is the
seed that last detected the bug, and is tried first.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from drillyard.emulator.simulation.calls import RpcFaultRates
from drillyard.emulator.store import lock_resolution, percolator, reads
from drillyard.emulator.store.concurrency import ConcurrencyState
from drillyard.emulator.store.mvcc import (
    MAX_TS,
    LockKind,
    WriteKind,
    WriteRecord,
    decode_user_key,
    load_value,
    newest_put_or_delete,
)
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.lock_waits import LockWaitManager
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.wire import kvrpcpb
from transactions.locks import Version
from transactions.world import Scale

PART_KEYS = 3


@dataclass(frozen=True, slots=True)
class Planted:
    name: str
    patch: Callable[[pytest.MonkeyPatch], None]
    seed: int = 0
    scale: Scale | None = None
    seeds: int = 60  # the number of fallback seeds to try if `seed` no longer detects the bug


LATE_LOCKS = Scale(
    accounts=8,
    deaths=20,
    faults=RpcFaultRates(repeated=400, latest_ms=300),
    client_options={"aggressive": True, "is_pessimistic": True, "managed_ttl_ms": 30, "lock_ttl_ms": 20},
)
TWO_PHASES = {"is_pessimistic": True, "async_commit": False, "one_pc": False}
PESSIMISTS = Scale(
    accounts=12, borders=0, pause_ms=1_000, deaths=1, faults=RpcFaultRates(broken=50), client_options=TWO_PHASES
)
FAULT_FREE = Scale(accounts=3, pause_ms=2_000, deaths=1, faults=RpcFaultRates(), client_options=TWO_PHASES)
HANDOVERS = Scale(
    accounts=3,
    borders=0,
    pause_ms=1_500,
    deaths=1,
    faults=RpcFaultRates(),
    client_options={"async_commit": True, "one_pc": True, "is_linearizable": False, "is_pessimistic": False},
)
NEWEST_CLIENTS = Scale(accounts=8, client_options={"is_pessimistic": True, "version": Version.NEW})
ASYNC = Scale(accounts=3, client_options={"async_commit": True, "one_pc": False, "is_linearizable": False})
ONE_PHASE = Scale(accounts=3, client_options={"one_pc": True, "is_linearizable": False})


def _newest_goes_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a read of the latest version return the value from before the lock holder started."""
    original = reads.get

    def get(reader: reads.MvccReader, key: bytes) -> reads.VersionedValue | None:
        lock = reads.load_lock(reader.reading, key)
        if (
            lock is None
            or lock.kind is LockKind.PESSIMISTIC
            or reader.at != MAX_TS
            or decode_user_key(key) != lock.primary
        ):
            return original(reader, key)
        version = newest_put_or_delete(reader.reading, key, lock.start_ts - 1)
        value = None if version is None else load_value(reader.reading, key, version.write)
        return None if version is None or value is None else reads.VersionedValue(value, version.commit_ts)

    monkeypatch.setattr("drillyard.emulator.tikv.txn_reads.get", get)


def _pessimistic_lock_is_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    original = percolator.commit

    def commit(draft: Any, key: bytes, commit_ts: int) -> None:
        lock = draft.own_lock(key)
        if lock is None or lock.kind is not LockKind.PESSIMISTIC or commit_ts < lock.min_commit_ts:
            original(draft, key, commit_ts)
            return
        draft.put_write(key, commit_ts, WriteRecord(WriteKind.LOCK, draft.start_ts))
        draft.release_lock(key, commit_ts)

    monkeypatch.setattr(percolator, "commit", commit)
    monkeypatch.setattr(lock_resolution, "commit", commit)


def _stale_primary_decides(monkeypatch: pytest.MonkeyPatch) -> None:
    """Trust a pessimistic lock that a late request acquired after the commit."""
    monkeypatch.setattr(lock_resolution, "_status_from_record", lambda fate: None)
    original = lock_resolution._check_missing_lock

    def check_missing(draft: Any, key: bytes, foreign: Any, check: Any) -> Any:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(lock_resolution, "_status_from_record", STATUS_OF)
            return original(draft, key, foreign, check)

    monkeypatch.setattr(lock_resolution, "_check_missing_lock", check_missing)


STATUS_OF = lock_resolution._status_from_record


def _rollback_without_keys_does_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    original = TxnKv.pessimistic_rollback

    async def roll_back(txn: TxnKv, request: Any) -> Any:
        return await original(txn, request) if request.keys else kvrpcpb.PessimisticRollbackResponse()

    monkeypatch.setattr(TxnKv, "pessimistic_rollback", roll_back)


def _commit_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    original = TxnKv.commit

    async def commit(txn: TxnKv, request: Any) -> Any:
        answer = kvrpcpb.CommitResponse()
        for first in range(0, len(request.keys), PART_KEYS):
            part = kvrpcpb.CommitRequest()
            part.CopyFrom(request)
            del part.keys[:]
            part.keys.extend(request.keys[first : first + PART_KEYS])
            answer = await original(txn, part)
            if answer.HasField("error") or answer.HasField("region_error"):
                break
        return answer

    monkeypatch.setattr(TxnKv, "commit", commit)


def _waits_without_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LockWaitManager, "timeout_s", lambda waits, asked_ms: asked_ms / 1000)


def _no_sync_with_pd(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a new leader choose commit timestamps without accounting for reads served by the previous leader."""

    async def synchronize(manager: ConcurrencyManager, context: Any) -> None:
        manager.state.on_read(1)

    monkeypatch.setattr(ConcurrencyManager, "sync_max_ts", synchronize)


def _reads_pass_prewrites_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ConcurrencyState, "prewrite_blocking_key", lambda state, key, at: None)
    monkeypatch.setattr(ConcurrencyState, "prewrite_blocking_range", lambda state, start, end, at: None)


def _reads_are_not_registered(monkeypatch: pytest.MonkeyPatch) -> None:
    async def before(manager: ConcurrencyManager, *arguments: object) -> None:
        pass

    monkeypatch.setattr(ConcurrencyManager, "before_get", before)
    monkeypatch.setattr(ConcurrencyManager, "before_scan", before)


def _newest_passes_async_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let reads of the latest version ignore the primary lock of an async commit, which may already be committed."""
    original = reads.lock_conflict

    def obstacle_of(reader: reads.MvccReader, key: bytes, lock: Any) -> Any:
        is_newest = reader.at == MAX_TS and decode_user_key(key) == lock.primary
        return None if is_newest else original(reader, key, lock)

    monkeypatch.setattr(reads, "lock_conflict", obstacle_of)


PLANTED = (
    Planted("a read of the newest version goes back", _newest_goes_back, 1, scale=FAULT_FREE),
    Planted("a pessimistic lock is committed", _pessimistic_lock_is_committed, 10, scale=LATE_LOCKS),
    Planted("a stale primary decides", _stale_primary_decides, 21, scale=LATE_LOCKS, seeds=150),
    Planted("a rollback without keys does nothing", _rollback_without_keys_does_nothing, scale=NEWEST_CLIENTS),
    Planted("a commit request is not atomic", _commit_in_parts, 10, scale=PESSIMISTS, seeds=150),
    Planted("lock waits last as long as clients allow", _waits_without_end, 4, scale=NEWEST_CLIENTS),
    Planted("a new leader does not ask PD for a timestamp", _no_sync_with_pd, 6, scale=HANDOVERS),
    Planted("reads pass prewrites in flight", _reads_pass_prewrites_in_flight, 15, scale=ASYNC),
    Planted("reads are not registered", _reads_are_not_registered, 1, scale=ONE_PHASE),
    Planted("reads of the newest version pass asynchronous commits", _newest_passes_async_locks, 2, scale=ASYNC),
)
