"""Encode the commands in a region's Raft log, and apply them to the key-value state.

The result of a command depends only on the region, the state and the log entry, so it is the same on every replica.
Each command records the epoch at which it was proposed and is ignored if the epoch has changed. Writes compare
`version` (the key range), and membership changes compare `conf_ver`.

A compare-and-swap reads from the same `WritableState` that writes go to, so it sees all earlier entries. Membership
changes and log compaction are encoded here but applied by the replica.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from drillyard.emulator.raft.types import ChangeKind
from drillyard.emulator.store import expiry
from drillyard.emulator.store.errors import EpochNotMatch, KeyNotInRegion, RegionError
from drillyard.emulator.store.region import Epoch, Peer, PeerChange, Region, RegionPeerRole, SplitIds
from drillyard.emulator.store.state import FAMILIES, ColumnFamily, Span, WritableState
from drillyard.emulator.store.transactions import TxnCommand, TxnCommandResult, TxnExecution
from drillyard.wire import drillpb, metapb

ROLES = {
    RegionPeerRole.VOTER: metapb.Voter,
    RegionPeerRole.LEARNER: metapb.Learner,
    RegionPeerRole.INCOMING_VOTER: metapb.IncomingVoter,
    RegionPeerRole.DEMOTING_VOTER: metapb.DemotingVoter,
}

PUT = drillpb.Mutation.Kind.PUT
DELETE = drillpb.Mutation.Kind.DELETE
DELETE_RANGE = drillpb.Mutation.Kind.DELETE_RANGE
EXPIRE = drillpb.Mutation.Kind.EXPIRE

REMEASURE_AFTER_BYTES = 1 << 20


class Put(Struct, frozen=True):
    key: bytes
    value: bytes
    family: ColumnFamily = ColumnFamily.DEFAULT


class Delete(Struct, frozen=True):
    key: bytes
    family: ColumnFamily = ColumnFamily.DEFAULT


class DeleteRange(Struct, frozen=True):
    start: bytes
    end: bytes
    family: ColumnFamily = ColumnFamily.DEFAULT


class Expire(Struct, frozen=True):
    """A mutation that deletes the key only if its value has expired at `now_s`.

    The condition is needed because the key may have been rewritten since it was found to be expired.
    """

    key: bytes
    now_s: int
    family: ColumnFamily = ColumnFamily.DEFAULT


Mutation = Put | Delete | DeleteRange | Expire


class Write(Struct, frozen=True):
    """A sequence of mutations that is applied atomically and in order."""

    mutations: tuple[Mutation, ...]


class TtlContext(Struct, frozen=True):
    """The current time and the new value's expiry time, for a command on a store with TTL enabled."""

    now_s: int
    expires_s: int


class CompareAndSwap(Struct, frozen=True):
    key: bytes
    expected: bytes | None  # None means that the key must not exist
    value: bytes
    family: ColumnFamily = ColumnFamily.DEFAULT
    lifetime: TtlContext | None = None  # None if TTL is disabled


class WriteApplied(Struct, frozen=True):
    """The outcome of a command that was applied successfully."""


class SwapResult(Struct, frozen=True):
    succeeded: bool
    previous: bytes | None


Proposal = Write | CompareAndSwap | TxnCommand
WriteOutcome = WriteApplied | SwapResult | TxnCommandResult | RegionError


