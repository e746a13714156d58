"""Apply a replica's committed entries: writes, transactions, membership changes, splits and merges.

Entries are applied in order, about `APPLY_BATCH_KEYS` keys per call, so a large transaction takes several calls. A
CommitMerge entry blocks the replica's apply queue until the local replica of the source region has applied
PrepareMerge (see `merging`).

The `here` argument maps region ids to the store's replicas.
"""

from __future__ import annotations

from collections.abc import Mapping

from google.protobuf.message import DecodeError

from drillyard.emulator.raft.types import (
    HardState,
    LogEntry,
    RaftInvariantError,
)
from drillyard.emulator.store import merging as merges
from drillyard.emulator.store.commands import (
    WriteApplied,
    apply_write,
    decode_change,
    decode_split,
    start_txn_execution,
    unpack_region,
)
from drillyard.emulator.store.messages import (
    Envelope,
    NewReplica,
    Outbox,
    Outcome,
    PendingMerge,
)
from drillyard.emulator.store.new_regions import FIRST_INDEX, FIRST_TERM, INITIAL_HARD_STATE
from drillyard.emulator.store.prewrite import KEYS_PER_SLICE
from drillyard.emulator.store.region import (
    Epoch,
    Region,
    RegionChangeRejected,
    change_peers,
    raft_configuration,
    split_region,
)
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.state import FAMILIES, Span, WritableState
from drillyard.emulator.store.transactions import TxnExecution
from drillyard.wire import drillpb

APPLY_BATCH_KEYS = 256


def apply_backlog(replica: Replica, state: WritableState, box: Outbox, here: Mapping[int, Replica]) -> int:
    """Apply the next batch of committed entries, and return the index of the last entry applied (0 if none)."""
    applied = spent = 0
    replica.is_held = False
    while replica.backlog and not replica.is_destroyed and spent < APPLY_BATCH_KEYS:
        entry = replica.backlog[0]
        outcome: Outcome = WriteApplied()
        try:
            if replica.execution is None:
                record = drillpb.Command.FromString(entry.data)
                if (mutations := record.mutations) and entry.change is None:
                    outcome = apply_write(record, replica.region, state, replica.growth)
                    spent += len(mutations) - 1
                elif record.HasField("commit_merge") and not _is_merge_source_ready(replica, record, here):
                    replica.is_held = True
                    break
                else:
                    outcome = _apply_entry(replica, entry, record, state, box, here)
            if replica.execution is not None:
                result = replica.execution.advance(replica.growth.record_write)
                if result is None:
                    spent += KEYS_PER_SLICE
                    continue
                replica.execution, outcome = None, result
        except (DecodeError, ValueError) as error:
            # This version of Drillyard never proposes a malformed entry, so there is no defined way to apply it.
            text = f"entry {entry.index} of region {replica.region.id} is malformed: {error}"
            raise RaftInvariantError(text) from error
        replica.backlog.popleft()
        applied, spent = entry.index, spent + 1
        replica.writes.complete_applied(entry, outcome, box.answers)
    return applied


def _apply_entry(
    replica: Replica,
    entry: LogEntry,
    record: drillpb.Command,
    state: WritableState,
    box: Outbox,
    here: Mapping[int, Replica],
) -> Outcome:
    if entry.change is not None:
        _apply_membership_change(replica, entry, record, box)
    elif not entry.data:
        pass
    elif record.HasField("transaction"):
        execution = start_txn_execution(record, replica.region, state)
        if not isinstance(execution, TxnExecution):
            return execution
        replica.execution = execution
    elif record.HasField("split"):
        _apply_split(replica, record, state, box, here)
    elif record.HasField("prepare_merge"):
        _apply_prepare_merge(replica, entry, record, box)
    elif record.HasField("commit_merge"):
        _apply_commit_merge(replica, record, box, here)
    elif record.HasField("rollback_merge"):
        _apply_rollback_merge(replica, record)
    elif record.compact_to:
        if record.compact_to >= entry.index:
            raise ValueError("log compaction would discard unapplied entries")
        replica.compact_to = max(replica.compact_to, record.compact_to if replica.merging is None else 0)
    else:
        return apply_write(record, replica.region, state, replica.growth)
    return WriteApplied()


def _apply_membership_change(replica: Replica, entry: LogEntry, record: drillpb.Command, box: Outbox) -> None:
    assert entry.change is not None
    if record.conf_ver != replica.region.epoch.conf_ver:
        box.notes.append(f"region {replica.region.id}: ignored a membership change with a stale epoch")
        return
    try:
        changes = decode_change(record)
        changed = change_peers(replica.region, changes)
    except RegionChangeRejected as refusal:
        box.notes.append(f"region {replica.region.id}: ignored an invalid membership change: {refusal}")
        return
    configuration = replica.raft.apply_change(entry.change)
    assert configuration == raft_configuration(changed), "the region's peers do not match the Raft configuration"
    gone = [peer for peer in replica.region.peers if changed.peer(peer.id) is None]
    replica.region = changed
    mine = changed.peer(replica.me.id)
    if mine is None:
        replica.is_destroyed = True
        return
    replica.me = mine
    for change in changes:
        replica.watch.track_peer(change.peer.id)
    if replica.is_leader:
        replica.extra += [Envelope(changed.id, changed.epoch, mine, peer, None) for peer in gone]


