"""Tests that the etcd keys which PD publishes for other components track its state."""

from __future__ import annotations

import pytest

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.wire import drillpb, etcdserverpb, metapb, pdpb

STORE = b"/pd/7/raft/s/00000000000000000001"


def apply(cluster: ClusterState, **kind: object) -> int:
    cluster.apply(drillpb.PdCommand(**kind).SerializeToString())
    return cluster.etcd.store.revision


def kept(cluster: ClusterState, key: bytes) -> bytes | None:
    found = cluster.etcd.store.get(key)
    return None if found is None else found.value


def led() -> ClusterState:
    cluster = ClusterState()
    member = drillpb.PdMember(id=5, name="pd5", client_urls=["http://a:1"], peer_urls=["http://a:2"], git_hash="x")
    apply(cluster, lead=drillpb.PdLead(member_id=5, cluster_id=7, ids=1000, begins_keys=True))
    apply(cluster, publish=member)
    return cluster


def test_the_leader_is_published() -> None:
    cluster = led()
    assert kept(cluster, b"/pd/cluster_id") == bytes([0] * 7 + [7])
    assert kept(cluster, b"/pd/7/alloc_id") == (1001).to_bytes(8, "big")
    leader = pdpb.Member.FromString(kept(cluster, b"/pd/7/leader") or b"")
    assert leader == pdpb.Member(name="pd5", member_id=5, client_urls=["http://a:1"], peer_urls=["http://a:2"])


def test_the_stores_are_published() -> None:
    cluster = led()
    assert kept(cluster, b"/pd/7/raft/status/raft_bootstrap_time") is None
    region = metapb.Region(id=2, peers=[metapb.Peer(id=3, store_id=1)])
    store = metapb.Store(id=1, address="a", version="8.1.0")
    apply(cluster, bootstrap=drillpb.PdBootstrap(store=store, region=region, now_ns=9))
    assert kept(cluster, b"/pd/7/raft/status/raft_bootstrap_time") == bytes([0] * 7 + [9])
    assert metapb.Store.FromString(kept(cluster, STORE) or b"").address == "a"
    store.address = "b"
    revision = apply(cluster, put_store=store)
    assert metapb.Store.FromString(kept(cluster, STORE) or b"").address == "b"
    assert apply(cluster, put_store=store) == revision, "nothing changed"
    apply(cluster, put_region=metapb.Region(id=2, region_epoch={"version": 2}))  # the region has no peers
    apply(cluster, remove_store=drillpb.PdStoreRemoval(store_id=1, replicas=0))
    apply(cluster, bury_store=1)
    assert metapb.Store.FromString(kept(cluster, STORE) or b"").state == metapb.Tombstone
    apply(cluster, forget_store=1)
    assert kept(cluster, STORE) is None
    assert not cluster.etcd.store.range(EtcdRange(b"/pd/7/raft/s/", b"/pd/7/raft/s0"))


@pytest.mark.parametrize("value", [b"", b"short", b"\xff" * 8, b"much too long"])
def test_values_that_are_no_numbers_change_nothing(value: bytes) -> None:
    cluster = led()
    lead = drillpb.PdLead(member_id=5, now_ms=10, window_ms=3000, ids=1000, reads_keys=True)
    apply(cluster, lead=lead)
    for key in (b"/pd/cluster_id", b"/pd/7/alloc_id", b"/pd/7/timestamp"):
        apply(cluster, etcd={"put": etcdserverpb.PutRequest(key=key, value=value).SerializeToString()})
    apply(cluster, lead=lead)
    assert (cluster.cluster_id, cluster.ids_end, cluster.bound_ms) == (7, 3001, 6010)
