"""Converts PD's region heartbeat responses into scheduling steps for the store."""

from __future__ import annotations

from drillyard.emulator.raft.types import ChangeKind
from drillyard.emulator.store.commands import unpack_peer
from drillyard.emulator.store.region import PeerChange
from drillyard.emulator.store.steps import ChangePeers, Merge, RegionStep, Split, TransferLeader, UnsupportedStep
from drillyard.emulator.tikv.records import unpack_epoch, unpack_region
from drillyard.wire import metapb, pdpb


def unpack_step(answer: pdpb.RegionHeartbeatResponse) -> RegionStep | None:
    """Return the scheduling step in a heartbeat response, or None if the response is only a keepalive."""
    action = _unpack_action(answer)
    if action is None:
        return None
    return RegionStep(answer.region_id, unpack_epoch(answer.region_epoch), answer.target_peer.id, action)


def step_label(step: RegionStep) -> str:
    """Return the label that TiKV's metrics use for this type of step."""
    match step.action:
        case ChangePeers():
            return "change peer"
        case TransferLeader():
            return "transfer leader"
        case Split():
            return "split region"
        case Merge():
            return "merge"
        case UnsupportedStep(name):
            return name


def _unpack_action(
    answer: pdpb.RegionHeartbeatResponse,
) -> ChangePeers | TransferLeader | Split | Merge | UnsupportedStep | None:
    if answer.HasField("change_peer_v2"):
        return ChangePeers(tuple(_unpack_peer_change(change) for change in answer.change_peer_v2.changes))
    if answer.HasField("change_peer"):
        return ChangePeers((_unpack_peer_change(answer.change_peer),))
    if answer.HasField("transfer_leader"):
        peer = answer.transfer_leader.peer
        return TransferLeader(unpack_peer(peer if peer.id else _first_transfer_target(answer.transfer_leader)))
    if answer.HasField("split_region"):
        return Split(tuple(answer.split_region.keys))
    if answer.HasField("merge"):
        return Merge(unpack_region(answer.merge.target))
    if "switch_witnesses" in answer.DESCRIPTOR.fields_by_name and answer.HasField("switch_witnesses"):
        return UnsupportedStep("switch witnesses")
    return None


def _first_transfer_target(transfer: pdpb.TransferLeader) -> metapb.Peer:
    return transfer.peers[0] if transfer.peers else transfer.peer


def _unpack_peer_change(change: pdpb.ChangePeer) -> PeerChange:
    return PeerChange(ChangeKind(change.change_type), unpack_peer(change.peer))
