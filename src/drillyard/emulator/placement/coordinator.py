"""The PD leader's state machine: turns heartbeats and requests into Raft proposals, store responses and log messages.

A driver, either the server's I/O layer (`leadership`) or a simulation, passes in heartbeats, command outcomes and
ticks together with the current time. After each call, the driver collects a `CoordinatorOutput` and executes its
contents in any order.

Region metadata always comes from the replicated state. A heartbeat with new metadata is processed only after that
metadata has been committed and applied. The coordinator is discarded when the member loses leadership, because the
stores report everything again to the next leader.

This module does not handle streams, clocks or timestamp allocation. Scheduling decisions are made in `placement`.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Set
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.emulator.placement.cluster import ClusterState, store_state_name
from drillyard.emulator.placement.config import LABEL_PROPERTY, CurrentSettings, initial_label_properties
from drillyard.emulator.placement.config_schema import CONFIG_FIELDS
from drillyard.emulator.placement.events import PdEventCounters
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.hotspots import READ, SHORTEST_REPORT_S, WRITE, HotPeerCache, TrafficReport
from drillyard.emulator.placement.operators import OperatorState, PlacementOperator
from drillyard.emulator.placement.outcomes import CommandOutcome, Refusal
from drillyard.emulator.placement.placement import PlacementScheduler
from drillyard.emulator.placement.recovery.cleanup import find_conflicting_regions
from drillyard.emulator.placement.recovery.stages import UnsafeRecovery
from drillyard.emulator.placement.schedulers import STATE_PREFIX
from drillyard.emulator.placement.settings import PlacementSettings, unpersisted_settings
from drillyard.emulator.placement.store_removal import StoreRemovalTracker
from drillyard.emulator.placement.views import format_operator as operator_text
from drillyard.wire import drillpb, metapb, pdpb

ID_WINDOW = 1000
ID_RESERVE = 100  # reserve the next block of ids when only this many remain
TSO_WINDOW_MS = 3000
CHECK_EVERY_NS = 5 * 10**8
HEARTBEAT_PERSIST_NS = 5 * 10**9  # maximum lag between a store's last heartbeat and its persisted heartbeat time
# When one store's heartbeat time is persisted, the batch also includes every store whose persisted time lags by more
# than this.
HEARTBEAT_PIGGYBACK_NS = HEARTBEAT_PERSIST_NS // 2


class LeaderCandidate(Struct, frozen=True):
    """A member that is about to become PD leader. `fresh_cluster_id` is used only if the cluster has no id yet."""

    member_id: int
    fresh_cluster_id: int
    read_cluster_id: int = 0  # the cluster id that the member read from etcd at startup; 0 if not read yet


class LeadershipStart(Struct, frozen=True):
    """The timestamp range and id range initially reserved for a new PD leader."""

    first_ms: int
    bound_ms: int
    ids: tuple[int, int]
    saved_ms: int  # the timestamp bound saved by the previous leader


def build_lead_command(candidate: LeaderCandidate, term: int, now_ms: int) -> drillpb.PdCommand:
    """Build the first command that a new PD leader proposes.

    Once this command is applied, all earlier entries have been applied too, and the leader may serve requests.
    """
    lead = drillpb.PdLead(
        member_id=candidate.member_id,
        term=term,
        cluster_id=candidate.fresh_cluster_id,
        now_ms=now_ms,
        window_ms=TSO_WINDOW_MS,
        ids=ID_WINDOW,
        begins_keys=True,
        reads_keys=True,
        read_cluster_id=candidate.read_cluster_id,
    )
    return drillpb.PdCommand(lead=lead)


def read_leadership_start(outcome: CommandOutcome, cluster: ClusterState) -> LeadershipStart:
    """Return the timestamps and ids reserved by a leader's first command. Call right after that command is applied."""
    window = (cluster.ids_end - ID_WINDOW, cluster.ids_end)
    return LeadershipStart(outcome.value, outcome.value + TSO_WINDOW_MS, window, outcome.answer)


