"""Tests GC safe points and barriers, and that the old and new APIs agree on them."""

from __future__ import annotations

import pytest

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.emulator.placement.etcd_keys import NO_KEYSPACE
from drillyard.emulator.placement.safe_points import FOREVER_S, BadSafePoint, SafePoints, ServiceSafePoint

CLUSTER = 7


@pytest.fixture(params=[NO_KEYSPACE, 3])
def points(request: pytest.FixtureRequest) -> SafePoints:
    return SafePoints(EtcdStore(), CLUSTER, request.param)


def test_the_txn_safe_point_stops_at_the_first_barrier(points: SafePoints) -> None:
    points.set_barrier(ServiceSafePoint("backup", 100, 50))
    points.set_barrier(ServiceSafePoint("late", 20, 10))
    done = points.advance_txn(80, now_s=30)
    assert (done.old, done.new) == (0, 50), "the other barrier has expired"
    assert done.blocker.startswith(
        'GCBarrier { BarrierID: "backup", BarrierTS: 50, ExpirationTime: "1970-01-01 00:01:40'
    )
    assert [each.service_id for each in points.barriers] == ["backup"]
    assert points.txn_safe_point == 50
    points.delete_barrier("backup")
    assert points.advance_txn(80, now_s=30).new == 80


def test_safe_points_are_monotonic_and_ordered(points: SafePoints) -> None:
    points.advance_txn(80, now_s=0)
    with pytest.raises(BadSafePoint, match="to a smaller value, current value: 80, given: 79"):
        points.advance_txn(79, now_s=0)
    with pytest.raises(BadSafePoint, match="exceeds the txn safe point, current value: 0, given: 81"):
        points.advance_gc(81)
    assert (points.advance_gc(70).old, points.gc_safe_point) == (0, 70)
    with pytest.raises(BadSafePoint, match="GC safe point to a smaller value, current value: 70, given: 69"):
        points.advance_gc(69)
    with pytest.raises(BadSafePoint, match="ts 79 which is already behind the txn safe point 80"):
        points.set_barrier(ServiceSafePoint("backup", 100, 79))


def test_older_and_newer_services_hold_each_other_back(points: SafePoints) -> None:
    assert points.update_service(ServiceSafePoint("br", 100, 40), now_s=1) == ServiceSafePoint("gc_worker")
    assert [each.service_id for each in points.barriers] == ["br"]
    assert points.advance_txn(60, now_s=1).new == 40
    assert points.update_service(ServiceSafePoint("cdc", 100, 39), now_s=1).safe_point == 40, (
        "behind what may be collected"
    )
    assert [each.service_id for each in points.barriers] == ["br"]
    points.set_barrier(ServiceSafePoint("new", FOREVER_S, 45))
    assert points.update_service(ServiceSafePoint("br", 0, 0), now_s=1) == ServiceSafePoint("gc_worker", FOREVER_S, 40)
    assert points.update_service(ServiceSafePoint("gc_worker", FOREVER_S, 90), now_s=1).service_id == "new"


def test_an_older_tidb_holds_it_back_by_its_oldest_transaction() -> None:
    store = EtcdStore()
    points = SafePoints(store, CLUSTER)
    store.put(etcd_keys.min_start_ts(NO_KEYSPACE) + b"one", b"33")
    done = points.advance_txn(50, now_s=0)
    assert (done.new, done.blocker) == (33, 'TiDBMinStartTS { Key: "one", MinStartTS: 33 }')


def test_a_global_barrier_stops_every_keyspace() -> None:
    store = EtcdStore()
    all_others, own = SafePoints(store, CLUSTER), SafePoints(store, CLUSTER, 3)
    own.advance_txn(20, now_s=0)
    with pytest.raises(
        BadSafePoint, match=r"ts 19 which is already behind the txn safe point 20 of keyspace \{ id: 3 \}"
    ):
        all_others.set_global_barrier(ServiceSafePoint("volume", FOREVER_S, 19))
    all_others.set_global_barrier(ServiceSafePoint("volume", FOREVER_S, 25))
    assert all_others.global_barriers == [ServiceSafePoint("volume", FOREVER_S, 25)]
    assert [each.advance_txn(30, now_s=0).new for each in (all_others, own)] == [25, 25]
    assert all_others.delete_global_barrier("volume") == ServiceSafePoint("volume", FOREVER_S, 25)
    assert own.advance_txn(30, now_s=0).new == 30


def test_a_safe_point_written_to_etcd_is_honoured() -> None:
    """Before PD 9.0, client-go and TiDB store the transaction safe point directly in an etcd key."""
    store = EtcdStore()
    points = SafePoints(store, CLUSTER)
    store.put(b"/tidb/store/gcworker/saved_safe_point", b"450")
    assert points.txn_safe_point == 450
    points.update_gc_safe_point(500)
    assert points.txn_safe_point == 500, "the transaction safe point must not be below the GC safe point"
    for nonsense in (b"", b"x", b"-1", b"\xff"):
        store.put(b"/tidb/store/gcworker/saved_safe_point", nonsense)
        store.put(etcd_keys.barriers(CLUSTER, NO_KEYSPACE) + b"x", nonsense)
        assert (points.txn_safe_point, points.service_safe_points) == (500, [])
