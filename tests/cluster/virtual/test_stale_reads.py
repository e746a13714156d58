"""Stale reads at followers, and the resolved timestamp that makes them safe."""

import asyncio

from drillyard.model.deployment import Operation
from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from tests.support.tikv_members import kind_of
from tests.support.virtual_stores import call, on_virtual_stores
from tests.support.waiting import until_async


def now_ts(stores):
    """The next timestamp, as the fake PD would grant it."""
    return 1 << 18 | stores.pd.mind.next_id()


def stale_reader(stores):
    """The address of a follower, and the context for a stale read there."""
    place = stores.place()
    peer = next(peer for peer in place.region.peers if peer.id != place.leader.id)
    context = place.context(stale_read=True)
    context.peer.CopyFrom(peer)
    return stores.address_of(peer), context


async def prewrite(stores, key, value, start):
    place, mutations = stores.place(), [kvrpcpb.Mutation(key=key, value=value)]
    request = kvrpcpb.PrewriteRequest(
        context=place.context(), mutations=mutations, primary_lock=key, start_version=start, lock_ttl=600_000
    )
    assert not (await call(place.address, TIKV.KvPrewrite, request)).errors


async def commit(stores, key, start, at):
    place = stores.place()
    request = kvrpcpb.CommitRequest(context=place.context(), start_version=start, keys=[key], commit_version=at)
    assert not (await call(place.address, TIKV.KvCommit, request)).HasField("error")


async def read(at, key, reader):
    address, context = reader
    return await call(address, TIKV.KvGet, kvrpcpb.GetRequest(context=context, key=key, version=at))


async def read_when_safe(at, key, reader):
    async def attempt():
        answer = await read(at, key, reader)
        return None if kind_of(answer.region_error) == "data_is_not_ready" else answer

    return await until_async(attempt, "the timestamp is safe", interval_s=0.1)


async def safe_ts(address):
    return (await call(address, TIKV.GetStoreSafeTS, kvrpcpb.StoreSafeTSRequest())).safe_ts


def test_a_stale_read_waits_for_locks_and_not_for_the_leader(tmp_path):
    async def steps(stores):
        await stores.start_all()
        start, committed = now_ts(stores), now_ts(stores)
        await prewrite(stores, b"k", b"old", start)
        await commit(stores, b"k", start, committed)
        follower, context = reader = stale_reader(stores)

        early = await read(now_ts(stores), b"k", reader)
        assert early.region_error.data_is_not_ready.region_id == context.region_id
        assert early.region_error.data_is_not_ready.peer_id == context.peer.id
        later = now_ts(stores)
        assert (await read_when_safe(later, b"k", reader)).value == b"old"  # nobody has written since
        for address in (follower, stores.place().address):
            assert await safe_ts(address) >= later

        locked = now_ts(stores)
        await prewrite(stores, b"other", b"new", locked)
        after = now_ts(stores)
        seen = set()
        for _ in range(30):  # 3 s: longer than the interval at which a follower asks its leader
            answer = await read(after, b"k", reader)
            assert kind_of(answer.region_error) == "data_is_not_ready"
            seen.add(answer.region_error.data_is_not_ready.safe_ts)
            await asyncio.sleep(0.1)
        assert max(seen) <= locked  # the transaction may still commit right after it began

        await stores.act(Operation.KILL, stores.leader())
        assert (await read(later, b"k", reader)).value == b"old"

    on_virtual_stores(tmp_path, steps)


def test_the_resolved_timestamp_waits_for_locks_and_for_a_quorum(tmp_path):
    async def steps(stores):
        reported = stores.pd.resolved

        async def wait_past(ts):
            await until_async(lambda: len(reported) == 3 and min(reported.values()) >= ts, "every store reports it")

        async def wait_for_reports(count):
            end = stores.pd.resolved_reports + count
            await until_async(lambda: stores.pd.resolved_reports >= end, f"{count} more reports")

        await stores.start_all()
        place = stores.place()
        no_lock = kvrpcpb.RawPutRequest(context=place.context(), key=b"raw", value=b"?", cf="lock")
        assert not (await call(place.address, TIKV.RawPut, no_lock)).ListFields()
        await prewrite(stores, b"k", b"v", locked := now_ts(stores))
        after = now_ts(stores)
        await wait_past(locked)
        await wait_for_reports(15)
        assert max(reported.values()) < after
        assert locked <= await safe_ts(place.address) < after

        await commit(stores, b"k", locked, after)
        await wait_past(after)
        answer = await read(after, b"k", stale_reader(stores))
        assert answer.value == b"v", "a follower serves what was reported, at the first request"

        await stores.act(Operation.KILL, *stores.followers())
        alone = now_ts(stores)
        await wait_for_reports(3)
        assert max(reported.values()) < alone

    config = {"raftstore.raft-election-timeout-ticks": 100, "resolved-ts.advance-ts-interval": "100ms"}
    on_virtual_stores(tmp_path, steps, config)