def _has_stale_epoch(replica: Replica, record: drillpb.Command, what: str, box: Outbox) -> bool:
    if _epoch_of(record) == replica.region.epoch:
        return False
    box.notes.append(f"region {replica.region.id}: ignored {what} with a stale epoch")
    return True


def _apply_split(
    replica: Replica, record: drillpb.Command, state: WritableState, box: Outbox, here: Mapping[int, Replica]
) -> None:
    if _has_stale_epoch(replica, record, "a split", box):
        return
    try:
        *made, replica.region = split_region(replica.region, *decode_split(record))
    except RegionChangeRejected as refusal:
        box.notes.append(f"region {replica.region.id}: ignored an invalid split: {refusal}")
        return
    for region in made:
        peer = region.peer_on(replica.me.store_id)
        assert peer is not None
        hard_state = (
            initial_hard_state(here.get(region.id), peer.id) if box.can_create_peer(region.id, peer.id) else None
        )
        if hard_state is None:
            clear_region(state, region)
            box.notes.append(f"region {region.id}: split did not create peer {peer.id}, which is already obsolete")
        else:
            replica.made.append(NewReplica(region, peer.id, hard_state))
    replica.growth.divide_after_split(1 + len(made))


def _apply_prepare_merge(replica: Replica, entry: LogEntry, record: drillpb.Command, box: Outbox) -> None:
    if _has_stale_epoch(replica, record, "a PrepareMerge", box):
        return
    target = unpack_region(record.prepare_merge.target)
    replica.region = merges.after_prepare_merge(replica.region)
    replica.merging = PendingMerge(target, record.prepare_merge.min_index, entry.index)
    box.notes.append(f"region {replica.region.id}: merging into region {target.id}")


def _apply_rollback_merge(replica: Replica, record: drillpb.Command) -> None:
    if replica.merging is not None and replica.merging.index == record.rollback_merge.index:
        replica.region = merges.after_rollback_merge(replica.region)
        replica.merging = None


def _is_merge_source_ready(replica: Replica, record: drillpb.Command, here: Mapping[int, Replica]) -> bool:
    """True if the CommitMerge can be applied because the local source replica has applied PrepareMerge.

    If the source replica lags behind, it is given its missing log entries, which the CommitMerge includes.
    """
    if _epoch_of(record) != replica.region.epoch:
        return True  # the epoch is stale, so the entry will be ignored
    commit = record.commit_merge
    source = here.get(commit.source.id)
    if source is None or source.is_installing or source.is_destroyed:
        return False
    if source.merging is not None and source.merging.index == commit.index:
        return True
    source.raft.append_committed_entries(merges.unpack_source_entries(commit))
    return False


def _apply_commit_merge(replica: Replica, record: drillpb.Command, box: Outbox, here: Mapping[int, Replica]) -> None:
    if _has_stale_epoch(replica, record, "a CommitMerge", box):
        return
    commit = record.commit_merge
    source = here[commit.source.id]
    replica.region = merges.after_commit_merge(replica.region, source.region)
    replica.growth.add(source.growth)
    absorb_source_replica(replica, source, box)
    box.notes.append(f"region {replica.region.id}: absorbed region {source.region.id} in a merge")


def absorb_source_replica(replica: Replica, source: Replica, box: Outbox) -> None:
    """Destroy the source replica and record that it was merged into `replica`."""
    source.destroy(box)
    replica.merged.append((source.region, source.me.id))


def initial_hard_state(known: Replica | None, peer_id: int) -> HardState | None:
    """Return the initial Raft hard state of a peer created by a split, or None if the peer must not be created.

    `known` is the store's existing replica of the new region, if a message created one before the split was applied.
    Such a replica is uninitialised and has no log, but it may have voted, and its vote must be preserved. If `known`
    is initialised or has a higher peer id, it is newer than the split, and the result is None.
    """
    if known is None or known.me.id < peer_id:
        return INITIAL_HARD_STATE
    if known.me.id > peer_id or known.region.is_initialized or known.is_destroyed:
        return None
    hard_state = known.raft.hard_state
    return (
        HardState(hard_state.term, hard_state.vote, FIRST_INDEX)
        if hard_state.term >= FIRST_TERM
        else INITIAL_HARD_STATE
    )


def _epoch_of(record: drillpb.Command) -> Epoch:
    return Epoch(record.version, record.conf_ver)


def clear_region(state: WritableState, region: Region) -> None:
    if region.is_initialized:
        for family in FAMILIES:
            state.delete_range(Span(region.start, region.end, family))
