"""Find the log index that a replica must apply before it can advance its resolved timestamp.

Once that index is applied, the replica's locks reveal every transaction that can still commit at or before the new
resolved timestamp.

Each store first records the timestamp as a read and then reports the Raft positions of its replicas. A leader counts
as confirmed if a quorum of its peers has seen no term later than the leader's. Any future leader fetches a newer
timestamp from PD before it chooses commit timestamps, so the confirmed leader's commit index covers all such
transactions. Hibernating regions are not woken.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.raft.configuration import has_quorum
from drillyard.emulator.store.replica import Replica
from drillyard.wire import drillpb


def peer_position(replica: Replica) -> drillpb.PeerPosition:
    raft, epoch = replica.raft, replica.region.epoch
    return drillpb.PeerPosition(
        peer_id=replica.me.id,
        term=raft.term,
        version=epoch.version,
        conf_ver=epoch.conf_ver,
        leader_commit=raft.commit if raft.has_committed_in_term else 0,
    )


def required_applied_index(replica: Replica, positions: Mapping[int, drillpb.PeerPosition]) -> int | None:
    """Return the log index that the replica must apply before it advances its resolved timestamp.

    This is the commit index of a leader that a quorum has confirmed and that has the same epoch as the replica.
    Return None if there is no such leader. `positions` is keyed by peer id.
    """
    epoch = replica.region.epoch
    known = [positions[peer.id] for peer in replica.region.peers if peer.id in positions]
    for leader in known:
        if leader.leader_commit and (leader.version, leader.conf_ver) == (epoch.version, epoch.conf_ver):
            agreeing = {each.peer_id for each in known if each.term <= leader.term}
            if has_quorum(replica.raft.configuration, agreeing):
                return leader.leader_commit
    return None