class Proposal(Struct, frozen=True):
    """A command to propose to Raft.

    The driver must report back by calling `on_proposal_applied` with the outcome, or `on_proposal_dropped` if the
    outcome is unknown.
    """

    command: drillpb.PdCommand
    heartbeat: pdpb.RegionHeartbeatRequest | None = None  # the heartbeat to process once the command is applied


class StoreResponse(Struct, frozen=True):
    """A heartbeat response for the store that leads a region.

    The response is delayed or dropped if the store has no open heartbeat stream.
    """

    store_id: int
    response: pdpb.RegionHeartbeatResponse


class CoordinatorLogMessage(Struct, frozen=True):
    """A message for PD's log file."""

    message: str
    fields: dict[str, Any]
    is_warning: bool = False


class CoordinatorOutput(Struct):
    """The actions that the coordinator's driver must perform."""

    proposals: list[Proposal] = field(default_factory=list)
    sends: list[StoreResponse] = field(default_factory=list)
    notes: list[CoordinatorLogMessage] = field(default_factory=list)
    wants_tick: bool = False  # tick immediately instead of waiting for the timer


class Coordinator:
    def __init__(self, cluster: ClusterState, settings: CurrentSettings, ids: tuple[int, int]) -> None:
        self.cluster = cluster
        self.settings = settings
        self.reports = HeartbeatCache()
        self.placement = PlacementScheduler(cluster, self.reports, self._placement_settings, self.allocate_id)
        self.recovery: UnsafeRecovery | None = None  # the current or most recent recovery
        self._stages_logged = 0
        self.departures = StoreRemovalTracker()
        self.events = PdEventCounters()
        self._checked_ns = 0
        self._has_persisted_settings = False
        self.written, self.read = HotPeerCache(WRITE), HotPeerCache(READ)
        self.placement.flows.set_statistics(self.written, self.read)
        self._next_id, self._ids_end = ids
        self._is_requesting_ids = False
        self._heartbeats_in_flight: Counter[int] = Counter()  # region id -> number of heartbeat proposals in flight
        self._proposed_heartbeat_ns: dict[int, int] = {}  # store id -> last heartbeat time proposed to Raft
        self._output = CoordinatorOutput()

    def take_output(self) -> CoordinatorOutput:
        """Return and clear the pending output. Call this after every call to the coordinator or its `placement`."""
        self._take_operator_changes()
        self._take_scheduler_changes()
        self._log_recovery_stages()
        taken, self._output = self._output, CoordinatorOutput()
        return taken

    # ---- commands ----

    def on_proposal_applied(self, proposal: Proposal, outcome: CommandOutcome, now_ns: int) -> None:
        """Handle the outcome of a proposal that has been applied."""
        if proposal.command.HasField("allot_ids"):
            self._accept_id_window(outcome.value)
        if proposal.command.HasField("forget_region"):
            self.reports.remove_region(proposal.command.forget_region)
        if proposal.heartbeat is None:
            return
        self._finish_heartbeat_proposal(proposal.heartbeat)
        if outcome.refusal is not None:
            self._reject_heartbeat(proposal.heartbeat, outcome.refusal.message)
            return
        for region_id in outcome.covered:
            self.reports.remove_region(region_id)
        self._apply_heartbeat(proposal.heartbeat, now_ns)

    def on_proposal_dropped(self, proposal: Proposal) -> None:
        """Clean up after a leader change has dropped a proposal or left its outcome unknown."""
        if proposal.command.HasField("allot_ids"):
            self._is_requesting_ids = False
        if proposal.heartbeat is not None:
            self._finish_heartbeat_proposal(proposal.heartbeat)

    def _finish_heartbeat_proposal(self, heartbeat: pdpb.RegionHeartbeatRequest) -> None:
        region_id = heartbeat.region.id
        self._heartbeats_in_flight[region_id] -= 1
        if not self._heartbeats_in_flight[region_id]:
            del self._heartbeats_in_flight[region_id]

    # ---- ids ----

    def allocate_id(self) -> int:
        """Allocate a cluster-unique id, or return 0 if the reserved ids have run out."""
        if self._ids_end - self._next_id <= ID_RESERVE:
            self.request_id_window()
        if self._next_id == self._ids_end:
            return 0
        self._next_id += 1
        return self._next_id - 1

    def request_id_window(self) -> None:
        if not self._is_requesting_ids:
            self._is_requesting_ids = True
            self._output.proposals.append(Proposal(drillpb.PdCommand(allot_ids=ID_WINDOW)))

    def _accept_id_window(self, end: int) -> None:
        self._is_requesting_ids = False
        if self._ids_end != end - ID_WINDOW:
            # the new block of ids is not adjacent, so skip the rest of the old block
            self._next_id = end - ID_WINDOW
        self._ids_end = end

    # ---- stores ----

    def store_state(self, store: metapb.Store, now_ns: int) -> str:
        with_heartbeat = metapb.Store(state=store.state, last_heartbeat=self.reports.last_heartbeat_ns(store))
        return store_state_name(with_heartbeat, now_ns, self.settings.max_store_down_time_ns())

    def on_store_heartbeat(self, stats: pdpb.StoreStats, now_ns: int) -> Refusal | None:
        """Process a store heartbeat. Return the error if the store is unknown or a tombstone."""
        store = self.cluster.stores.get(stats.store_id)
        if store is None:
            return Refusal(pdpb.UNKNOWN, f"store {stats.store_id} not found")
        if store.state == metapb.Tombstone:
            return Refusal(pdpb.STORE_TOMBSTONE, "store is tombstone")
        if store.id not in self.reports.stores or self.store_state(store, now_ns) != "Up":
            self._log("store is up", store_id=store.id, store_address=store.address)
            self._output.wants_tick = True
        self.reports.on_store_heartbeat(stats, now_ns)
        self._record_reads(stats, now_ns)
        if now_ns - self._persisted_heartbeat_ns(store) > HEARTBEAT_PERSIST_NS:
            self._persist_heartbeat_times()
        return None

    def _persist_heartbeat_times(self) -> None:
        """Persist the heartbeat times of all stores in one batch, because Raft round trips are expensive."""
        for store in self.cluster.stores.values():
            heartbeat_ns = self.reports.last_heartbeat_ns(store)
            if heartbeat_ns - self._persisted_heartbeat_ns(store) > HEARTBEAT_PIGGYBACK_NS:
                self._proposed_heartbeat_ns[store.id] = heartbeat_ns
                beat = drillpb.PdStoreBeat(store_id=store.id, at_ns=heartbeat_ns)
                self._output.proposals.append(Proposal(drillpb.PdCommand(store_beat=beat)))

    def _persisted_heartbeat_ns(self, store: metapb.Store) -> int:
        return max(store.last_heartbeat, self._proposed_heartbeat_ns.get(store.id, 0))

    def _record_reads(self, stats: pdpb.StoreStats, now_ns: int) -> None:
        span = stats.interval.end_timestamp - stats.interval.start_timestamp
        for stat in stats.peer_stats:
            region = self.cluster.regions.get(stat.region_id)
            report = self.reports.regions.get(stat.region_id)
            if region is not None and report is not None:
                flow = TrafficReport(stat.read_bytes, stat.read_keys, span, now_ns)
                self.read.on_heartbeat(region, report.leader, stats.store_id, flow)

    # ---- unsafe recovery ----

    @property
    def is_recovering(self) -> bool:
        return self.recovery is not None and self.recovery.is_running

    def _placement_settings(self) -> PlacementSettings:
        settings = self.settings.placement_settings()
        return replace(settings, halt_scheduling=True) if self.is_recovering else settings

    def begin_recovery(self, failed: Set[int], timeout_s: int, now_ns: int) -> None:
        """Start an unsafe recovery. The stores in `failed` must already be tombstones.

        If `failed` is empty, every store that is a tombstone, physically destroyed or unknown to PD is treated as
        failed.
        """
        stores = self.cluster.stores.values()
        alive = [store.id for store in stores if store.state != metapb.Tombstone and not store.physically_destroyed]
        self.recovery, self._stages_logged = UnsafeRecovery(failed, alive, self.allocate_id, now_ns, timeout_s), 0

    def recovery_plan(self, request: pdpb.StoreHeartbeatRequest, now_ns: int) -> pdpb.RecoveryPlan | None:
        """Process the unsafe recovery report in a store heartbeat. Return the store's next recovery plan, if any."""
        if self.recovery is None or not self.recovery.is_running:
            return None
        report = request.store_report if request.HasField("store_report") else None
        plan = self.recovery.on_heartbeat(request.stats.store_id, report, now_ns)
        if self.recovery.result is not None:
            for region_id in find_conflicting_regions(self.recovery.result, self.cluster.regions, self.reports):
                self._output.proposals.append(Proposal(drillpb.PdCommand(forget_region=region_id)))
        return plan

    def _log_recovery_stages(self) -> None:
        if self.recovery is not None:
            for stage in self.recovery.history[self._stages_logged :]:
                self._log(json.dumps(stage, separators=(",", ":")))
            self._stages_logged = len(self.recovery.history)

    # ---- regions ----

    def on_region_heartbeat(self, request: pdpb.RegionHeartbeatRequest, now_ns: int) -> None:
        """Process a region heartbeat, first replicating the region's metadata through Raft if it has changed.

        While an earlier heartbeat for the region is in flight, later heartbeats also go through Raft. Otherwise the
        older data would be applied last.
        """
        self.events.count_heartbeat(self.cluster.stores.get(request.leader.store_id), "recv")
        regions = self.cluster.regions
        if regions.get(request.region.id) == request.region and not self._heartbeats_in_flight[request.region.id]:
            self._apply_heartbeat(request, now_ns)
        elif stale := regions.staleness_error(request.region):
            self._reject_heartbeat(request, stale)
        else:
            self._heartbeats_in_flight[request.region.id] += 1
            self._output.proposals.append(Proposal(drillpb.PdCommand(put_region=request.region), request))

    def _apply_heartbeat(self, request: pdpb.RegionHeartbeatRequest, now_ns: int) -> None:
        if self.reports.is_outdated(request):
            self._reject_heartbeat(request, f"region is stale: term {request.term} of region {request.region.id}")
            return
        self.events.count_heartbeat(self.cluster.stores.get(request.leader.store_id), "ok")
        self.reports.on_region_heartbeat(request)
        span = request.interval.end_timestamp - request.interval.start_timestamp
        flow = TrafficReport(request.bytes_written, request.keys_written, span, now_ns)
        for peer in request.region.peers if span >= SHORTEST_REPORT_S else ():
            self.written.on_heartbeat(request.region, request.leader, peer.store_id, flow)
        self.placement.on_heartbeat(request.region.id, now_ns)

    def _reject_heartbeat(self, request: pdpb.RegionHeartbeatRequest, message: str) -> None:
        response = pdpb.RegionHeartbeatResponse(target_peer=request.leader)
        response.header.error.CopyFrom(pdpb.Error(type=pdpb.UNKNOWN, message=message))
        self.events.count_heartbeat(self.cluster.stores.get(request.leader.store_id), "err")
        self._send(request.leader.store_id, response)
        fields = {"region_id": request.region.id, "error": message}
        self._output.notes.append(CoordinatorLogMessage("region heartbeat refused", fields, is_warning=True))

    # ---- periodic work ----

    def tick(self, now_ns: int) -> bool:
        """Run the periodic work that is due: resending steps, checking regions and balancing the cluster.

        Each call does only a small amount of work. Return True if the caller should call again soon.
        """
        if now_ns - self._checked_ns >= CHECK_EVERY_NS:
            self._checked_ns = now_ns
            self._check_cluster(now_ns)
        return self.placement.tick(now_ns)

    def _check_cluster(self, now_ns: int) -> None:
        """Drop stale region statistics, check the stores being removed and persist the initial settings."""
        if len(self.reports.regions) > len(self.cluster.regions):
            self.reports.prune_regions(self.cluster)
        for hot in (self.written, self.read):
            hot.prune(self.cluster.regions.get, now_ns)
        for command in self.departures.check(self.cluster, self.reports, now_ns):
            self._output.proposals.append(Proposal(command))
        if self.cluster.bootstrapped and not self._has_persisted_settings:
            self._persist_initial_settings()

    def _persist_initial_settings(self) -> None:
        """Persist the first PD leader's settings. As in the real PD, they then override the configuration files."""
        self._has_persisted_settings = True
        options, kept = self.settings.options, self.cluster.settings
        first = unpersisted_settings(options.placing, kept) | {
            name: json.dumps(value)
            for name, value in options.shown.items()
            if name in CONFIG_FIELDS and name not in kept
        }
        if LABEL_PROPERTY not in kept and (labels := initial_label_properties(options)):
            first[LABEL_PROPERTY] = json.dumps(labels)
        if first:
            settings = [drillpb.PdSetting(key=name, value=value) for name, value in first.items()]
            command = drillpb.PdCommand(first_settings=drillpb.PdSettings(settings=settings))
            self._output.proposals.append(Proposal(command))

    # ---- output ----

    def _take_scheduler_changes(self) -> None:
        for change in self.placement.schedulers.take_changes():
            self._log(change.message, store_id=change.store_id)
            setting = drillpb.PdSetting(key=f"{STATE_PREFIX}{change.name}", value=json.dumps(change.args))
            self._output.proposals.append(Proposal(drillpb.PdCommand(setting=setting)))

    def _take_operator_changes(self) -> None:
        changes = self.placement.controller.take_changes()
        for operator in changes.added:
            self.events.operators[operator.desc, "create"] += 1
            self._log("add operator", region_id=operator.region_id, operator=operator_text(operator))
        for operator in changes.ended:
            self._record_operator_end(operator)
        for dispatch in changes.dispatches:
            self._log(
                "send schedule command", region_id=dispatch.region.id, step=dispatch.step.text, source=dispatch.source
            )
            if dispatch.order is not None:
                response = pdpb.RegionHeartbeatResponse(
                    region_id=dispatch.region.id,
                    region_epoch=dispatch.region.meta.region_epoch,
                    target_peer=dispatch.region.leader,
                )
                response.MergeFrom(dispatch.order)
                self._send(dispatch.region.leader.store_id, response)

    def _record_operator_end(self, operator: PlacementOperator) -> None:
        if not operator.started_ns:
            return  # the operator was rejected before it started
        if operator.status is OperatorState.SUCCESS:
            spent_s = (operator.ended_ns - operator.started_ns) / 10**9
            self.events.operator_finished(operator.desc, spent_s)
        else:
            self.events.operators[operator.desc, _END_METRIC_EVENTS[operator.status]] += 1
        fields = {"region_id": operator.region_id, "operator": operator_text(operator)}
        if operator.reason:
            fields["reason"] = operator.reason
        self._log(_END_LOG_MESSAGES[operator.status], **fields)

    def _send(self, store_id: int, response: pdpb.RegionHeartbeatResponse) -> None:
        response.header.cluster_id = self.cluster.cluster_id
        self._output.sends.append(StoreResponse(store_id, response))

    def _log(self, message: str, **fields: Any) -> None:
        self._output.notes.append(CoordinatorLogMessage(message, fields))


_END_LOG_MESSAGES = {
    OperatorState.SUCCESS: "operator finish",
    OperatorState.CANCELED: "operator canceled",
    OperatorState.REPLACED: "replace old operator",
    OperatorState.TIMEOUT: "operator timeout",
    OperatorState.EXPIRED: "operator expired",
}
_END_METRIC_EVENTS = {
    OperatorState.CANCELED: "cancel",
    OperatorState.REPLACED: "replace",
    OperatorState.TIMEOUT: "timeout",
    OperatorState.EXPIRED: "expire",
}
