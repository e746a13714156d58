"""Tests that follower reads (`replica_read`) are as fresh as leader reads."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from typing import Any

import pytest
from tikv_cluster import Cluster

from drillyard.wire import kvrpcpb, metapb
from drillyard.wire.services import TIKV
from tests.support.tikv_members import call, kind_of


def followers(cluster: Cluster) -> list[tuple[str, kvrpcpb.Context]]:
    """Return the address and request context for each of the region's followers."""
    place = cluster.place()
    found = []
    for peer in place.region.peers:
        if peer.id != place.leader.id:
            context = place.context()
            context.peer.CopyFrom(peer)
            context.replica_read = True
            found.append((cluster.member(peer.store_id).address, context))
    return found


def test_a_follower_reads_what_was_just_written(cluster: Cluster) -> None:
    place = cluster.place()
    asked = cycle(followers(cluster))
    for number in range(20):
        value = b"%d" % number
        put = kvrpcpb.RawPutRequest(context=place.context(), key=b"follow", value=value)
        assert not call(place.address, TIKV.RawPut, put).HasField("region_error")
        address, context = next(asked)
        got = call(address, TIKV.RawGet, kvrpcpb.RawGetRequest(context=context, key=b"follow"))
        assert got.value == value
        many = call(address, TIKV.RawBatchGet, kvrpcpb.RawBatchGetRequest(context=context, keys=[b"follow"]))
        assert [pair.value for pair in many.pairs] == [value]


def test_a_follower_redirects_without_replica_read(cluster: Cluster) -> None:
    address, context = followers(cluster)[0]
    context.replica_read = False
    answer = call(address, TIKV.RawGet, kvrpcpb.RawGetRequest(context=context, key=b"follow"))
    assert answer.region_error.not_leader.leader == cluster.place().leader


def test_a_follower_names_what_is_wrong_with_the_request(cluster: Cluster) -> None:
    address, context = followers(cluster)[0]
    context.region_epoch.CopyFrom(metapb.RegionEpoch(version=99))
    answer = call(address, TIKV.RawGet, kvrpcpb.RawGetRequest(context=context, key=b"follow"))
    assert kind_of(answer.region_error) == "epoch_not_match"


@pytest.mark.parametrize("way", ["get", "batch_get", "scan"])
def test_a_read_at_a_follower_comes_before_later_commits(cluster: Cluster, way: str) -> None:
    """The leader chooses an async commit's timestamp, so it must know about reads served by followers."""
    place, key = cluster.place(), b"async-" + way.encode()
    start = 1 << 40
    read_at = start + 1000
    address, context = followers(cluster)[0]
    requests: dict[str, tuple[Any, Any]] = {
        "get": (TIKV.KvGet, kvrpcpb.GetRequest(context=context, key=key, version=read_at)),
        "batch_get": (TIKV.KvBatchGet, kvrpcpb.BatchGetRequest(context=context, keys=[key], version=read_at)),
        "scan": (TIKV.KvScan, kvrpcpb.ScanRequest(context=context, start_key=key, limit=9, version=read_at)),
    }
    answer = call(address, *requests[way])
    assert not answer.HasField("region_error")
    prewrite = kvrpcpb.PrewriteRequest(
        context=place.context(),
        mutations=[kvrpcpb.Mutation(key=key, value=b"v")],
        primary_lock=key,
        start_version=start,
        lock_ttl=3000,
        use_async_commit=True,
    )
    locked = call(place.address, TIKV.KvPrewrite, prewrite)
    assert not locked.errors
    assert locked.min_commit_ts > read_at


def test_many_reads_at_once(cluster: Cluster) -> None:
    place = cluster.place()
    call(place.address, TIKV.RawPut, kvrpcpb.RawPutRequest(context=place.context(), key=b"many", value=b"v"))
    asked = followers(cluster) * 20
    with ThreadPoolExecutor(8) as pool:
        answers = pool.map(
            lambda one: call(one[0], TIKV.RawGet, kvrpcpb.RawGetRequest(context=one[1], key=b"many")), asked
        )
    assert {answer.value for answer in answers} == {b"v"}
