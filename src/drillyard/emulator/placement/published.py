"""PURE: what PD writes into etcd's keys for others to read: who leads, and which stores there are.

Rules: the keys and forms are those of the real PD. They follow the replicated state, in the same revision. Regions are
left out, and so are settings, which have another form here. Numbers have eight bytes; other values say nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore
from drillyard.wire import drillpb, metapb, pdpb

# The commands after which something else may have to be there.
CHANGING = frozenset(
    (
        "lead",
        "publish",
        "allot_ids",
        "bootstrap",
        "put_store",
        "store_beat",
        "remove_store",
        "bury_store",
        "bury_failed_store",
        "raise_store",
        "label_store",
        "forget_store",
    )
)


def publish(store: EtcdStore, cluster_id: int, wanted: Mapping[bytes, bytes]) -> None:
    """Writes what is not there yet, and deletes the stores that are gone."""
    for key, value in wanted.items():
        known = store.get(key)
        if known is None or known.value != value:
            store.put(key, value)
    prefix = etcd_keys.stores(cluster_id)
    for known in store.range(EtcdRange(prefix, prefix[:-1] + b"0")):
        if known.key not in wanted:
            store.delete(EtcdRange.of(known.key, b""))


def records_of(
    cluster_id: int,
    ids_end: int,
    leader: drillpb.PdMember | None,
    bootstrapped_at_ns: int | None,
    stores: Iterable[metapb.Store],
) -> dict[bytes, bytes]:
    records = {
        etcd_keys.CLUSTER_ID: _number(cluster_id),
        etcd_keys.alloc_id(cluster_id): _number(ids_end),
    }
    if leader is not None:
        member = pdpb.Member(
            name=leader.name, member_id=leader.id, peer_urls=leader.peer_urls, client_urls=leader.client_urls
        )
        records[etcd_keys.leader(cluster_id)] = member.SerializeToString()
    if bootstrapped_at_ns is not None:
        records[etcd_keys.bootstrap_time(cluster_id)] = _number(bootstrapped_at_ns)
    for each in stores:
        records[etcd_keys.store(cluster_id, each.id)] = each.SerializeToString(deterministic=True)
    return records


def first_records_of(store: EtcdStore, cluster_id: int, is_bootstrapped: bool) -> dict[bytes, bytes]:
    """The keys that PD writes only where they are missing, with what they hold."""
    records = {etcd_keys.CLUSTER_ID: _number(cluster_id)}
    if is_bootstrapped:
        records[etcd_keys.cluster(cluster_id)] = metapb.Cluster(id=cluster_id).SerializeToString()
    return {key: value if (known := store.get(key)) is None else known.value for key, value in records.items()}


def publish_bound(store: EtcdStore, cluster_id: int, bound_ms: int) -> None:
    store.put(etcd_keys.timestamp(cluster_id), _number(min(bound_ms * 10**6, (1 << 64) - 1)))


def number_at(store: EtcdStore, key: bytes) -> int | None:
    """0 if the key is not there; None if its value is no number that PD could go on from."""
    known = store.get(key)
    if known is None:
        return 0
    number = int.from_bytes(known.value, "big")
    return number if len(known.value) == 8 and number < 1 << 63 else None


def _number(value: int) -> bytes:
    return value.to_bytes(8, "big")
