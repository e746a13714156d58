"""Recognises members that are being restarted in an orderly way, so that a rolling restart raises no alert.

On a cluster that Drillyard manages, the journal records each restart. An attached cluster has no such record. There,
the sign for a store is that its leaders were evicted first. PD members give no sign, so one of them may be down briefly
while the others still have a quorum. A member that goes down again soon after an outage is not restarting but crashing.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from drillyard.health.checks import CheckStatus, HealthCheck, Readiness, has_too_few_replicas
from drillyard.health.findings.survey import Survey
from drillyard.health.replicas import failed_writes, lag_reported_by_pd
from drillyard.model.member import DeployedMember, EndedBy
from drillyard.model.observation import Observation, ObservedStores, Probe, store_at
from drillyard.model.topology import Role, quorum

RESTART_S = 120.0  # time for a member to come back, and again for its replicas to catch up
UNANNOUNCED_PD_RESTART_S = 30.0
PD_LEADER_HANDOVER_S = 5.0  # how long timestamps may pause while a PD member is restarting or has just restarted
REPEATED_OUTAGE_S = 600.0  # a second outage within this time is not excused


def find_restarting_members(seen: Observation) -> set[str]:
    """Return the members that are restarting or have just restarted.

    A restart is orderly only if one member of a role is down at a time, and the others can form a quorum.
    """
    processes, found = seen.answers(Probe.PROCESS, DeployedMember), set[str]()
    for role in Role:
        members = [member for member in seen.started.members_with_role(role) if member.name in processes]
        down = sum(not processes[member.name].running or processes[member.name].paused for member in members)
        if down <= 1 and len(members) > quorum(len(members)):
            found.update(member.name for member in members if _is_restarting(seen, member, processes[member.name]))
    return found


def find_restarts_behind_failure(seen: Observation, readiness: Readiness, *, is_watching: bool) -> tuple[str, ...]:
    """Return the members whose orderly restart accounts for the failed health checks.

    On an attached cluster, a recent start could also be a crash loop. There, a store's leaders must still be evicted,
    clients must be served, and no other member may be at fault. A single observation does not show how long a PD
    member has been down, so PD members count only if `is_watching`.
    """
    restarting, processes = find_restarting_members(seen), seen.answers(Probe.PROCESS, DeployedMember)
    if not any(process.is_attached for process in processes.values()):
        return tuple(sorted(restarting))
    evicted = (seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).evicted
    announced = {name for store_id, name in seen.store_names().items() if store_id in evicted}
    if is_watching:
        announced |= {pd.name for pd in seen.started.members_with_role(Role.PD)}
    at_fault = {name for verdict in readiness.verdicts for name in verdict.members}
    if not at_fault and not has_too_few_replicas(seen):  # PD's count of lagging replicas names no member
        at_fault = set(lag_reported_by_pd(seen))
    is_serving = not failed_writes(seen) and not any(one.failure for one in seen.readings_for(Probe.TIMESTAMPS))
    return tuple(sorted(at_fault)) if is_serving and at_fault <= restarting & announced else ()


def find_members_in_rolling_restart(members: Sequence[DeployedMember]) -> set[str]:
    # Handing over leadership involves every running member, and can interrupt any query.
    active = {one.name for one in members if one.running and not one.paused}
    # The next member may have been stopped since the health checks ran.
    return active | {one.name for one in members if one.exit and one.exit.by is EndedBy.RESTART}


def find_store_evicted_for_restart(survey: Survey, members: Sequence[DeployedMember], now: float) -> set[str]:
    """Return the only evicted store, if it has just restarted or is still handing over many leaders."""
    evicted = [one for one in survey.stores if one.store.is_evicted]
    if len(evicted) != 1:
        return set()
    share = sum(one.store.leaders for one in survey.stores) / len(survey.stores)
    is_draining = evicted[0].store.leaders > share / 10 and survey.settings.get("schedule.leader-schedule-limit")
    recent = {one.name for one in members if now - one.began_at < RESTART_S}
    return {evicted[0].name} if is_draining or evicted[0].name in recent else set()


def find_pds_in_transition(seen: Observation, readiness: Readiness, failing_for_s: float) -> tuple[str, ...]:
    """Return all PD members if one of them may be shutting down or rejoining, while PD still serves clients.

    Such a member accepts connections but fails requests, and so do the requests that the others forward to it.
    """
    failed = readiness.first_closed
    if failed is None or failed.gate is not HealthCheck.PD_QUORUM or failing_for_s >= UNANNOUNCED_PD_RESTART_S:
        return ()
    if readiness.of(HealthCheck.TIMESTAMPS).status is not CheckStatus.HOLDS or failed_writes(seen):
        return ()
    return tuple(pd.name for pd in seen.started.members_with_role(Role.PD))


class PdTransitionAllowance:
    """Limits how long `find_pds_in_transition` is believed, so that a member that keeps failing is reported.

    Transitions less than `REPEATED_OUTAGE_S` apart form a series, which may last as long as a rolling restart.
    """

    def __init__(self) -> None:
        self._first_at = self._last_at = -math.inf

    def excuses(self, now: float, pd_count: int) -> bool:
        """Record that a PD member is in transition, and return True if a restart can still account for it."""
        if now - self._last_at > REPEATED_OUTAGE_S:
            self._first_at = now
        self._last_at = now
        return now - self._first_at < pd_count * RESTART_S


def _is_restarting(seen: Observation, member: DeployedMember, process: DeployedMember) -> bool:
    since_exit_s = seen.at - process.ended_at
    began_at = process.began_at or process.recovered_at  # an attached PD member's start time is unknown
    is_recent = 0 <= seen.at - began_at < RESTART_S if process.running else since_exit_s < RESTART_S
    if process.paused or not is_recent:
        return False
    if not process.is_attached:
        return process.exit is not None and process.exit.by is EndedBy.RESTART
    if process.running:
        return True
    if process.is_in_crash_loop or _has_failed_again(process):
        return False
    if member.role is Role.PD:
        return since_exit_s < UNANNOUNCED_PD_RESTART_S
    listed = seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
    store = store_at(listed.stores, member.address)
    return store is not None and store.store_id in listed.evicted and seen.at - store.last_heartbeat < RESTART_S


def _has_failed_again(process: DeployedMember) -> bool:
    return bool(process.recovered_at) and process.ended_at - process.recovered_at < REPEATED_OUTAGE_S
