"""A simulated PD member, which replaces the I/O layer in `emulator.pd`.

It runs the production code for Raft replication, the replicated state, the coordinator and the timestamp oracle, and
follows the same rules as the real I/O layer. A leader starts serving once the first entry of its term is applied. It
grants a timestamp only after a quorum has confirmed its leadership, and it discards all leader state when it steps
down.

Each request carries a reply callback. Requests that are in flight when leadership is lost get no reply.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.config import CurrentSettings
from drillyard.emulator.placement.coordinator import (
    TSO_WINDOW_MS,
    Coordinator,
    LeaderCandidate,
    Proposal,
    build_lead_command,
    read_leadership_start,
)
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import SnapshotPolicy
from drillyard.emulator.placement.timestamps import TimestampOracle
from drillyard.emulator.raft.types import Configuration, LogEntry, ProposalDropped, RaftRole
from drillyard.emulator.simulation.group_members import GROUP, GroupMember
from drillyard.emulator.simulation.shared_state import TICK_US, SharedState
from drillyard.emulator.simulation.world import MILLISECOND_US
from drillyard.wire import drillpb, metapb, pdpb

POLICY = SnapshotPolicy(snapshot_every=40, log_kept=8)
TSO_RESERVE_MS = 1000
PATROL_US = 500 * MILLISECOND_US
EPOCH_US = 1_700_000_000_000_000
CLUSTER_ID = 7


class PdReply(Struct, frozen=True):
    """A reply from a PD member.

    The leader sets `term` to its Raft term. Any other member sets `term` to 0 and puts a leader hint in `leader`.
    """

    term: int
    leader: int
    value: Any = None
    refusal: str = ""


Reply = Callable[[PdReply], None]


class PdLeaderState:
    """State that a PD member only has while it is the leader."""

    def __init__(self, coordinator: Coordinator, oracle: TimestampOracle, term: int) -> None:
        self.coordinator = coordinator
        self.oracle = oracle
        self.term = term
        self.is_raising = False
        self.waiting: list[Callable[[], None]] = []  # requests waiting for the timestamp upper bound to be raised


class SimulatedPd(GroupMember):
    def __init__(
        self,
        number: int,
        shared: SharedState,
        pds: Mapping[int, SimulatedPd],
        send_to_store: Callable[[SimulatedPd, int, pdpb.RegionHeartbeatResponse], None],
    ) -> None:
        super().__init__(f"pd{number}", number, shared.network, pds, TICK_US)
        self.offset_us = 0  # injected wall-clock offset
        self.leader_state: PdLeaderState | None = None
        self._shared = shared
        self._pds = pds
        self._send_to_store = send_to_store

    # ---- lifecycle ----

    def start(self) -> None:
        self.leader_state = None
        self.load(Configuration(frozenset(self._pds)), self._shared.pd_raft, POLICY)
        self.call_later(self.world.random.below(PATROL_US), self._patrol_regions)
        if self.number == 1 and not self.raft.last_index:
            self.raft.campaign()
            self.wake()

    def crash(self) -> int:
        self.leader_state = None
        return super().crash()

    @property
    def now_ns(self) -> int:
        return (EPOCH_US + self.world.now_us + self.offset_us) * 1000

    # ---- requests from stores and clients ----

    def _build_reply(self, value: Any = None, refusal: str = "") -> PdReply:
        if self.leader_state is None:
            return PdReply(0, self.raft.leader if self.raft.leader != self.number else 0)
        return PdReply(self.leader_state.term, self.number, value, refusal)

    def on_store_heartbeat(self, stats: pdpb.StoreStats, reply: Reply) -> None:
        refusal = None
        if self.leader_state is not None:
            refusal = self.leader_state.coordinator.on_store_heartbeat(stats, self.now_ns)
            self._process_output()
        reply(self._build_reply(refusal="" if refusal is None else refusal.message))

    def on_region_heartbeat(self, request: pdpb.RegionHeartbeatRequest, reply: Reply) -> None:
        if self.leader_state is None or request.leader.store_id not in self.cluster.stores:
            reply(self._build_reply(refusal="no such store"))
            return
        self.leader_state.coordinator.on_region_heartbeat(request, self.now_ns)
        self._process_output()

    def on_alloc_ids(self, count: int, reply: Reply) -> None:
        """Reply with `count` new ids, or with an error if that many are not available yet."""
        ids = self.allocate_ids(count)
        reply(self._build_reply(ids, "" if ids else "no ids available"))

    def allocate_ids(self, count: int) -> tuple[int, ...]:
        leader_state = self.leader_state
        if leader_state is None:
            return ()
        ids = tuple(leader_state.coordinator.allocate_id() for _ in range(count))
        self._process_output()
        for given in ids:
            if given:
                self._shared.witness.check_unique_id(given)
        return ids if all(ids) else ()

    def ask_split(self, region: metapb.Region, count: int, reply: Reply) -> None:
        """Allocate the ids for a split: one for each new region and one for each of its peers."""
        if stale := self.cluster.regions.staleness_error(region):
            reply(self._build_reply(refusal=stale))
            return
        width = 1 + len(region.peers)
        ids = self.allocate_ids(count * width)
        if self.leader_state is not None and ids:
            self.leader_state.coordinator.placement.record_split([region.id, *ids[::width]], self.now_ns)
        reply(self._build_reply(ids, "" if ids else "no ids available"))

    def is_bootstrapped(self, reply: Reply) -> None:
        reply(self._build_reply(self.cluster.bootstrapped))

    def submit(self, command: drillpb.PdCommand, reply: Reply) -> None:
        """Propose a command to PD's replicated state, and reply with its outcome."""
        if self.leader_state is None:
            reply(self._build_reply())
            return

        def on_outcome(outcome: CommandOutcome | None) -> None:
            if outcome is not None:
                refusal = outcome.refusal
                reply(self._build_reply(outcome.value, "" if refusal is None else refusal.message))

        self._propose(command, on_outcome)

    def locate_region(self, key: bytes, reply: Reply) -> None:
        """Reply with the region that contains `key`, and with the region's leader if it is known."""
        found = None
        if self.leader_state is not None:
            region = self.cluster.regions.find(key)
            if region is not None:
                found = (region, self.leader_state.coordinator.reports.leader_of(region))
        reply(self._build_reply(found))

    def find_regions(self, ids: tuple[int, ...], key: bytes, reply: Reply) -> None:
        """Reply with the known regions among `ids`, and the region that contains `key`."""
        regions = self.cluster.regions
        known = [found for region_id in ids if (found := regions.get(region_id)) is not None]
        reply(self._build_reply((known, regions.find(key)) if self.leader_state is not None else None))

    def timestamp(self, count: int, floor: tuple[int, int], reply: Reply) -> None:
        leader_state = self.leader_state
        if leader_state is None:
            reply(self._build_reply())
            return
        self._confirm_leadership(lambda: self._grant_timestamp(leader_state, count, floor, reply))

    def _grant_timestamp(self, leader_state: PdLeaderState, count: int, floor: tuple[int, int], reply: Reply) -> None:
        if self.leader_state is not leader_state:
            return
        now_ms = self.now_ns // 10**6
        stamp = leader_state.oracle.allocate(count, now_ms)
        if stamp is None:
            leader_state.waiting.append(lambda: self._grant_timestamp(leader_state, count, floor, reply))
            self._raise_timestamp_bound(leader_state, now_ms)
            return
        if leader_state.oracle.is_near_bound(now_ms, TSO_RESERVE_MS):
            self._raise_timestamp_bound(leader_state, now_ms)
        value = (stamp.physical, stamp.logical)
        self._shared.witness.check_timestamp(value, floor)
        reply(self._build_reply(value))

    def _raise_timestamp_bound(self, leader_state: PdLeaderState, now_ms: int) -> None:
        if leader_state.is_raising:
            return
        leader_state.is_raising = True

        def on_outcome(outcome: CommandOutcome | None) -> None:
            leader_state.is_raising = False
            if outcome is not None:
                leader_state.oracle.extend_upper_bound(outcome.value)
                waiting, leader_state.waiting = leader_state.waiting, []
                for call in waiting:
                    call()

        bound_ms = leader_state.oracle.next_bound(now_ms, TSO_WINDOW_MS)
        self._propose(drillpb.PdCommand(raise_bound_ms=bound_ms), on_outcome)

    # ---- leadership ----

    def role_changed(self) -> None:
        if self.leader_state is not None and (
            not self.replication.is_leader or self.raft.term != self.leader_state.term
        ):
            self.world.log(f"{self} is no longer the PD leader")
            self.leader_state = None
        if self.replication.is_leader and self.leader_state is None:
            self._shared.witness.check_leader(GROUP, self.raft.term, self.number)
            command = build_lead_command(LeaderCandidate(self.number, CLUSTER_ID), self.raft.term, self.now_ns // 10**6)
            self._propose(command, partial(self._begin_leadership, self.raft.term))
            self.world.failpoint("PD election", self)

    def _begin_leadership(self, term: int, outcome: CommandOutcome | None) -> None:
        if outcome is None or self.raft.term != term or self.raft.role is not RaftRole.LEADER:
            return
        start = read_leadership_start(outcome, self.cluster)
        settings = CurrentSettings(self._shared.pd_settings, lambda: self.cluster.settings)
        coordinator = Coordinator(self.cluster, settings, start.ids)
        self.leader_state = PdLeaderState(coordinator, TimestampOracle(start.first_ms, start.bound_ms), term)
        self.world.log(f"{self} leads PD in term {term}")

    def _patrol_regions(self) -> None:
        delay_us = PATROL_US
        if self.leader_state is not None:
            if self.leader_state.coordinator.tick(self.now_ns):
                delay_us = 1
            self._process_output()
        self.call_later(delay_us, self._patrol_regions)

    def _process_output(self) -> None:
        leader_state = self.leader_state
        if leader_state is None:
            return
        output = leader_state.coordinator.take_output()
        for note in output.notes:
            if note.message != "send schedule command":
                self.world.log(f"{self}: {note.message} {_format_fields(note.fields)}")
        for proposal in output.proposals:
            self._propose(proposal.command, partial(self._on_proposal_done, leader_state, proposal))
        for send in output.sends:
            self._send_to_store(self, send.store_id, send.response)
        if output.wants_tick:
            self.call_soon(self._tick_coordinator)

    def _tick_coordinator(self) -> None:
        if self.leader_state is not None:
            self.leader_state.coordinator.tick(self.now_ns)
            self._process_output()

    def _on_proposal_done(
        self, leader_state: PdLeaderState, proposal: Proposal, outcome: CommandOutcome | None
    ) -> None:
        if outcome is None:
            leader_state.coordinator.on_proposal_dropped(proposal)
        elif self.leader_state is leader_state:
            leader_state.coordinator.on_proposal_applied(proposal, outcome, self.now_ns)
            self._process_output()

    # ---- Raft replication ----

    def _propose(self, command: drillpb.PdCommand, done: Callable[[CommandOutcome | None], None]) -> None:
        def on_outcome(outcome: object) -> None:
            done(outcome if isinstance(outcome, CommandOutcome) else None)

        try:
            self.replication.propose(command.SerializeToString(), None, on_outcome)
        except ProposalDropped:
            done(None)

    def _confirm_leadership(self, call: Callable[[], None]) -> None:
        self.replication.confirm_leadership(lambda leads: call() if leads else None, reads_state=False)

    def entry_applied(self, entry: LogEntry, outcome: CommandOutcome) -> None:
        self._shared.witness.check_pd_state(self.name, entry.index, self.cluster)


def _format_fields(fields: dict[str, Any]) -> str:
    """Format log fields as name=value pairs, omitting the details of scheduling operators."""
    return " ".join(f"{name}={str(value).partition(' (kind:')[0]}" for name, value in fields.items())
