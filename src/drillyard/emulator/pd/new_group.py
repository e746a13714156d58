"""`--force-new-cluster`: a member with data makes itself the only member of its group, before it takes part in it.

Rules: its whole log counts, also entries that it does not know to be agreed on: some of those were acknowledged.
All other members are removed, and can come back only by joining without data. It happens at every start with the flag.
The result is one snapshot, written at once: a crash leaves the old group or the new one.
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
    """Does nothing for a member without a log, or one that was removed."""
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
    snapshots.keep(batch, SnapshotMeta(index, term, alone), cluster)
    raft_log.compact(batch, index)
    storage.write(batch)
    storage.sync()
    ids = {"cluster-id": f"{identity.group_id:x}", "local-member-id": f"{own_id:x}"}
    log.info("forcing restart member", **ids, **{"commit-index": index})
