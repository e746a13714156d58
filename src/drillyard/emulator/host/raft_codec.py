"""Serialisation of Raft types: protobuf (drillpb) on disk, and MessagePack between members.

MessagePack is used on the network because msgspec encodes or validates a whole message in one call, whereas protobuf
needs a call per field. Every value round-trips unchanged, and invalid input raises `MalformedRecord`.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from google.protobuf.message import DecodeError

from drillyard.emulator.raft.types import (
    ChangeKind,
    Configuration,
    ConfigurationChange,
    HardState,
    LogEntry,
    MemberChange,
    Message,
    SnapshotMeta,
)
from drillyard.wire import drillpb

pack_message: Callable[[msgspec.Struct], bytes] = msgspec.msgpack.Encoder().encode
_MESSAGES = msgspec.msgpack.Decoder(Message)


class MalformedRecord(ValueError):
    """Raised when data from disk or from a peer cannot be decoded."""


def pack_entry(entry: LogEntry) -> drillpb.Entry:
    packed = drillpb.Entry(term=entry.term, index=entry.index, data=entry.data)
    if entry.change is not None:
        packed.change.SetInParent()  # an empty change means "leave the joint configuration", so mark it present
        for change in entry.change.changes:
            packed.change.changes.add(kind=change.kind, node=change.node)
    return packed


def unpack_entry(packed: drillpb.Entry) -> LogEntry:
    if not packed.HasField("change"):
        return LogEntry(packed.term, packed.index, packed.data)
    changes = tuple(MemberChange(_decode_change_kind(change.kind), change.node) for change in packed.change.changes)
    return LogEntry(packed.term, packed.index, packed.data, ConfigurationChange(changes))


def encode_entry(entry: LogEntry) -> bytes:
    return pack_entry(entry).SerializeToString()


def decode_entry(record: bytes) -> LogEntry:
    try:
        return unpack_entry(drillpb.Entry.FromString(record))
    except DecodeError as error:
        raise MalformedRecord("a log entry cannot be read") from error


def encode_hard_state(state: HardState) -> bytes:
    return drillpb.HardState(term=state.term, vote=state.vote, commit=state.commit).SerializeToString()


def decode_hard_state(record: bytes) -> HardState:
    try:
        packed = drillpb.HardState.FromString(record)
    except DecodeError as error:
        raise MalformedRecord("a hard state cannot be read") from error
    return HardState(packed.term, packed.vote, packed.commit)


def encode_position(index: int, term: int) -> bytes:
    return drillpb.SnapshotMeta(index=index, term=term).SerializeToString()


def decode_position(record: bytes) -> tuple[int, int]:
    try:
        packed = drillpb.SnapshotMeta.FromString(record)
    except DecodeError as error:
        raise MalformedRecord("a log position cannot be read") from error
    return packed.index, packed.term


def pack_configuration(configuration: Configuration) -> drillpb.Configuration:
    return drillpb.Configuration(
        voters=sorted(configuration.voters),
        learners=sorted(configuration.learners),
        outgoing=sorted(configuration.outgoing),
        learners_next=sorted(configuration.learners_next),
    )


def unpack_configuration(packed: drillpb.Configuration) -> Configuration:
    return Configuration(
        frozenset(packed.voters),
        frozenset(packed.learners),
        frozenset(packed.outgoing),
        frozenset(packed.learners_next),
    )


def pack_meta(meta: SnapshotMeta) -> drillpb.SnapshotMeta:
    return drillpb.SnapshotMeta(index=meta.index, term=meta.term, configuration=pack_configuration(meta.configuration))


def unpack_meta(packed: drillpb.SnapshotMeta) -> SnapshotMeta:
    return SnapshotMeta(packed.index, packed.term, unpack_configuration(packed.configuration))


def unpack_message(packed: bytes) -> Message:
    try:
        return _MESSAGES.decode(packed)
    except msgspec.DecodeError as error:
        raise MalformedRecord(f"a Raft message cannot be read: {error}") from error


def _decode_change_kind(number: int) -> ChangeKind:
    try:
        return ChangeKind(number)
    except ValueError as error:
        raise MalformedRecord(f"unknown membership change kind {number}") from error
