"""The store's on-disk key layout, and conversions between store types and wire messages.

Storage keys:

- `2i`: the store's identity
- `2f`: the first region, until PD has accepted it
- `2r` + region ID: a replica record
- `2a` + region ID: the applied index
- `2s` + region ID + sequence number: a chunk of an incoming snapshot
- `z`, `x` or `y` + key: user data in the default, lock or write column family
- keys that start with 0x01: the Raft logs
"""

from __future__ import annotations

import msgspec
from google.protobuf.message import DecodeError

from drillyard.emulator.host import raft_codec
from drillyard.emulator.raft.types import MessageKind
from drillyard.emulator.store.batched_heartbeats import BatchedHeartbeats
from drillyard.emulator.store.commands import pack_peer
from drillyard.emulator.store.commands import pack_region as pack_region
from drillyard.emulator.store.commands import unpack_epoch as unpack_epoch
from drillyard.emulator.store.commands import unpack_region as unpack_region
from drillyard.emulator.store.errors import (
    DataIsNotReady,
    DiskFull,
    EpochNotMatch,
    KeyNotInRegion,
    MismatchPeerId,
    NotLeader,
    ProposalInMergingMode,
    RaftEntryTooLarge,
    ReadIndexNotReady,
    RecoveryInProgress,
    RegionError,
    RegionNotFound,
    RegionNotInitialized,
    ServerIsBusy,
    StaleCommand,
    StoreNotMatch,
)
from drillyard.emulator.store.messages import Envelope, PendingMerge
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import ColumnFamily, Span
from drillyard.emulator.store.store import StoreMessage
from drillyard.wire import drillpb, errorpb

IDENTITY_KEY = b"2i"
BOOTSTRAP_REGION_KEY = b"2f"
REPLICA_PREFIX = b"2r"
APPLIED_PREFIX = b"2a"
INCOMING_SNAPSHOT_PREFIX = b"2s"
_PREFIXES = {ColumnFamily.DEFAULT: b"z", ColumnFamily.LOCK: b"x", ColumnFamily.WRITE: b"y"}
_PREFIX_ENDS = {family: bytes([prefix[0] + 1]) for family, prefix in _PREFIXES.items()}
_ONLY_HEARTBEATS = frozenset({MessageKind.HEARTBEAT})
_ENVELOPE_DECODER: msgspec.msgpack.Decoder[Envelope | StoreMessage] = msgspec.msgpack.Decoder(Envelope | StoreMessage)

NORMAL = drillpb.ReplicaRecord.State.NORMAL
INSTALLING = drillpb.ReplicaRecord.State.INSTALLING
TOMBSTONE = drillpb.ReplicaRecord.State.TOMBSTONE


def replica_key(region_id: int) -> bytes:
    return REPLICA_PREFIX + region_id.to_bytes(8, "big")


def applied_key(region_id: int) -> bytes:
    return APPLIED_PREFIX + region_id.to_bytes(8, "big")


def incoming_snapshot_key(region_id: int, number: int) -> bytes:
    return INCOMING_SNAPSHOT_PREFIX + region_id.to_bytes(8, "big") + number.to_bytes(8, "big")


def incoming_snapshot_range(region_id: int) -> tuple[bytes, bytes]:
    return INCOMING_SNAPSHOT_PREFIX + region_id.to_bytes(8, "big"), INCOMING_SNAPSHOT_PREFIX + (region_id + 1).to_bytes(
        8, "big"
    )


