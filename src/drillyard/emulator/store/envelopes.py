"""Wrap a replica's outgoing Raft messages in envelopes addressed to its peers."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from drillyard.emulator.raft.types import (
    Message,
    MessageKind,
    Ready,
)
from drillyard.emulator.store.messages import (
    Envelope,
    RegionReady,
)
from drillyard.emulator.store.replica import Replica

KINDS_WITH_KEY_RANGE = frozenset({MessageKind.PRE_VOTE, MessageKind.VOTE})
_SNAPSHOT = MessageKind.SNAPSHOT  # cached, because enum member lookup is ten times slower on Python 3.11


def add_outgoing_messages(replica: Replica, work: RegionReady) -> None:
    """Add the replica's outgoing messages and snapshots to `work`."""
    ready = work.ready
    if ready is not None and ready.messages:
        work.messages = wrap_messages(replica, ready.messages)
        if len(work.messages) < len(ready.messages):
            work.snapshots = _snapshot_envelopes(replica, ready)
    if ready is not None and ready.deferred:
        work.deferred = wrap_messages(replica, ready.deferred)
    if replica.extra:
        work.messages += tuple(replica.extra)
        replica.extra.clear()


def take_heartbeats(replica: Replica) -> tuple[Envelope, ...]:
    return wrap_messages(replica, replica.raft.take_heartbeats())


def wrap_messages(replica: Replica, messages: Iterable[Message]) -> tuple[Envelope, ...]:
    """Wrap the messages in envelopes, skipping snapshots and messages to unknown peers."""
    return tuple(
        [sent for message in messages if message.kind is not _SNAPSHOT and (sent := _wrap_message(replica, message))]
    )


def _wrap_message(replica: Replica, message: Message) -> Envelope | None:
    region = replica.region
    to = region.peer(message.to) or replica.known_peers.get(message.to)
    if to is None:
        return None
    span = (region.start, region.end) if _may_create_replica(replica, message) else None
    rest = (replica.rest.is_asking or replica.rest.is_asleep) and _is_hibernation_message(replica, message)
    return Envelope(region.id, region.epoch, replica.me, to, message, None, span, rest)


def _is_hibernation_message(replica: Replica, message: Message) -> bool:
    if replica.is_leader:
        return message.kind is MessageKind.HEARTBEAT and replica.rest.is_asking and not message.context
    return message.kind is MessageKind.HEARTBEAT_REPLY and replica.rest.is_asleep


def _may_create_replica(replica: Replica, message: Message) -> bool:
    """True if the receiver may not have a replica of the region yet."""
    if message.kind in KINDS_WITH_KEY_RANGE:
        return replica.region.is_initialized
    progress = replica.raft.progress().get(message.to)
    return progress is not None and progress.match == 0


def _snapshot_envelopes(replica: Replica, ready: Ready) -> tuple[Envelope, ...]:
    if replica.is_destroyed:
        return ()
    asked = [message for message in ready.messages if message.kind is _SNAPSHOT]
    if replica.merging is not None:  # no snapshot is needed, because every peer has the log from before the merge
        for message in asked:
            replica.raft.report_snapshot(message.to, False)
        return ()
    if not asked:
        return ()
    meta = replica.raft.snapshot_meta()
    filled = (_wrap_message(replica, replace(message, snapshot=meta)) for message in asked)
    return tuple(replace(envelope, region=replica.region) for envelope in filled if envelope is not None)