class RegionSizeEstimate(Struct):
    """A region's approximate size and write counters, updated from applied writes without reading any data."""

    written_bytes: int = 0
    written_keys: int = 0
    size: int = 0
    keys: int = 0
    drift: int = 0  # bytes written since the size was last measured
    is_unknown: bool = False  # the estimate is invalid, e.g. after a range deletion

    @property
    def is_stale(self) -> bool:
        """True if the size should be measured again. The estimate drifts because overwrites count as new keys."""
        return self.is_unknown or self.drift > max(REMEASURE_AFTER_BYTES, self.size // 2)

    def divide_after_split(self, regions: int) -> None:
        """Update the estimate after a split, assuming that all resulting regions are the same size."""
        self.size //= regions
        self.keys //= regions
        self.is_unknown = True

    def add(self, other: RegionSizeEstimate) -> None:
        """Add the estimate of a region that was merged into this region."""
        self.size += other.size
        self.keys += other.keys
        self.is_unknown = True

    def record_write(self, key: bytes, value: bytes | None) -> None:
        weight = len(key) + len(value or b"")
        self.written_bytes += weight
        self.written_keys += 1
        self.drift += weight
        self.size += weight if value is not None else -weight
        self.keys += 1 if value is not None else -1


def pack_peer(peer: Peer) -> metapb.Peer:
    return metapb.Peer(id=peer.id, store_id=peer.store_id, role=ROLES[peer.role])


def unpack_peer(packed: metapb.Peer) -> Peer:
    return Peer(packed.id, packed.store_id, RegionPeerRole(packed.role))


def pack_epoch(epoch: Epoch) -> metapb.RegionEpoch:
    return metapb.RegionEpoch(conf_ver=epoch.conf_ver, version=epoch.version)


def unpack_epoch(packed: metapb.RegionEpoch) -> Epoch:
    return Epoch(version=packed.version, conf_ver=packed.conf_ver)


def pack_region(region: Region) -> metapb.Region:
    """Convert a region to the protobuf form used by PD and clients.

    The ids of merged regions (`Region.absorbed`) are omitted, because only the region's peers need them.
    """
    return metapb.Region(
        id=region.id,
        start_key=region.start,
        end_key=region.end,
        region_epoch=pack_epoch(region.epoch),
        peers=[pack_peer(peer) for peer in region.peers],
    )


def unpack_region(packed: metapb.Region, absorbed: Iterable[int] = ()) -> Region:
    return Region(
        packed.id,
        packed.start_key,
        packed.end_key,
        unpack_epoch(packed.region_epoch),
        tuple(unpack_peer(peer) for peer in packed.peers),
        tuple(absorbed),
    )


def first_key_outside_region(command: Proposal, region: Region) -> bytes | None:
    """Return the command's first key that is outside the region, or None.

    For a range deletion, only the start key is checked, because the end key is clipped to the region.
    """
    if isinstance(command, CompareAndSwap):
        return None if region.has_key(command.key) else command.key
    if isinstance(command, TxnCommand):
        return next((key for key in command.keys if not region.has_key(key)), None)
    for mutation in command.mutations:
        key = mutation.start if isinstance(mutation, DeleteRange) else mutation.key
        if not region.has_key(key):
            return key
    return None


def needs_disk_space(command: Proposal) -> bool:
    """True if the command must be rejected when the disk is almost full.

    Only commands that acquire locks are rejected, because other commands may finish transactions or free space.
    """
    if not isinstance(command, TxnCommand):
        return False
    if command.record.kind == drillpb.Transaction.PREWRITE:
        return not command.may_fill_disk
    return command.record.kind == drillpb.Transaction.PESSIMISTIC_LOCK


def encode_write(command: Proposal, region: Region) -> bytes:
    record = drillpb.Command(version=region.epoch.version, conf_ver=region.epoch.conf_ver)
    if isinstance(command, TxnCommand):
        record.transaction.CopyFrom(command.record)
        return record.SerializeToString()
    if isinstance(command, CompareAndSwap):
        record.swap.key, record.swap.value = command.key, command.value
        record.swap.family = command.family
        if command.lifetime is not None:
            record.swap.now_s, record.swap.expires_s = command.lifetime.now_s, command.lifetime.expires_s
        if command.expected is not None:
            record.swap.expected = command.expected
        return record.SerializeToString()
    for mutation in command.mutations:
        if isinstance(mutation, Put):
            record.mutations.add(key=mutation.key, value=mutation.value, family=mutation.family)
        elif isinstance(mutation, Delete):
            record.mutations.add(key=mutation.key, kind=DELETE, family=mutation.family)
        elif isinstance(mutation, Expire):
            now = expiry.pack_time(mutation.now_s)
            record.mutations.add(key=mutation.key, value=now, kind=EXPIRE, family=mutation.family)
        else:
            record.mutations.add(key=mutation.start, value=mutation.end, kind=DELETE_RANGE, family=mutation.family)
    return record.SerializeToString()


def encode_compaction(index: int, region: Region) -> bytes:
    epoch = region.epoch
    return drillpb.Command(version=epoch.version, conf_ver=epoch.conf_ver, compact_to=index).SerializeToString()


def encode_split(keys: Iterable[bytes], parts: Iterable[SplitIds], region: Region) -> bytes:
    record = drillpb.Command(version=region.epoch.version, conf_ver=region.epoch.conf_ver)
    record.split.keys.extend(keys)
    for part in parts:
        record.split.parts.add(region_id=part.region_id, peer_ids=part.peer_ids)
    return record.SerializeToString()


def decode_split(record: drillpb.Command) -> tuple[tuple[bytes, ...], tuple[SplitIds, ...]]:
    parts = tuple(SplitIds(part.region_id, tuple(part.peer_ids)) for part in record.split.parts)
    return tuple(record.split.keys), parts


def encode_change(changes: Iterable[PeerChange], region: Region) -> bytes:
    record = drillpb.Command(version=region.epoch.version, conf_ver=region.epoch.conf_ver)
    record.change.SetInParent()
    for change in changes:
        record.change.changes.add(kind=int(change.kind), peer=pack_peer(change.peer))
    return record.SerializeToString()


def decode_change(record: drillpb.Command) -> tuple[PeerChange, ...]:
    return tuple(PeerChange(ChangeKind(change.kind), unpack_peer(change.peer)) for change in record.change.changes)


def apply_write(
    record: drillpb.Command, region: Region, state: WritableState, growth: RegionSizeEstimate
) -> WriteOutcome:
    """Apply the command's mutations or compare-and-swap. Return a region error instead if the range has changed."""
    if record.version != region.epoch.version:
        return EpochNotMatch((region,))
    if mutations := record.mutations:
        return _apply_mutations(
            mutations[:], region, state, growth
        )  # slicing a protobuf field is faster than iterating
    if record.HasField("swap"):
        return _compare_and_swap(record.swap, region, state, growth)
    return WriteApplied()


def start_txn_execution(
    record: drillpb.Command, region: Region, state: WritableState
) -> TxnExecution | EpochNotMatch | KeyNotInRegion:
    """Start executing a transaction command, or return a region error if the key range has changed."""
    if record.version != region.epoch.version:
        return EpochNotMatch((region,))
    execution = TxnExecution(record.transaction, state)
    for key in execution.keys:
        if not region.has_key(key):
            return KeyNotInRegion(key, region)
    return execution


def _apply_mutations(
    mutations: Sequence[drillpb.Mutation], region: Region, state: WritableState, growth: RegionSizeEstimate
) -> WriteOutcome:
    # Read each field only once, because protobuf attribute access is slow.
    read = [(mutation.key, mutation.kind, mutation) for mutation in mutations[:]]
    for key, _, _ in read:
        if not region.has_key(key):
            return KeyNotInRegion(key, region)
    for key, kind, mutation in read:
        if kind == PUT:
            value = mutation.value
            state.put(key, value, _decode_family(mutation.family))
            growth.record_write(key, value)
        elif kind == DELETE:
            state.delete(key, _decode_family(mutation.family))
            growth.record_write(key, None)
        elif kind == EXPIRE:
            _delete_if_expired(mutation, state, growth)
        else:
            _delete_range(mutation, region, state, growth)
    return WriteApplied()


def _decode_family(number: int) -> ColumnFamily:
    return ColumnFamily(number) if number else FAMILIES[0]


def _delete_if_expired(mutation: drillpb.Mutation, state: WritableState, growth: RegionSizeEstimate) -> None:
    family = ColumnFamily(mutation.family)
    packed = state.get(mutation.key, family)
    if packed is not None and _unexpired_value(packed, expiry.unpack_time(mutation.value)) is None:
        state.delete(mutation.key, family)
        growth.record_write(mutation.key, None)


def _unexpired_value(packed: bytes | None, now_s: int) -> bytes | None:
    """Return the value without its expiry suffix, or None if it has expired.

    A value that has no suffix was written with TTL disabled and is returned unchanged.
    """
    try:
        return expiry.unexpired_value(packed, now_s)
    except ValueError:
        return packed


def _delete_range(mutation: drillpb.Mutation, region: Region, state: WritableState, growth: RegionSizeEstimate) -> None:
    start, end = region.clip_range(mutation.key, mutation.value)
    if not end or start < end:
        state.delete_range(Span(start, end, ColumnFamily(mutation.family)))
        growth.is_unknown = True


def _compare_and_swap(
    swap: drillpb.CompareAndSwap, region: Region, state: WritableState, growth: RegionSizeEstimate
) -> WriteOutcome:
    if not region.has_key(swap.key):
        return KeyNotInRegion(swap.key, region)
    family = ColumnFamily(swap.family)
    previous, value = state.get(swap.key, family), swap.value
    if swap.HasField("now_s"):
        previous, value = _unexpired_value(previous, swap.now_s), expiry.pack(value, swap.expires_s)
    expected = swap.expected if swap.HasField("expected") else None
    if previous != expected:
        return SwapResult(False, previous)
    state.put(swap.key, value, family)
    growth.record_write(swap.key, value)
    return SwapResult(True, previous)
