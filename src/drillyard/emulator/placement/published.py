"""PURE: what PD writes into etcd's keys for others to read: who leads, and which stores there are.

Rules: the keys and forms are those of the real PD. They follow the replicated state, in the same revision. What would
change all the time (the bound of timestamps, regions) is left out, and so are settings, which have another form here.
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
    root = etcd_keys.root(cluster_id)
    records = {
        b"/pd/cluster_id": _number(cluster_id),
        f"{root}/alloc_id".encode(): _number(ids_end),
    }
    if leader is not None:
        member = pdpb.Member(
            name=leader.name, member_id=leader.id, peer_urls=leader.peer_urls, client_urls=leader.client_urls
        )
        records[etcd_keys.leader(cluster_id)] = member.SerializeToString()
    if bootstrapped_at_ns is not None:
        records[f"{root}/raft/status/raft_bootstrap_time".encode()] = _number(bootstrapped_at_ns)
    for each in stores:
        records[etcd_keys.stores(cluster_id) + b"%020d" % each.id] = each.SerializeToString(deterministic=True)
    return records


def _number(value: int) -> bytes:
    return value.to_bytes(8, "big")
