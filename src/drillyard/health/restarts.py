"""Decides whether each member is being restarted in an orderly way, so that a restart raises no alert.

Callers collect `RestartEvidence`, and `find_restart_states` turns it into one `RestartState` per member. Incidents,
findings and the health report all read that state. It never makes a health check pass.

On a cluster that Drillyard manages, the journal records each restart. An attached cluster has no such record. There,
the sign for a store is that its leaders are evicted. PD members give no sign, so one of them may be down briefly while
the others still have a quorum. A member that goes down again soon after an outage is not restarting but crashing.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from drillyard.health.checks import CheckStatus, HealthCheck, Readiness, has_too_few_replicas
from drillyard.health.replicas import failed_writes, lag_reported_by_pd
from drillyard.model.member import DeployedMember, EndedBy
from drillyard.model.observation import Observation, ObservedStores, Probe
from drillyard.model.topology import Role, quorum

RESTART_S = 120.0  # time for a member to come back, and again for its replicas to catch up
UNANNOUNCED_PD_RESTART_S = 30.0
PD_LEADER_HANDOVER_S = 5.0  # how long timestamps may pause while a PD member is restarting or has just restarted
REPEATED_OUTAGE_S = 600.0  # a second outage within this time is not excused
DRAINED_FRACTION = 0.1  # an evicted store is still handing over while it has more than this share of the mean leaders


class RestartState(StrEnum):
    """How far an orderly restart of a member has got."""

    # Invariants:
    # 1. Every state but NONE needs evidence. A member about which nothing is known is in NONE.
    # 2. A paused member is in NONE, and a member that is not running is in NONE or DOWN.
    # 3. A role's members are all in NONE if two of them are out of service, or if the role cannot spare one.
    # 4. DOWN ends at most RESTART_S after the exit. REJOINING and JUST_STARTED end RESTART_S after the start.
    NONE = "none"
    HANDING_OVER = "handing-over"  # running, while leadership moves for a restart
    DOWN = "down"
    REJOINING = "rejoining"  # running again, and the restart is not known to be over
    JUST_STARTED = "just-started"  # no restart is in progress, but the member may still be starting or catching up

    @property
    def is_in_progress(self) -> bool:
        return self not in (RestartState.NONE, RestartState.JUST_STARTED)

    @property
    def was_interrupted(self) -> bool:
        """True if the restart has taken the member down, whether or not it is back."""
        return self not in (RestartState.NONE, RestartState.HANDING_OVER)


RestartStates = Mapping[str, RestartState]  # by member name


@dataclass(frozen=True, slots=True)
class MemberEvidence:
    """A member's process and, for a store, what PD reports. A fact that could not be read keeps its default."""

    role: Role
    process: DeployedMember | None
    is_evicted: bool = False
    leaders: int = 0
    last_heartbeat: float = 0.0


@dataclass(frozen=True, slots=True)
class RestartEvidence:
    at: float
    members: Mapping[str, MemberEvidence]
    is_rolling: bool = False  # `drillyard restart --rolling` is running
    is_watching: bool = False  # earlier observations show how long an attached member has been down
    is_pd_in_transition: bool = False  # see `PdTransitionAllowance`
    can_move_leaders: bool = False  # PD's settings allow an eviction to make progress


def gather_restart_evidence(seen: Observation) -> dict[str, MemberEvidence]:
    """Return what an observation shows about each member."""
    processes = seen.answers(Probe.PROCESS, DeployedMember)
    listed, names = seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(()), seen.store_names()
    stores = {names[store.store_id]: store for store in listed.stores if store.store_id in names}

    def describe(member: DeployedMember) -> MemberEvidence:
        process = processes.get(member.name)
        if (store := stores.get(member.name)) is None:
            return MemberEvidence(member.role, process)
        is_evicted = store.store_id in listed.evicted
        return MemberEvidence(member.role, process, is_evicted, store.leader_count, store.last_heartbeat)

    return {member.name: describe(member) for member in seen.started.members}


# ---- The state of each member ----


def find_restart_states(evidence: RestartEvidence) -> RestartStates:
    """Return the state of every member."""
    states = dict.fromkeys(evidence.members, RestartState.NONE)
    draining = _find_draining_store(evidence)
    for role in Role:
        known = {name: one.process for name, one in evidence.members.items() if one.role is role and one.process}
        out_of_service = sum(not process.running or process.paused for process in known.values())
        if out_of_service > 1 or len(known) <= quorum(len(known)):
            continue
        for name, process in known.items():
            if process.paused:
                continue
            if not process.is_attached:
                states[name] = _managed_state(evidence, process)
            elif role is Role.PD:
                states[name] = _attached_pd_state(evidence, process)
            else:
                states[name] = _attached_store_state(evidence, evidence.members[name], process, name == draining)
    return states


def _managed_state(evidence: RestartEvidence, process: DeployedMember) -> RestartState:
    was_restarted = process.exit is not None and process.exit.by is EndedBy.RESTART
    if not process.running:
        return RestartState.DOWN if was_restarted and evidence.at - process.ended_at < RESTART_S else RestartState.NONE
    if was_restarted and _has_just_started(evidence, process):
        return RestartState.REJOINING if evidence.is_rolling else RestartState.JUST_STARTED
    # Handing over leadership involves every running member, and can interrupt any query.
    return RestartState.HANDING_OVER if evidence.is_rolling else RestartState.NONE


