"""Tests the store RPCs used by TiDB's garbage collection and by debugging tools."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from one_store import OneStore, play

from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.rpc import RpcError, Status
from drillyard.wire.services import TIKV
from tests.support.waiting import until_async

Op = kvrpcpb.Op
LONG = b"long" * 100


async def prewrite(store: OneStore, key: bytes, value: bytes) -> int:
    start = await store.latest_ts()
    request = kvrpcpb.PrewriteRequest(
        mutations=[kvrpcpb.Mutation(key=key, value=value)], primary_lock=key, start_version=start, lock_ttl=60_000
    )
    assert not (await store.ask(TIKV.KvPrewrite, request)).errors
    return start


async def write(store: OneStore, key: bytes, value: bytes) -> tuple[int, int]:
    start, commit = await prewrite(store, key, value), await store.latest_ts()
    request = kvrpcpb.CommitRequest(keys=[key], start_version=start, commit_version=commit)
    assert not (await store.ask(TIKV.KvCommit, request)).HasField("error")
    return start, commit


async def read(store: OneStore, key: bytes) -> bytes:
    return (await store.ask(TIKV.KvGet, kvrpcpb.GetRequest(key=key, version=await store.latest_ts()))).value


def test_a_destroyed_range_leaves_nothing_behind(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        for key in (b"a", b"b", b"c"):
            await write(store, key, LONG)
        await prewrite(store, b"bb", b"v")
        destroy = kvrpcpb.UnsafeDestroyRangeRequest(start_key=b"b", end_key=b"c")
        assert (await store.ask(TIKV.UnsafeDestroyRange, destroy)) == kvrpcpb.UnsafeDestroyRangeResponse()
        assert [await read(store, key) for key in (b"a", b"b", b"bb", b"c")] == [LONG, b"", b"", LONG]
        info = await store.ask(TIKV.MvccGetByKey, kvrpcpb.MvccGetByKeyRequest(key=b"b"))
        assert info == kvrpcpb.MvccGetByKeyResponse(info=kvrpcpb.MvccInfo())
        assert (await store.ask(TIKV.UnsafeDestroyRange, kvrpcpb.UnsafeDestroyRangeRequest(start_key=b"a"))).error
        assert await read(store, b"a") == LONG

    play(scenario, tmp_path)


def test_a_corrupt_lock_is_reported_in_the_response(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        await store.ask(TIKV.RawPut, kvrpcpb.RawPutRequest(key=b"k", value=b"?", cf="lock"))
        response = await store.ask(TIKV.PhysicalScanLock, kvrpcpb.PhysicalScanLockRequest(max_ts=1 << 60))
        assert response.error == "invalid lock record: 3f"

    play(scenario, tmp_path)


def test_locks_of_the_whole_store(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        starts = [await prewrite(store, b"k%d" % number, b"v") for number in range(4)]

        async def scan(**fields: object) -> list[tuple[bytes, int]]:
            request = kvrpcpb.PhysicalScanLockRequest(**{"max_ts": 1 << 60, **fields})  # type: ignore[arg-type]
            locks = (await store.ask(TIKV.PhysicalScanLock, request)).locks
            return [(lock.key, lock.lock_version) for lock in locks]

        assert await scan() == [(b"k%d" % number, start) for number, start in enumerate(starts)]
        assert await scan(max_ts=starts[1], start_key=b"k1") == [(b"k1", starts[1])]
        assert await scan(limit=2) == [(b"k0", starts[0]), (b"k1", starts[1])]

    play(scenario, tmp_path)


def test_the_versions_of_a_key(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        first, second = await write(store, b"k", LONG), await write(store, b"k", b"short")
        locked = await prewrite(store, b"k", b"next")
        wanted = kvrpcpb.MvccInfo(
            lock=kvrpcpb.MvccLock(type=Op.Put, start_ts=locked, primary=b"k", short_value=b"next"),
            writes=[
                kvrpcpb.MvccWrite(type=Op.Put, start_ts=second[0], commit_ts=second[1], short_value=b"short"),
                kvrpcpb.MvccWrite(type=Op.Put, start_ts=first[0], commit_ts=first[1]),
            ],
            values=[kvrpcpb.MvccValue(start_ts=first[0], value=LONG)],
        )
        by_key = await store.ask(TIKV.MvccGetByKey, kvrpcpb.MvccGetByKeyRequest(key=b"k"))
        assert by_key.info == wanted
        by_ts = await store.ask(TIKV.MvccGetByStartTs, kvrpcpb.MvccGetByStartTsRequest(start_ts=first[0]))
        del wanted.writes[:-1]  # TiKV omits write records newer than the transaction's own
        assert (by_ts.key, by_ts.info) == (b"k", wanted)
        none = await store.ask(TIKV.MvccGetByStartTs, kvrpcpb.MvccGetByStartTsRequest(start_ts=7))
        assert none == kvrpcpb.MvccGetByStartTsResponse(info=kvrpcpb.MvccInfo())

    play(scenario, tmp_path)


def test_who_waits_for_which_lock(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        holder, waiter = await prewrite(store, b"k", b"v"), await store.latest_ts()
        request = kvrpcpb.PessimisticLockRequest(
            mutations=[kvrpcpb.Mutation(op=Op.PessimisticLock, key=b"k")],
            primary_lock=b"k",
            start_version=waiter,
            for_update_ts=waiter,
            lock_ttl=60_000,
            wait_timeout=60_000,
            is_first_lock=True,
        )
        waiting = asyncio.create_task(store.ask(TIKV.KvPessimisticLock, request))

        async def waits() -> list[object]:
            assert not waiting.done()
            found = await store.ask(TIKV.GetLockWaitInfo, kvrpcpb.GetLockWaitInfoRequest())
            return [(entry.txn, entry.wait_for_txn, entry.key) for entry in found.entries]

        entries = await until_async(waits, "the waiter is listed", interval_s=0)
        assert entries == [(waiter, holder, b"k")]
        waiting.cancel()
        await asyncio.wait({waiting})

    play(scenario, tmp_path)


def test_a_request_for_another_cluster_is_refused(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        mine = store.engine.identity.cluster_id
        assert (await store.ask(TIKV.RawGet, kvrpcpb.RawGetRequest(key=b"k"), cluster_id=mine)).not_found
        for method, request in (
            (TIKV.RawGet, kvrpcpb.RawGetRequest(key=b"k")),
            (TIKV.KvCommit, kvrpcpb.CommitRequest(keys=[b"k"])),
        ):
            with pytest.raises(RpcError, match="the cluster id of the request does not match") as refused:
                await store.ask(method, request, cluster_id=mine + 1)
            assert refused.value.status is Status.INVALID_ARGUMENT

    play(scenario, tmp_path)


def test_health_is_reported_in_a_batch_too() -> None:
    request = tikvpb.BatchCommandsRequest.Request.FromString(b"\xba\x02\x00")  # field 39, as client-go sends it
    assert request.WhichOneof("cmd") == "get_health_feedback"