def to_storage_key(key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes:
    return _PREFIXES[family] + key


def from_storage_key(place: bytes) -> bytes:
    """Strip the column family prefix from a storage key."""
    return place[1:]


def data_range(span: Span) -> tuple[bytes, bytes]:
    """Return the range of storage keys that holds the span's data."""
    return _PREFIXES[span.family] + span.start, _PREFIXES[span.family] + span.end if span.end else _PREFIX_ENDS[
        span.family
    ]


def pack_replica(
    region: Region, peer_id: int, state: drillpb.ReplicaRecord.State, merging: PendingMerge | None = None
) -> bytes:
    record = drillpb.ReplicaRecord(state=state, peer_id=peer_id, region=pack_region(region), absorbed=region.absorbed)
    if merging is not None:
        record.merging.target.CopyFrom(pack_region(merging.target))
        record.merging.min_index, record.merging_index = merging.min_index, merging.index
    return record.SerializeToString()


def region_from_record(record: drillpb.ReplicaRecord) -> Region:
    return unpack_region(record.region, record.absorbed)


def merge_state_from_record(record: drillpb.ReplicaRecord) -> PendingMerge | None:
    if not record.HasField("merging"):
        return None
    return PendingMerge(unpack_region(record.merging.target), record.merging.min_index, record.merging_index)


def unpack_envelope(packed: bytes) -> Envelope | StoreMessage:
    """Decode and validate a message from another store. Raises `raft_codec.MalformedRecord` if it is invalid."""
    try:
        envelope = _ENVELOPE_DECODER.decode(packed)
        if isinstance(envelope, Envelope) and envelope.message is not None:
            if envelope.region is not None:
                raise ValueError("region metadata is only allowed with snapshot data")
            for entry in envelope.message.entries:
                drillpb.Command.FromString(entry.data)  # validate now, because a committed entry cannot be rejected
        elif isinstance(envelope, BatchedHeartbeats):
            kinds = {each.message and each.message.kind for each in envelope.envelopes}
            if kinds != _ONLY_HEARTBEATS:
                raise ValueError("a heartbeat batch may contain only heartbeats")
    except (ValueError, DecodeError, msgspec.DecodeError) as error:
        raise raft_codec.MalformedRecord(str(error)) from error
    return envelope


def _format_key_range(region: Region) -> str:
    return f"[{region.start.hex().upper()}, {region.end.hex().upper()})"


def pack_error(error: RegionError) -> errorpb.Error:
    """Convert a region error to its protobuf form. Clients act on the typed field, not on the message text."""
    match error:
        case NotLeader(region_id, leader):
            packed = errorpb.Error(message=f"peer is not leader for region {region_id}")
            packed.not_leader.region_id = region_id
            if leader is not None:
                packed.not_leader.leader.CopyFrom(pack_peer(leader))
            return packed
        case RegionNotFound(region_id):
            return errorpb.Error(
                message=f"region {region_id} not found", region_not_found=errorpb.RegionNotFound(region_id=region_id)
            )
        case RegionNotInitialized(region_id):
            return errorpb.Error(
                message=f"region {region_id} is not initialized",
                region_not_initialized=errorpb.RegionNotInitialized(region_id=region_id),
            )
        case KeyNotInRegion(key, region):
            return errorpb.Error(
                message=f"key {key.hex().upper()} is not in region {region.id} {_format_key_range(region)}",
                key_not_in_region=errorpb.KeyNotInRegion(
                    key=key, region_id=region.id, start_key=region.start, end_key=region.end
                ),
            )
        case EpochNotMatch(regions):
            return errorpb.Error(
                message=f"epoch not match, region {regions[0].id} is at version {regions[0].epoch.version}",
                epoch_not_match=errorpb.EpochNotMatch(current_regions=[pack_region(region) for region in regions]),
            )
        case _:
            return _pack_other_error(error)


def _pack_other_error(error: RegionError) -> errorpb.Error:
    match error:
        case StaleCommand():
            return errorpb.Error(message="stale command", stale_command=errorpb.StaleCommand())
        case StoreNotMatch(asked, actual):
            return errorpb.Error(
                message=f"to store id {asked}, mine {actual}",
                store_not_match=errorpb.StoreNotMatch(request_store_id=asked, actual_store_id=actual),
            )
        case MismatchPeerId(asked, actual):
            return errorpb.Error(
                message=f"mismatch peer id {asked} != {actual}",
                mismatch_peer_id=errorpb.MismatchPeerId(request_peer_id=asked, store_peer_id=actual),
            )
        case ServerIsBusy(reason, backoff_ms):
            return errorpb.Error(
                message="server is busy", server_is_busy=errorpb.ServerIsBusy(reason=reason, backoff_ms=backoff_ms)
            )
        case RaftEntryTooLarge(region_id, size):
            return errorpb.Error(
                message=f"raft entry is too large, region {region_id}, entry size {size}",
                raft_entry_too_large=errorpb.RaftEntryTooLarge(region_id=region_id, entry_size=size),
            )
        case ProposalInMergingMode(region_id):
            return errorpb.Error(
                message=f"region {region_id} is in merging mode",
                proposal_in_merging_mode=errorpb.ProposalInMergingMode(region_id=region_id),
            )
        case RecoveryInProgress(region_id):
            return errorpb.Error(
                message=f"region {region_id} is in the recovery progress",
                recovery_in_progress=errorpb.RecoveryInProgress(region_id=region_id),
            )
        case ReadIndexNotReady(region_id, reason):
            return errorpb.Error(
                message=f"read index not ready, reason {reason}, region {region_id}",
                read_index_not_ready=errorpb.ReadIndexNotReady(reason=reason, region_id=region_id),
            )
        case DataIsNotReady(region_id, peer_id, safe_ts):
            return errorpb.Error(
                message=f"peer {peer_id} is not ready, safe_ts {safe_ts}, region {region_id}",
                data_is_not_ready=errorpb.DataIsNotReady(region_id=region_id, peer_id=peer_id, safe_ts=safe_ts),
            )
        case DiskFull(store_id, reason):
            return errorpb.Error(
                message=f"store {store_id} disk full: {reason}",
                disk_full=errorpb.DiskFull(store_id=[store_id], reason=reason),
            )
        case _:
            raise AssertionError(f"no protobuf encoding for {error}")
