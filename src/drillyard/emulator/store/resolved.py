"""Which entry a replica must have applied before its locks show every transaction that can commit by some time. Pure.

All stores are asked for the positions of their replicas, after they have registered the timestamp as read. A leader is
confirmed when a quorum knows no later term. A later leader then asks PD for a later timestamp before it chooses any. So
what can commit by the timestamp is in the entries that the confirmed leader has committed. No region is woken for this.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.raft.configuration import has_quorum
from drillyard.emulator.store.replica import Replica
from drillyard.wire import drillpb


def position_of(replica: Replica) -> drillpb.PeerPosition:
    raft, epoch = replica.raft, replica.region.epoch
    return drillpb.PeerPosition(
        peer_id=replica.me.id,
        term=raft.term,
        version=epoch.version,
        conf_ver=epoch.conf_ver,
        leader_commit=raft.commit if raft.knows_commit else 0,
    )


def needed_index(replica: Replica, positions: Mapping[int, drillpb.PeerPosition]) -> int | None:
    """None if no leader of the region, as it is here, is confirmed. `positions` are by peer."""
    epoch = replica.region.epoch
    known = [positions[peer.id] for peer in replica.region.peers if peer.id in positions]
    for leader in known:
        if leader.leader_commit and (leader.version, leader.conf_ver) == (epoch.version, epoch.conf_ver):
            agreeing = {each.peer_id for each in known if each.term <= leader.term}
            if has_quorum(replica.raft.configuration, agreeing):
                return leader.leader_commit
    return None
