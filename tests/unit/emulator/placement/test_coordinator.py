"""Test the PD leader's coordinator step by step, without a clock, sockets or an event loop."""

from __future__ import annotations

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config import CurrentSettings, PdOptions
from drillyard.emulator.placement.coordinator import (
    Coordinator,
    LeaderCandidate,
    StoreResponse,
    build_lead_command,
    read_leadership_start,
)
from drillyard.wire import drillpb, metapb, pdpb

SECOND_NS = 10**9


class Lead:
    """A coordinator whose proposals are applied immediately."""

    def __init__(self) -> None:
        self.cluster = ClusterState()
        outcome = self.cluster.apply(build_lead_command(LeaderCandidate(1, 7), 1, 1000).SerializeToString())
        start = read_leadership_start(outcome, self.cluster)
        self.coordinator = Coordinator(
            self.cluster, CurrentSettings(PdOptions("pd0", "", "", "", "", "", ""), dict), start.ids
        )
        self.now_ns = SECOND_NS

    def drive(self) -> list[StoreResponse]:
        """Apply proposals until the coordinator has no more output, and return the messages that it sent."""
        sends: list[StoreResponse] = []
        while (output := self.coordinator.take_output()).proposals or output.sends:
            sends += output.sends
            for proposal in output.proposals:
                self.coordinator.on_proposal_applied(
                    proposal, self.cluster.apply(proposal.command.SerializeToString()), self.now_ns
                )
        return sends

    def bootstrap(self, stores: int) -> metapb.Region:
        region = metapb.Region(
            id=100,
            region_epoch=metapb.RegionEpoch(version=1, conf_ver=1),
            peers=[metapb.Peer(id=101, store_id=1)],
        )
        first = drillpb.PdBootstrap(store=metapb.Store(id=1, address="a"), region=region)
        self.cluster.apply(drillpb.PdCommand(bootstrap=first).SerializeToString())
        for store_id in range(2, stores + 1):
            store = metapb.Store(id=store_id, address=f"a{store_id}", version="8.1.0")
            self.cluster.apply(drillpb.PdCommand(put_store=store).SerializeToString())
        return region


def test_a_step_follows_a_heartbeat_and_is_repeated_later() -> None:
    lead = Lead()
    region = lead.bootstrap(2)
    for store_id in (1, 2):
        assert lead.coordinator.on_store_heartbeat(pdpb.StoreStats(store_id=store_id), lead.now_ns) is None
    lead.coordinator.on_region_heartbeat(
        pdpb.RegionHeartbeatRequest(region=region, leader=region.peers[0], term=6), lead.now_ns
    )
    (first,) = lead.drive()
    assert first.store_id == 1
    assert first.response.header.cluster_id == 7
    (change,) = first.response.change_peer_v2.changes
    assert change.peer.store_id == 2
    lead.now_ns += 10 * SECOND_NS
    lead.coordinator.tick(lead.now_ns)
    assert [send.response for send in lead.drive()] == [first.response]


def test_region_change_is_scheduled_only_after_it_is_replicated() -> None:
    lead = Lead()
    region = lead.bootstrap(2)
    for store_id in (1, 2):
        lead.coordinator.on_store_heartbeat(pdpb.StoreStats(store_id=store_id), lead.now_ns)
    lead.drive()
    moved = metapb.Region()
    moved.CopyFrom(region)
    moved.region_epoch.conf_ver = 2
    request = pdpb.RegionHeartbeatRequest(region=moved, leader=region.peers[0], term=6)
    lead.coordinator.on_region_heartbeat(request, lead.now_ns)
    output = lead.coordinator.take_output()
    assert not output.sends
    (proposal,) = output.proposals
    assert proposal.command.put_region == moved
    lead.coordinator.on_proposal_applied(
        proposal, lead.cluster.apply(proposal.command.SerializeToString()), lead.now_ns
    )
    assert [send.response.region_epoch.conf_ver for send in lead.drive()] == [2]


def test_heartbeats_stay_in_order_during_a_region_change() -> None:
    """The next heartbeat arrives after the command is applied, but before the coordinator is notified."""
    lead = Lead()
    region = lead.bootstrap(1)
    moved = metapb.Region()
    moved.CopyFrom(region)
    moved.region_epoch.conf_ver = 2
    moved.peers.add(id=102, store_id=2)
    before = pdpb.RegionHeartbeatRequest(region=moved, leader=moved.peers[0], term=6, pending_peers=[moved.peers[1]])
    lead.coordinator.on_region_heartbeat(before, lead.now_ns)
    (proposal,) = lead.coordinator.take_output().proposals
    outcome = lead.cluster.apply(proposal.command.SerializeToString())
    lead.coordinator.on_region_heartbeat(
        pdpb.RegionHeartbeatRequest(region=moved, leader=moved.peers[0], term=6), lead.now_ns
    )
    lead.coordinator.on_proposal_applied(proposal, outcome, lead.now_ns)
    lead.drive()
    assert not lead.coordinator.reports.regions[100].request.pending_peers


def test_exhausted_id_window_is_refilled_once() -> None:
    lead = Lead()
    taken = [lead.coordinator.allocate_id() for _ in range(1001)]
    assert taken[-2:] == [1000, 0]
    output = lead.coordinator.take_output()
    (proposal,) = output.proposals
    lead.coordinator.on_proposal_applied(
        proposal, lead.cluster.apply(proposal.command.SerializeToString()), lead.now_ns
    )
    assert lead.coordinator.allocate_id() == 1001
