"""Tests that unusual transactional requests get the same responses as from a real TiKV 8.1."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from one_store import OneStore, play

from drillyard.emulator.store import memory_locks
from drillyard.emulator.tikv.api_version import ApiVersion
from drillyard.emulator.tikv.region_access import RegionAccess
from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV


async def prewrite(store: OneStore, start: int, *keys: bytes, **fields: Any) -> Any:
    mutations = [kvrpcpb.Mutation(key=key, value=b"v") for key in keys]
    fields = {"primary_lock": keys[0], "start_version": start, "lock_ttl": 60_000, **fields}
    return await store.ask(TIKV.KvPrewrite, kvrpcpb.PrewriteRequest(mutations=mutations, **fields))


async def write(store: OneStore, *keys: bytes) -> int:
    answer = await prewrite(store, await store.latest_ts(), *keys, try_one_pc=True)
    assert answer.one_pc_commit_ts
    return int(answer.one_pc_commit_ts)


async def scan(store: OneStore, limit: int = 99, **fields: Any) -> Any:
    level = fields.pop("isolation_level", kvrpcpb.IsolationLevel.SI)
    request = kvrpcpb.ScanRequest(start_key=b"k", end_key=b"l", limit=limit, **{"version": 1 << 50, **fields})
    return await store.ask(TIKV.KvScan, request, isolation_level=level)


def test_scans(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        keys = [b"k%03d" % number for number in range(300)]
        await write(store, *keys)
        sample = (await scan(store, sample_step=7)).pairs
        assert [pair.key for pair in sample] == keys[::7]
        assert [pair.key for pair in (await scan(store, 2, sample_step=299)).pairs] == [keys[0], keys[299]]
        start = await store.latest_ts()
        await prewrite(store, start, keys[1])
        locked = (await scan(store, 3)).pairs
        # a locked pair has its key in the lock error instead
        assert [pair.key for pair in locked] == [keys[0], b"", keys[2]]
        assert locked[1].error.locked.key == keys[1]
        refused = await scan(store, isolation_level=kvrpcpb.IsolationLevel.RCCheckTS)
        assert refused.error.conflict.conflict_ts == start
        assert [pair.error for pair in refused.pairs] == [refused.error]

    play(scenario, tmp_path)


def test_resolving_without_keys_leaves_locks_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_locks, "MAX_LOCK_BYTES_PER_REGION", 1000)

    async def scenario(store: OneStore) -> None:
        async def lock(*keys: bytes) -> None:
            mutations = [kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=key) for key in keys]
            request = kvrpcpb.PessimisticLockRequest(
                mutations=mutations, primary_lock=b"a", start_version=5, for_update_ts=5
            )
            assert not (await store.ask(TIKV.KvPessimisticLock, request)).errors

        async def left_by_resolving(*keys: bytes) -> list[bytes]:
            await store.ask(TIKV.KvResolveLock, kvrpcpb.ResolveLockRequest(start_version=5, keys=keys))
            return [one.key for one in (await store.ask(TIKV.KvScanLock, kvrpcpb.ScanLockRequest(max_version=9))).locks]

        await lock(b"a", b"b", b"c", b"d")
        await lock(b"too large" * 100)
        assert await left_by_resolving() == [b"a", b"b", b"c", b"d"]
        await store.ask(
            TIKV.KvTxnHeartBeat, kvrpcpb.TxnHeartBeatRequest(primary_lock=b"a", start_version=5, advise_lock_ttl=9)
        )
        await prewrite(store, 5, b"b", for_update_ts=5, pessimistic_actions=[1])
        assert await left_by_resolving() == [b"c", b"d"]
        assert await left_by_resolving(b"c") == [b"d"]
        monkeypatch.setattr(RegionAccess, "leader_epoch", lambda access, region_id: (99, 1))  # a later term
        assert await left_by_resolving() == []

    play(scenario, tmp_path)


def test_a_range_without_an_end_is_not_deleted(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        await write(store, b"k1", b"k2")
        for end in (b"", b"k1"):
            request = kvrpcpb.DeleteRangeRequest(start_key=b"k1", end_key=end)
            refused = await store.ask(TIKV.KvDeleteRange, request)
            assert "invalid delete range command" in refused.region_error.message
        assert len((await scan(store)).pairs) == 2

    play(scenario, tmp_path)


def test_a_transaction_that_is_known_to_be_committed_is_not_prewritten_again(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        start = await store.latest_ts()
        pessimistic: dict[str, Any] = {"for_update_ts": start, "pessimistic_actions": [0, 0]}
        await prewrite(store, start, b"k1", b"k2", **pessimistic)
        ended = kvrpcpb.ResolveLockRequest(
            start_version=start,
            commit_version=await store.latest_ts(),
            txn_infos=[kvrpcpb.TxnInfo(txn=start)],  # ignored when start_version is set
        )
        assert not (await store.ask(TIKV.KvResolveLock, ended)).HasField("error")
        other = OneStore(store.engine, store.region, ApiVersion.V1)  # as a new leader, which has seen no commit
        other.last_ts = store.last_ts
        status = await other.ask(TIKV.KvCheckTxnStatus, kvrpcpb.CheckTxnStatusRequest(primary_key=b"k1", lock_ts=start))
        assert status.commit_version == ended.commit_version
        assert not (await prewrite(other, start, b"k1", b"k2", **pessimistic)).errors
        assert not (await other.ask(TIKV.KvScanLock, kvrpcpb.ScanLockRequest(max_version=1 << 50))).locks

    play(scenario, tmp_path)
