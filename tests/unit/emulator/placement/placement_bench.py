"""A hand-built cluster state for running a single checker or scheduler pass."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import count
from typing import Any

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.cluster_view import ClusterView, RegionView
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.hotspots import READ, WRITE, HotPeerCache, TrafficReport
from drillyard.emulator.placement.operators import PlacementOperator
from drillyard.emulator.placement.placement import PlacementScheduler
from drillyard.emulator.placement.schedulers import SchedulerContext
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.wire import drillpb, metapb, pdpb

SECOND_NS = 10**9
HOUR_NS = 3600 * SECOND_NS
GIB = 1 << 30
MIB = 1 << 20
ROLES = {"": metapb.Voter, "L": metapb.Learner, "+": metapb.IncomingVoter, "-": metapb.DemotingVoter}


@dataclass(frozen=True, slots=True)
class Health:
    """The peer health in a region heartbeat. Peers are identified by store ID."""

    pending: tuple[int, ...] = ()
    down: tuple[int, ...] = ()
    leader: int = 0  # 0 means the first peer's store


HEALTHY = Health()


class Bench:
    def __init__(self, **placing: Any) -> None:
        self.now_ns = 10**18
        self.cluster = ClusterState()
        self.cluster.lead = drillpb.PdLead(term=1)
        self.cluster.bootstrapped = True
        self.reports = HeartbeatCache()
        self.placing = PlacementSettings(**placing)
        self.ids = count(1000)
        self.hot = HotPeerCache(WRITE)
        self.placement = PlacementScheduler(self.cluster, self.reports, lambda: self.placing, lambda: next(self.ids))

    def store(self, store_id: int, silent_s: int = 0, state: metapb.StoreState = metapb.Up, **stats: Any) -> None:
        labels = stats.pop("labels", {})
        self.cluster.stores[store_id] = metapb.Store(
            id=store_id,
            state=state,
            node_state=metapb.Removing if state == metapb.Offline else metapb.Serving,
            labels=[metapb.StoreLabel(key=key, value=value) for key, value in labels.items()],
        )
        given = {"capacity": 1000 * GIB, "available": 900 * GIB, **stats}
        self.reports.on_store_heartbeat(pdpb.StoreStats(store_id=store_id, **given), self.now_ns - silent_s * SECOND_NS)

    def stores(self, *store_ids: int, labels: Mapping[int, str] | None = None) -> Bench:
        for store_id in store_ids:
            self.store(store_id, labels={"zone": labels[store_id]} if labels else {})
        return self

    def region(
        self,
        region_id: int,
        peers: str,
        health: Health = HEALTHY,
        size: int = 10,
        keys: tuple[bytes, bytes] = (b"", b""),
    ) -> metapb.Region:
        """Add a region. `peers` lists store IDs with suffixes from `ROLES`, such as "1 2 3L 4+ 5-".

        A peer's ID is 100 times the region ID plus the store ID.
        """
        metas = [
            metapb.Peer(
                id=region_id * 100 + int(text.rstrip("L+-")),
                store_id=int(text.rstrip("L+-")),
                role=ROLES[text.lstrip("0123456789")],
            )
            for text in peers.split()
        ]
        meta = metapb.Region(
            id=region_id,
            start_key=keys[0],
            end_key=keys[1],
            region_epoch=metapb.RegionEpoch(version=5, conf_ver=5),
            peers=metas,
        )
        on = {peer.store_id: peer for peer in metas}
        assert not self.cluster.regions.put(meta)
        self.reports.on_region_heartbeat(
            pdpb.RegionHeartbeatRequest(
                region=meta,
                leader=on[health.leader] if health.leader else metas[0],
                term=6,
                approximate_size=size * MIB,
                approximate_keys=size * 1000,
                pending_peers=[on[store_id] for store_id in health.pending],
                down_peers=[pdpb.PeerStats(peer=on[store_id], down_seconds=4000) for store_id in health.down],
            )
        )
        return meta

    def flow(self, region_id: int, megabytes_s: int) -> None:
        """Report a constant write rate for the region over the last five minutes."""
        meta = self.cluster.regions.get(region_id)
        assert meta is not None
        leader = self.reports.regions[region_id].leader
        for minute in range(5):
            flow = TrafficReport(megabytes_s * MIB * 60, 6000, 60, self.now_ns - (4 - minute) * 60 * SECOND_NS)
            for peer in meta.peers:
                self.hot.on_heartbeat(meta, leader, peer.store_id, flow)
        self.placement.flows.set_statistics(self.hot, HotPeerCache(READ))

    # ---- queries ----

    def cluster_view(self) -> ClusterView:
        return self.placement.cluster_view(self.now_ns)

    def view(self, region_id: int) -> RegionView:
        view = self.cluster_view().region(region_id)
        assert view is not None
        return view

    def wanted(self, region_id: int) -> list[PlacementOperator]:
        """Return the scheduling operators that the checkers create for a region."""
        cluster_view = self.cluster_view()
        region = cluster_view.region(region_id)
        assert region is not None
        return list(self.placement._run_checkers(self.placement.new_region_check(region, cluster_view)))

    def context(self) -> SchedulerContext:
        return self.placement._new_scheduler_context(self.cluster_view())


def summarise(operators: list[PlacementOperator]) -> list[str]:
    """Format each scheduling operator's description and summary as PD does."""
    return [f"{each.desc}: {each.brief}" for each in operators]


def steps(operator: PlacementOperator) -> list[str]:
    return [step.text for step in operator.steps]
