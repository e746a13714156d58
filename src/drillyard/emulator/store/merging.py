"""The region merge protocol, in which a *target* region takes over the key range of an adjacent *source* region.

Two Raft logs cannot be updated atomically, so a merge has two steps:

1. The source commits PrepareMerge and stops serving requests. Its version increases, which invalidates earlier
   proposals and reads.
2. The target commits CommitMerge, which extends its range and destroys the source replica. No data moves. If the
   local source replica has not applied PrepareMerge yet, it catches up from the entries included in CommitMerge while
   the target waits.

Each target replica has a source replica on the same store, because a merge starts only if both regions are on the
same stores and is aborted if the target's epoch changes.

All stores must agree on the outcome. CommitMerge takes effect only at the epoch that the target had when the merge
started (`PendingMerge.target`). Epochs only increase, so the first entry that changes the target's epoch decides the
outcome. If that entry is CommitMerge, the merge has succeeded. Otherwise it can never succeed, and the source may
roll back. A target replica that catches up from a snapshot never sees that entry, so each region also records the ids
of the regions that it has absorbed.

This module does not modify replicas. That is done by `proposals`, `applying` and `merge_progress`.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum

from msgspec.structs import replace

from drillyard.emulator.host.raft_codec import pack_entry, unpack_entry
from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import LogEntry
from drillyard.emulator.store.commands import pack_epoch, pack_region
from drillyard.emulator.store.messages import PendingMerge
from drillyard.emulator.store.region import Epoch, Region
from drillyard.emulator.store.settings import StoreSettings
from drillyard.wire import drillpb

ADMIN_FIELDS = ("change", "split", "prepare_merge", "commit_merge", "rollback_merge")


class MergeStatus(Enum):
    """The status of a merge, derived from the local replica of the target region."""

    UNDECIDED = "the target here has not come to where the merge began"
    OPEN = "the target is as it was: the merge can be committed"
    VOID = "the target has moved: the merge is to be rolled back"
    MERGED = "the source is a part of the target"


def merge_rejection_reason(source: Region, target: Region, wanted: Region) -> str:
    """Return the reason why the source cannot be merged into the target now, or an empty string if it can."""
    if target.epoch != wanted.epoch:
        return f"the epoch of target region {wanted.id} does not match the merge request"
    if source.id == target.id or not _are_neighbours(source, target):
        return f"regions {source.id} and {target.id} are not neighbours"
    if source.is_joint or target.is_joint:
        return "cannot merge a region that is in a joint state"
    if _peer_stores_and_roles(source) != _peer_stores_and_roles(target):
        return "the peers of the two regions are not on the same stores"
    return ""


def _are_neighbours(one: Region, other: Region) -> bool:
    return bool(one.end and one.end == other.start) or bool(other.end and other.end == one.start)


def _peer_stores_and_roles(region: Region) -> set[tuple[int, int]]:
    return {(peer.store_id, int(peer.role)) for peer in region.peers}


def min_merge_index(raft: Raft, settings: StoreSettings) -> int:
    """Return the index of the first log entry that a peer may be missing.

    Return 0 if the missing entries cannot be included in a CommitMerge. This happens if there are too many of them,
    if they are too large or already compacted, or if they include an admin command.
    """
    progress = raft.progress()
    matched = min(known.match for known in progress.values())
    if matched < raft.first_index - 1 or raft.last_index - matched > settings.merge_log_gap:
        return 0
    gap = raft.entries(matched + 1, raft.last_index)
    if sum(len(entry.data) for entry in gap) > settings.max_entry_bytes // 2:
        return 0
    return 0 if any(_is_admin(entry) for entry in gap) else matched + 1


def _is_admin(entry: LogEntry) -> bool:
    if not entry.data:
        return entry.change is not None
    record = drillpb.Command.FromString(entry.data)
    return bool(record.compact_to) or any(record.HasField(field) for field in ADMIN_FIELDS)


def after_prepare_merge(source: Region) -> Region:
    """Return the source region as it is after PrepareMerge."""
    return replace(source, epoch=Epoch(source.epoch.version + 1, source.epoch.conf_ver + 1))


def after_rollback_merge(source: Region) -> Region:
    """Return the source region as it is after RollbackMerge."""
    return replace(source, epoch=replace(source.epoch, version=source.epoch.version + 1))


def after_commit_merge(target: Region, source: Region) -> Region:
    """Return the target region as it is after CommitMerge."""
    version = max(source.epoch.version, target.epoch.version) + 1
    absorbed = tuple(sorted({*target.absorbed, *source.absorbed, source.id}))
    epoch = replace(target.epoch, version=version)
    if source.end and source.end == target.start:
        return replace(target, start=source.start, epoch=epoch, absorbed=absorbed)
    return replace(target, end=source.end, epoch=epoch, absorbed=absorbed)


def merge_status(source_id: int, merging: PendingMerge, here: Iterable[Region]) -> MergeStatus:
    """Determine the status of a merge from the regions on this store."""
    wanted = merging.target
    regions = [region for region in here if region.is_initialized]
    target = next((region for region in regions if region.id == wanted.id), None)
    successor = target or next((region for region in regions if wanted.id in region.absorbed), None)
    if successor is None:
        return MergeStatus.UNDECIDED
    if source_id in successor.absorbed:
        return MergeStatus.MERGED
    if target is None:
        return MergeStatus.VOID  # the target was merged into a third region before it could absorb the source
    if target.epoch == wanted.epoch:
        return MergeStatus.OPEN
    behind = target.epoch.version < wanted.epoch.version or target.epoch.conf_ver < wanted.epoch.conf_ver
    return MergeStatus.UNDECIDED if behind else MergeStatus.VOID


def encode_prepare(target: Region, min_index: int, source: Region) -> bytes:
    record = _new_command(source)
    record.prepare_merge.target.CopyFrom(pack_region(target))
    record.prepare_merge.min_index = min_index
    return record.SerializeToString()


def encode_commit(source: Region, merging: PendingMerge, entries: Iterable[LogEntry], target: Region) -> bytes:
    record = _new_command(target)
    commit = record.commit_merge
    commit.source.CopyFrom(pack_region(source))
    commit.index = merging.index
    commit.entries.extend(pack_entry(entry) for entry in entries)
    commit.absorbed.extend(source.absorbed)
    return record.SerializeToString()


def encode_rollback(merging: PendingMerge, source: Region) -> bytes:
    record = _new_command(source)
    record.rollback_merge.index = merging.index
    return record.SerializeToString()


def _new_command(region: Region) -> drillpb.Command:
    epoch = pack_epoch(region.epoch)
    return drillpb.Command(version=epoch.version, conf_ver=epoch.conf_ver)


def unpack_source_entries(commit: drillpb.CommitMerge) -> tuple[LogEntry, ...]:
    return tuple(unpack_entry(entry) for entry in commit.entries)
