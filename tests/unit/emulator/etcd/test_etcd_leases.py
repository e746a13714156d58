"""Test that etcd leases expire by the leader's clock, and never early after a leader change."""

from __future__ import annotations

from drillyard.emulator.placement.etcd.compactor import MAX_VERSIONS, Compactor
from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode
from drillyard.emulator.placement.etcd.lessor import Lease, Lessor
from drillyard.emulator.placement.etcd.state import EtcdState
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.wire import drillpb, etcdserverpb


def test_renewal_extends_a_lease_by_its_ttl() -> None:
    leases = {1: Lease(10), 2: Lease(20)}
    lessor = Lessor(leases, now_s=0, extra_s=0)
    assert lessor.expired_ids(9.9) == []
    assert lessor.renew(1, 9.9)
    assert lessor.expired_ids(19.8) == []
    assert lessor.expired_ids(19.9) == [1]
    assert not lessor.renew(1, 19.9), "an expired lease cannot be renewed, even before its revocation is committed"
    assert lessor.remaining_s(1, 19.9) == 0
    assert not lessor.renew(3, 0)
    assert lessor.remaining_s(3, 0) is None


def test_a_new_leader_gives_every_lease_its_full_time() -> None:
    leases = {1: Lease(10)}
    before = Lessor(leases, now_s=0, extra_s=0)
    assert before.remaining_s(1, 9) == 1
    after = Lessor(leases, now_s=500, extra_s=3)
    assert after.remaining_s(1, 500) == 13


def test_a_lease_that_is_granted_again_is_new() -> None:
    leases = {1: Lease(10)}
    lessor = Lessor(leases, now_s=0, extra_s=0)
    leases[1] = Lease(10)
    assert lessor.remaining_s(1, 8) == 10


def test_a_revoked_lease_takes_its_keys_along() -> None:
    etcd = EtcdState()

    def put(key: bytes, lease: int) -> object:
        return etcd.apply(drillpb.EtcdCommand(put=etcdserverpb.PutRequest(key=key, lease=lease).SerializeToString()))

    refused = put(b"a", 7)
    assert isinstance(refused, EtcdError)
    assert refused.fault is EtcdErrorCode.LEASE_NOT_FOUND
    etcd.apply(drillpb.EtcdCommand(grant=drillpb.EtcdCommand.Grant(id=7, ttl_s=5)))
    for key in (b"a", b"b", b"c"):
        put(key, 7)
    put(b"b", 0)
    before = etcd.store.revision
    assert etcd.apply(drillpb.EtcdCommand(revoke=7)) is None
    assert etcd.store.revision == before + 1
    assert [each.key for each in etcd.store.changes_since(before + 1)] == [b"a", b"c"]
    assert etcd.store.get(b"b") is not None


def filled(revisions: int) -> EtcdStore:
    store = EtcdStore()
    for _ in range(revisions):
        store.put(b"k", b"")
        store.commit()
    return store


def test_history_older_than_an_hour_is_compacted_hourly() -> None:
    store, compactor = filled(10), Compactor(now_s=0)
    cuts = {}
    for minute in range(0, 200, 5):
        store.put(b"k", b"")
        store.commit()
        if revision := compactor.due_revision(store, minute * 60):
            store.compact(revision)
            cuts[minute] = revision
    assert list(cuts) == [60, 120, 180]
    assert cuts[120] == cuts[60] + 12, "one revision in five minutes"


def test_a_history_that_is_too_long_is_halved() -> None:
    store, compactor = filled(MAX_VERSIONS + 1), Compactor(now_s=0)
    revision = compactor.due_revision(store, 1)
    assert abs(revision - store.revision // 2) <= 1
    store.compact(revision)
    store.delete_compacted_versions(MAX_VERSIONS)
    assert compactor.due_revision(store, 2) == 0
