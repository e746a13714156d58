"""Persists snapshots of PD's state. On restart, the Raft log is replayed from the snapshot's index.

Each etcd key version has its own record, so only the changes since the last snapshot need to be written. The rest of
the state is a single record. A snapshot is written in one atomic batch, so a crash leaves either the old or the new
snapshot.
"""

from __future__ import annotations

import struct

from google.protobuf.message import DecodeError

from drillyard.emulator.host import raft_codec
from drillyard.emulator.host.storage import Batch, Storage
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.etcd.state import pack_record
from drillyard.emulator.placement.etcd.store import KeyValue
from drillyard.emulator.raft.types import SnapshotMeta
from drillyard.wire import drillpb

STATE_KEY = b"pd/snapshot"
RECORDS = b"pd/etcd/"
RECORDS_END = b"pd/etcd0"
_VERSION_KEY_FORMAT = struct.Struct(">QI")
_SCAN_BATCH_SIZE = 1000


def load(storage: Storage) -> tuple[SnapshotMeta, ClusterState] | None:
    record = storage.get(STATE_KEY)
    if record is None:
        return None
    try:
        kept = drillpb.PdSnapshot.FromString(record)
        start = RECORDS
        while pairs := storage.scan(start, RECORDS_END, _SCAN_BATCH_SIZE):
            kept.state.etcd.records.extend(drillpb.EtcdRecord.FromString(value) for _, value in pairs)
            start = pairs[-1][0] + b"\0"
    except DecodeError as error:
        raise raft_codec.MalformedRecord("cannot decode the snapshot of PD's state") from error
    return raft_codec.unpack_meta(kept.meta), ClusterState.from_message(kept.state)


def save(batch: Batch, meta: SnapshotMeta, cluster: ClusterState) -> None:
    """Add a snapshot of the local state to `batch`, writing only the etcd versions changed since the last snapshot."""
    changes = cluster.etcd.store.take_changes()
    for version in changes.forgotten:
        batch.delete(_version_key(version))
    for version in changes.added:
        batch.put(_version_key(version), pack_record(version).SerializeToString())
    _put_state(batch, meta, cluster)


def replace(batch: Batch, meta: SnapshotMeta, cluster: ClusterState) -> None:
    """Add a snapshot received from another member to `batch`, replacing all previous state."""
    batch.delete_range(RECORDS, RECORDS_END)
    for version in cluster.etcd.store.versions():
        batch.put(_version_key(version), pack_record(version).SerializeToString())
    _put_state(batch, meta, cluster)


def _put_state(batch: Batch, meta: SnapshotMeta, cluster: ClusterState) -> None:
    record = drillpb.PdSnapshot(meta=raft_codec.pack_meta(meta), state=cluster.to_message(with_records=False))
    batch.put(STATE_KEY, record.SerializeToString())


def _version_key(version: KeyValue) -> bytes:
    return RECORDS + _VERSION_KEY_FORMAT.pack(version.mod_revision, version.place)
