"""Mirrors PD's state, such as its leader and stores, into etcd keys for external tools to read.

Keys and formats match the real PD. The keys are updated by the same command that changes the replicated state.
Regions are not mirrored, and neither are settings, which the emulator stores in its own format. Numbers are eight
bytes, big-endian, and values of any other length are ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore
from drillyard.wire import drillpb, metapb, pdpb

# Commands after which the mirrored etcd keys may need updating.
MIRRORED_COMMANDS = frozenset(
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


def publish_records(store: EtcdStore, cluster_id: int, wanted: Mapping[bytes, bytes]) -> None:
    """Write the new and changed records in `wanted` to etcd, and delete any store record that is not in `wanted`."""
    for key, value in wanted.items():
        known = store.get(key)
        if known is None or known.value != value:
            store.put(key, value)
    prefix = etcd_keys.stores(cluster_id)
    for known in store.range(EtcdRange(prefix, prefix[:-1] + b"0")):
        if known.key not in wanted:
            store.delete(EtcdRange.from_request(known.key, b""))


def build_records(
    cluster_id: int,
    ids_end: int,
    leader: drillpb.PdMember | None,
    bootstrapped_at_ns: int | None,
    stores: Iterable[metapb.Store],
) -> dict[bytes, bytes]:
    records = {
        etcd_keys.CLUSTER_ID: _encode_uint64(cluster_id),
        etcd_keys.alloc_id(cluster_id): _encode_uint64(ids_end),
    }
    if leader is not None:
        member = pdpb.Member(
            name=leader.name, member_id=leader.id, peer_urls=leader.peer_urls, client_urls=leader.client_urls
        )
        records[etcd_keys.leader(cluster_id)] = member.SerializeToString()
    if bootstrapped_at_ns is not None:
        records[etcd_keys.bootstrap_time(cluster_id)] = _encode_uint64(bootstrapped_at_ns)
    for store in stores:
        records[etcd_keys.store(cluster_id, store.id)] = store.SerializeToString(deterministic=True)
    return records


def build_write_once_records(store: EtcdStore, cluster_id: int, is_bootstrapped: bool) -> dict[bytes, bytes]:
    """Return the records that PD creates but never overwrites, using the existing value where there is one."""
    records = {etcd_keys.CLUSTER_ID: _encode_uint64(cluster_id)}
    if is_bootstrapped:
        records[etcd_keys.cluster(cluster_id)] = metapb.Cluster(id=cluster_id).SerializeToString()
    return {key: value if (known := store.get(key)) is None else known.value for key, value in records.items()}


def publish_timestamp_bound(store: EtcdStore, cluster_id: int, bound_ms: int) -> None:
    store.put(etcd_keys.timestamp(cluster_id), _encode_uint64(min(bound_ms * 10**6, (1 << 64) - 1)))


def read_uint64(store: EtcdStore, key: bytes) -> int | None:
    """Read an eight-byte integer from etcd. Return 0 if the key is missing, or None if the value is invalid."""
    known = store.get(key)
    if known is None:
        return 0
    number = int.from_bytes(known.value, "big")
    return number if len(known.value) == 8 and number < 1 << 63 else None


def _encode_uint64(value: int) -> bytes:
    return value.to_bytes(8, "big")
