"""Stale reads of followers: refused until the timestamp is safe, held back by locks, and served without a leader."""

from __future__ import annotations

import time
from typing import Any

from test_follower_reads import followers
from tikv_cluster import Cluster

from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from tests.support.tikv_members import call, kind_of
from tests.support.waiting import until


def now_ts(cluster: Cluster) -> int:
    """As PD's stand-in counts."""
    return 1 << 18 | int(cluster.pd.do(cluster.pd.mind.next_id))


def stale(cluster: Cluster) -> tuple[str, kvrpcpb.Context]:
    address, context = followers(cluster)[0]
    context.replica_read, context.stale_read = False, True
    return address, context


def write(cluster: Cluster, key: bytes, value: bytes, start: int, commit: int = 0) -> None:
    """Leaves the lock there without `commit`."""
    place = cluster.place()
    prewrite = kvrpcpb.PrewriteRequest(
        context=place.context(),
        mutations=[kvrpcpb.Mutation(key=key, value=value)],
        primary_lock=key,
        start_version=start,
        lock_ttl=600_000,
    )
    assert not call(place.address, TIKV.KvPrewrite, prewrite).errors
    if commit:
        request = kvrpcpb.CommitRequest(context=place.context(), start_version=start, keys=[key], commit_version=commit)
        assert not call(place.address, TIKV.KvCommit, request).HasField("error")


def read(at: int, key: bytes, place: tuple[str, kvrpcpb.Context]) -> Any:
    return call(place[0], TIKV.KvGet, kvrpcpb.GetRequest(context=place[1], key=key, version=at))


def wait_read(at: int, key: bytes, place: tuple[str, kvrpcpb.Context]) -> Any:
    def ready() -> Any:
        answer = read(at, key, place)
        return None if kind_of(answer.region_error) == "data_is_not_ready" else answer

    return until(ready, "the timestamp is safe")


def test_a_stale_read_waits_for_locks_and_not_for_the_leader(fragile: Cluster) -> None:
    cluster = fragile
    for member in cluster.members:
        member.start()
    cluster.wait_replicated()
    write(cluster, b"k", b"old", now_ts(cluster), now_ts(cluster))
    place = stale(cluster)

    early = read(now_ts(cluster), b"k", place)
    assert early.region_error.data_is_not_ready.region_id == place[1].region_id
    assert early.region_error.data_is_not_ready.peer_id == place[1].peer.id
    later = now_ts(cluster)
    assert wait_read(later, b"k", place).value == b"old"  # nobody has written since
    for member in (place[0], cluster.place().address):
        found = call(member, TIKV.GetStoreSafeTS, kvrpcpb.StoreSafeTSRequest())
        assert found.safe_ts >= later

    locked = now_ts(cluster)
    write(cluster, b"other", b"new", locked)
    after = now_ts(cluster)
    seen = set()
    until = time.monotonic() + 3  # longer than between two questions to the leader
    while time.monotonic() < until:
        answer = read(after, b"k", place)
        assert kind_of(answer.region_error) == "data_is_not_ready"
        seen.add(answer.region_error.data_is_not_ready.safe_ts)
        time.sleep(0.1)
    assert max(seen) <= locked  # the transaction may still commit right after it began

    address = cluster.place().address
    next(member for member in cluster.members if member.address == address).kill()
    assert read(later, b"k", place).value == b"old"
