"""Implements `--force-new-cluster`, which makes a member the only voter in its Raft group at startup.

The member applies its entire log, including entries not known to be committed, because some of them may have been
acknowledged to clients. All other members are removed and can only rejoin with an empty data directory. This happens
on every start with the flag.

The result is written atomically as one snapshot, so a crash leaves either the old or the new membership.
"""

from __future__ import annotations

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.storage import Batch, RaftLog, Storage
from drillyard.emulator.pd import snapshots
from drillyard.emulator.pd.consensus import GROUP
from drillyard.emulator.pd.member import PdMemberIdentity
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.raft.types import Configuration, SnapshotMeta
from drillyard.wire import drillpb


def force_new_group(storage: Storage, identity: PdMemberIdentity, log: Logger) -> None:
    """Remove all other members from the persisted state. Do nothing if this member has no log or was removed."""
    raft_log, own_id = RaftLog(storage, GROUP), identity.record.id
    loaded, alone = raft_log.load(), Configuration(frozenset((own_id,)))
    meta, cluster = snapshots.load(storage) or (SnapshotMeta(0, 0, alone), ClusterState())
    index, term = meta.index, meta.term
    for entry in loaded.entries:
        if entry.index > index:
            cluster.apply(entry.data)
            index, term = entry.index, entry.term
    if not index or own_id in cluster.removed_members:
        return
    for member_id in sorted({*identity.first, *identity.joined_to, *cluster.members} - {own_id}):
        cluster.apply(drillpb.PdCommand(remove_member=member_id).SerializeToString())
    batch = Batch()
    snapshots.save(batch, SnapshotMeta(index, term, alone), cluster)
    raft_log.compact(batch, index)
    storage.write(batch)
    storage.sync()
    ids = {"cluster-id": f"{identity.group_id:x}", "local-member-id": f"{own_id:x}"}
    log.info("forcing restart member", **ids, **{"commit-index": index})
