"""Exchanges unsafe recovery plans and reports with PD.

PD sends a plan in a store heartbeat response, and the store sends its report with the next heartbeat.
"""

from __future__ import annotations

import asyncio
import contextlib

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.store.recovery import RecoveryLogLine, StoreRecovery
from drillyard.emulator.store.recovery_plans import ForceLeaderPlan, RepairPlan, ReplicaState
from drillyard.emulator.tikv.records import pack_region, unpack_region
from drillyard.wire import eraftpb, pdpb, raft_serverpb

ROUNDS_AFTER_PLAN = 5


class RecoveryExchange:
    def __init__(self, recovery: StoreRecovery, log: Logger) -> None:
        self._recovery = recovery
        self._log = log
        self._report: pdpb.StoreReport | None = None
        self._has_report = asyncio.Event()
        self._is_working = False
        self._rounds_left = 0
        recovery.on_line, recovery.on_report = self._log_line, self._queue_report

    def handle_response(self, answer: pdpb.StoreHeartbeatResponse) -> None:
        if answer.HasField("recovery_plan"):
            self._is_working, self._rounds_left = True, ROUNDS_AFTER_PLAN
            self._recovery.begin(unpack_recovery_plan(answer.recovery_plan))
        elif self._rounds_left and not self._is_working:
            self._rounds_left -= 1

    @property
    def may_have_ended(self) -> bool:
        """True if an unsafe recovery may have just finished.

        PD silently drops cached regions at the end of a recovery, so the store must report its regions again.
        """
        return self._rounds_left > 0 and not self._is_working

    def take_report(self) -> pdpb.StoreReport | None:
        report, self._report = self._report, None
        self._has_report.clear()
        return report

    async def wait_for_next_heartbeat(self, seconds: float) -> None:
        """Sleep until the next store heartbeat is due, waking early if a recovery report is ready."""
        if not self._is_working and self._report is None:
            await asyncio.sleep(seconds)
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._has_report.wait()

    def _queue_report(self, step: int, states: tuple[ReplicaState, ...]) -> None:
        self._report, self._is_working = pack_report(step, states), False
        self._has_report.set()

    def _log_line(self, line: RecoveryLogLine) -> None:
        (self._log.warn if line.is_warning else self._log.info)(line.message, **line.fields)


def unpack_recovery_plan(plan: pdpb.RecoveryPlan) -> ForceLeaderPlan | RepairPlan:
    if plan.HasField("force_leader"):
        forced = plan.force_leader
        return ForceLeaderPlan(plan.step, frozenset(forced.failed_stores), tuple(forced.enter_force_leaders))
    demotes = tuple((demote.region_id, frozenset(peer.id for peer in demote.failed_voters)) for demote in plan.demotes)
    return RepairPlan(plan.step, tuple(map(unpack_region, plan.creates)), tuple(plan.tombstones), demotes)


def pack_report(step: int, states: tuple[ReplicaState, ...]) -> pdpb.StoreReport:
    return pdpb.StoreReport(step=step, peer_reports=map(_pack_state, states))


def _pack_state(state: ReplicaState) -> pdpb.PeerReport:
    hard = eraftpb.HardState(term=state.hard_state.term, vote=state.hard_state.vote, commit=state.hard_state.commit)
    return pdpb.PeerReport(
        raft_state=raft_serverpb.RaftLocalState(hard_state=hard, last_index=state.last_index),
        region_state=raft_serverpb.RegionLocalState(region=pack_region(state.region)),
        is_force_leader=state.is_force_leader,
        has_commit_merge=state.has_commit_merge,
    )