def _attached_pd_state(evidence: RestartEvidence, process: DeployedMember) -> RestartState:
    if not evidence.is_watching:
        return RestartState.NONE
    if not process.running:
        is_brief = evidence.at - process.ended_at < UNANNOUNCED_PD_RESTART_S
        return RestartState.DOWN if is_brief and not _is_crashing(process) else RestartState.NONE
    if _has_just_started(evidence, process):
        return RestartState.REJOINING
    return RestartState.HANDING_OVER if evidence.is_pd_in_transition else RestartState.NONE


def _attached_store_state(
    evidence: RestartEvidence, store: MemberEvidence, process: DeployedMember, is_draining: bool
) -> RestartState:
    if not process.running:
        was_drained = store.is_evicted and not store.leaders
        is_brief = evidence.at - min(process.ended_at, store.last_heartbeat) < RESTART_S
        return RestartState.DOWN if was_drained and is_brief and not _is_crashing(process) else RestartState.NONE
    if _has_just_started(evidence, process):
        return RestartState.REJOINING if store.is_evicted else RestartState.JUST_STARTED
    return RestartState.HANDING_OVER if is_draining else RestartState.NONE


def _find_draining_store(evidence: RestartEvidence) -> str | None:
    """Return the store that is handing over its leaders, if there is exactly one."""
    stores = {name: one for name, one in evidence.members.items() if one.role is Role.TIKV}
    if not stores or not evidence.can_move_leaders:
        return None
    drained_at = DRAINED_FRACTION * sum(one.leaders for one in stores.values()) / len(stores)
    draining = [name for name, one in stores.items() if one.is_evicted and one.leaders > drained_at]
    return draining[0] if len(draining) == 1 else None


def _has_just_started(evidence: RestartEvidence, process: DeployedMember) -> bool:
    began_at = process.began_at or process.recovered_at  # an attached PD member's start time is unknown
    return bool(began_at) and abs(evidence.at - began_at) < RESTART_S  # the member's clock may be a little ahead


def _is_crashing(process: DeployedMember) -> bool:
    has_failed_again = bool(process.recovered_at) and process.ended_at - process.recovered_at < REPEATED_OUTAGE_S
    return process.is_in_crash_loop or has_failed_again


# ---- Restarts and failed health checks ----


def find_restarts_behind_failure(seen: Observation, readiness: Readiness, evidence: RestartEvidence) -> RestartStates:
    """Return the members whose restart accounts for the failed health checks, with their states.

    Clients must be served, and no other member may be at fault. A rolling restart needs neither condition, because
    the command itself fails if the cluster does not recover.
    """
    states = {name: state for name, state in find_restart_states(evidence).items() if state is not RestartState.NONE}
    if evidence.is_rolling:
        return {name: state for name, state in states.items() if state.was_interrupted}
    if failed_writes(seen) or any(one.failure for one in seen.readings_for(Probe.TIMESTAMPS)):
        return {}
    if readiness.first_closed is None or readiness.first_closed.gate is not HealthCheck.REPLICATED:
        states = {name: state for name, state in states.items() if not _may_have_crashed(evidence.members[name], state)}
    at_fault = {name for verdict in readiness.verdicts for name in verdict.members}
    if not at_fault and not has_too_few_replicas(seen):  # PD's count of lagging replicas names no member
        at_fault = set(lag_reported_by_pd(seen))
    behind = {name: states[name] for name in at_fault} if at_fault <= states.keys() else {}
    if evidence.is_pd_in_transition:  # the other PD members forward requests to it, so any of them can be blamed
        behind |= {name: state for name, state in states.items() if evidence.members[name].role is Role.PD}
    return behind


def _may_have_crashed(member: MemberEvidence, state: RestartState) -> bool:
    """An attached store in a crash loop has always just started, so that alone excuses only lagging replicas."""
    return state is RestartState.JUST_STARTED and member.process is not None and member.process.is_attached


def find_states_during_survey(evidence: RestartEvidence, behind_failure: RestartStates | None) -> RestartStates:
    """Return the states for a survey, which follows the health checks. `behind_failure` is None if they passed.

    The findings describe both moments, so a restart counts if it was in progress at either. After a failed check, it
    counts only if it accounts for the failure.
    """
    states = dict(find_restart_states(evidence))
    if behind_failure is not None and not evidence.is_rolling:
        states = {name: state if name in behind_failure else RestartState.NONE for name, state in states.items()}
    return states | {name: state for name, state in (behind_failure or {}).items() if state.is_in_progress}


class PdTransitionAllowance:
    """Recognises an attached PD member that may be shutting down or rejoining, while PD still serves clients.

    Such a member accepts connections but fails requests. Transitions less than `REPEATED_OUTAGE_S` apart form a
    series, which may last only as long as a rolling restart, so that a member that keeps failing is reported.
    """

    def __init__(self) -> None:
        self._first_at = self._last_at = -math.inf

    def excuses(self, seen: Observation, readiness: Readiness, now: float, failing_for_s: float) -> bool:
        """Record any transition, and return True if there is one and a restart can still account for it."""
        failed = readiness.first_closed
        if failed is None or failed.gate is not HealthCheck.PD_QUORUM or failing_for_s >= UNANNOUNCED_PD_RESTART_S:
            return False
        if readiness.of(HealthCheck.TIMESTAMPS).status is not CheckStatus.HOLDS or failed_writes(seen):
            return False
        if now - self._last_at > REPEATED_OUTAGE_S:
            self._first_at = now
        self._last_at = now
        return now - self._first_at < len(seen.started.members_with_role(Role.PD)) * RESTART_S
