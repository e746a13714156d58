"""Builds the dashboard state, a JSON document with one key for each section of the dashboard.

This module only assembles data. Check results, causes and client impact come from `drillyard.health`, and the
available actions come from the action table. An unchanged section compares equal to its previous value, so the server
can send only the sections that changed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING, Any

from drillyard.actions.oversized import shorten
from drillyard.actions.table import actions
from drillyard.evidence.report.components import TONES
from drillyard.health.causes.cause import UNKNOWN
from drillyard.health.checks import WRITES_NOT_TESTED, CheckStatus, HealthCheck
from drillyard.health.finding_report import (
    cause_name,
    describe_finding_count,
    evidence_details,
    finding_details,
    finding_record,
    split_findings,
)
from drillyard.health.impact import ClientImpact, LoadSecond, compute_impact
from drillyard.health.report import ClusterStatus, agreed_pd_leader, health_check_rows, member_rows
from drillyard.health.survivability import Survivability, compute_survivability
from drillyard.model.observation import Observation, ObservedRegions, ObservedStore, ObservedStores
from drillyard.model.observation import Probe as Probes
from drillyard.model.plurals import format_count
from drillyard.model.topology import Role
from drillyard.output import json_output
from drillyard.watch.alerts import ALERT_DETAILS

if TYPE_CHECKING:
    from drillyard.drills.trial.public_view import PublicTrialStatus
    from drillyard.faults.ledger import FaultEntry
    from drillyard.health.causes.cause import Cause
    from drillyard.health.findings.finding import ClusterFinding
    from drillyard.health.incidents import Incident
    from drillyard.health.outage import ServiceGap
    from drillyard.health.report import MemberRow, Problem, TimelineEntry

State = dict[str, Any]

DETECTION_LAG_S = 5.0  # a request that fails within this time of an incident is attributed to the incident
RECENT_S = 10.0  # how long a failed request keeps the headline from turning green


@dataclass(frozen=True, slots=True)
class DiagnosedIncident:
    """An incident, together with the cause that was diagnosed during the incident."""

    incident: Incident
    cause: Cause | None = None

    @property
    def text(self) -> str:
        return self.cause.text if self.cause is not None else self.incident.finding.text


@dataclass(frozen=True, slots=True)
class RecordedOperatorAction:
    """An action that an operator took or tried to take."""

    at: float
    name: str
    arguments: Mapping[str, Any]
    reason: str
    outcome: str
    why: str


@dataclass(frozen=True, slots=True)
class DashboardData:
    """The dashboard's input: the cluster's current status and its history for the last half hour.

    `trouble` describes the first failed health check. Its cause is None if no cause could be diagnosed.
    """

    deployment: str
    program: str = "drillyard"  # the command as the user invoked it
    picture: ClusterStatus | None = None  # None until the first observation
    trouble: Problem | None = None
    episodes: tuple[DiagnosedIncident, ...] = ()
    entries: tuple[TimelineEntry, ...] = ()
    gaps: tuple[ServiceGap, ...] = ()
    load: tuple[LoadSecond, ...] = ()
    faults: tuple[FaultEntry, ...] = ()
    acts: tuple[RecordedOperatorAction, ...] = ()
    may_act: bool = False
    trial: PublicTrialStatus | None = None
    may_answer: bool = False  # True if the trial has a human operator
    causes: dict[str, str] = field(default_factory=dict)  # the trial's own causes, for a human operator
    findings: tuple[ClusterFinding, ...] | None = ()  # None until they have been collected
    surveyed_problem: Problem | None = None  # the failed health check when the findings were collected
    is_large: bool = False  # the cluster has more regions than the health checks list
    lost_hosts: tuple[str, ...] = ()  # in a trial, the members whose hosts do not respond
    began_at: float = 0.0  # when the cluster first became healthy, or 0 if that is unknown

    @property
    def is_probing_writes(self) -> bool:
        """Outage probes would add to a drill's load, and make PD list regions on a large cluster."""
        may_write = self.picture is not None and self.picture.deployment.may_probe_writes
        return may_write and self.trial is None and not self.is_large


def build_state(known: DashboardData) -> State:
    """Return the dashboard state, keyed by section name."""
    status = known.picture
    if status is None:
        return {"deployment": known.deployment, "program": known.program, "at": None}
    seen, known = status.observation, replace(known, may_act=known.may_act and status.deployment.may_act)
    survivability = compute_survivability(seen)
    main = _main_finding(known)
    return {
        "deployment": known.deployment,
        "program": known.program,
        "at": round(seen.at, 3),
        "began_at": round(known.began_at, 3),
        "may_act": known.may_act,
        "is_attached": status.deployment.is_attached,
        "is_large": known.is_large,
        "trial": None if known.trial is None else asdict(known.trial) | {"may_answer": known.may_answer},
        "causes": known.causes,
        "pd_error": _find_pd_error(seen),
        "head": _build_headline(known, status, main),
        "is_surveyed": known.findings is not None,
        "findings": [
            finding_record(finding) | {"details": finding_details(finding), "is_headline": finding is main}
            for finding in known.findings or ()
        ],
        "tolerates": list(survivability.text),
        "members": list(_build_member_cards(known, status, survivability)),
        "gates": [json_output.health_check_to_json(row) for row in health_check_rows(status.readiness, {})],
        "regions": _build_region_map(seen),
        "events": sorted(_build_timeline_events(known, seen.at), key=lambda event: event["at"]),
        "load": [[round(one.at, 1), one.operations, one.failed, one.p50_ms, one.p99_ms] for one in known.load],
    }


def _find_pd_error(seen: Observation) -> str:
    """Return why the health checks could not read from PD, which a view shows while its own read is waiting."""
    reading = seen.cluster_reading(Probes.STORES)
    return shorten(reading.failure.text) if reading is not None and reading.failure is not None else ""


# ---- headline ----


def _main_finding(known: DashboardData) -> ClusterFinding | None:
    """Return the finding that explains the current problem, or None if the findings are older than the problem."""
    if known.trouble is None or (cause_name(known.trouble) or UNKNOWN) != cause_name(known.surveyed_problem):
        return None
    return split_findings(known.findings or (), known.surveyed_problem)[0]


def _build_headline(known: DashboardData, picture: ClusterStatus, main: ClusterFinding | None) -> State:
    """Build the headline: the current problem with its impact and fix, or the last incident if there is no problem."""
    now = picture.observation.at
    active = [episode for episode in known.episodes if episode.incident.is_open]
    if picture.readiness.is_ready and not active:
        return _build_passing_headline(known, picture)
    problem = known.trouble
    cause = problem.cause if problem is not None else None
    first = min((incident.incident.first for incident in active), default=now)
    cost = _measure_impact(known, first, now)
    failed_check = picture.readiness.first_closed
    if problem is not None and problem.is_down:
        fix = problem.next_command and f"`{problem.next_command}`"
        return {
            "tone": "bad",
            "title": problem.text,
            "since": round(first, 3),
            "cost": _describe_impact(known, cost),
            "fix": fix,
        }
    texts = [incident.text for incident in active if cause is None or incident.cause != cause]
    # The buttons start or restart a member, which may be the wrong repair for a more specific cause.
    may_offer = known.may_act and known.trial is None and (main is None or main.cause == cause_name(problem))
    if main is not None:
        cause = main.as_cause()
    if cause is not None:
        texts.insert(0, cause.text)
    if not texts and failed_check is not None:
        texts = [failed_check.text]
    serves = picture.readiness.of(HealthCheck.DATA_PATH).status is CheckStatus.HOLDS
    members = list(cause.members) if cause is not None else _affected_members(active)
    return {
        "tone": "warn" if serves and cost.is_over else "bad",
        "title": texts[0],
        "since": round(first, 3),
        "cost": _describe_impact(known, cost),
        "cause": cause.name if cause is not None else "",
        "data": cause.data if cause is not None else "",
        "fix": cause.fix if cause is not None else "",
        "details": evidence_details(main),
        "members": members,
        "offers": _suggest_repairs(picture, members) if may_offer else [],
        "meaning": list(
            dict.fromkeys(ALERT_DETAILS[incident.incident.finding.symptom].description for incident in active)
        ),
        "others": texts[1:],
    }


def _build_passing_headline(known: DashboardData, picture: ClusterStatus) -> State:
    """Build the headline for a cluster that passes all health checks and has no active incident.

    The checks miss some faults, so the headline is never green while there may be findings, requests are failing or a
    trial is running.
    """
    may_write = picture.observation.started.may_write
    title = "All health checks pass" if may_write else f"The cluster serves reads, {WRITES_NOT_TESTED}"
    findings = describe_finding_count(len(known.findings)) if known.findings else ""
    if warning := " and ".join(filter(None, (findings, _find_warning(known, picture.observation.at)))):
        return {"tone": "warn", "title": f"{title}, but {warning}", "last": _summarise_last_incident(known)}
    if known.trial is not None or known.findings is None:
        return {"tone": "wait", "title": title, "last": _summarise_last_incident(known)}
    return {
        "tone": "good",
        "title": "The cluster is healthy" if may_write else title,
        "last": _summarise_last_incident(known),
    }


def _find_warning(known: DashboardData, now: float) -> str:
    """Describe a symptom that the health checks have not detected, or return "" if there is none."""
    if failed := sum(second.failed for second in known.load if second.at >= now - RECENT_S):
        return f"{format_count(failed, 'request')} failed in the last {RECENT_S:.0f} s"
    if any(gap.ends is None for gap in known.gaps):
        return "some regions are not accepting writes"
    if known.trial is not None and any(ticket.is_open for ticket in known.trial.tickets):
        return "an alert is active"
    return ""


def _measure_impact(known: DashboardData, start: float, end: float) -> ClientImpact:
    """Measure an incident's impact on clients, including requests that failed shortly before or after the incident.

    Requests start failing before the watcher detects an incident, and requests in flight can still time out after the
    incident is resolved.
    """
    earliest, latest = start - DETECTION_LAG_S, end + DETECTION_LAG_S
    times = [start, end, *(second.at for second in known.load if second.failed and earliest <= second.at <= latest)]
    return compute_impact(min(times), max(times), known.gaps, known.load)


def _describe_impact(known: DashboardData, cost: ClientImpact) -> str:
    """Describe an incident's impact. Never claim that nothing failed while the load chart shows failures."""
    failed = sum(second.failed for second in known.load)
    if not known.is_probing_writes and not known.gaps:
        return "" if cost.failed == 0 and failed else cost.workload_summary
    if cost.failed == 0 and failed:
        return f"{replace(cost, failed=None).text} {format_count(failed, 'request')} failed outside this incident."
    return cost.text


def _suggest_repairs(picture: ClusterStatus, members: Sequence[str]) -> list[State]:
    """Return the repair actions to offer for the given members.

    If a member is not running, the most specific action becomes the primary button. An action is more specific if it
    applies to fewer member states.
    """
    found = []
    for row in member_rows(picture.deployment):
        repairs = [
            action
            for action in actions().values()
            if action.is_repair and action.applies_to_member(row.role, row.state)
        ]
        for at, action in enumerate(sorted(repairs, key=lambda one: len(one.states)) if row.name in members else ()):
            found.append({"action": action.name, "member": row.name, "is_main": not at and row.state != "running"})
    return found


def _summarise_last_incident(known: DashboardData) -> State | None:
    """Summarise the most recent incident, or return None if there has been none.

    Overlapping incidents are merged, and `symptoms` has each one's own times. `text` names the earliest incident with a
    known cause or, if there is none, the longest.
    """
    overlapping: list[DiagnosedIncident] = []
    for incident in sorted(known.episodes, key=lambda one: one.incident.last, reverse=True):
        if overlapping and incident.incident.last < min(other.incident.first for other in overlapping):
            break
        overlapping.append(incident)
    if not overlapping:
        return None
    overlapping.sort(key=lambda one: one.incident.first)
    longest = max(overlapping, key=lambda one: one.incident.last - one.incident.first)
    begins = min(incident.incident.first for incident in overlapping)
    ends = max(incident.incident.last for incident in overlapping)
    cost = _measure_impact(known, begins, ends)
    return {
        "text": next((one for one in overlapping if one.cause is not None), longest).text,
        "symptoms": [
            {"text": one.text, "at": round(one.incident.first, 3), "end": round(one.incident.last, 3)}
            for one in overlapping
        ],
        "at": round(begins, 3),
        "end": round(ends, 3),
        "cost": _describe_impact(known, cost),
    }


def _affected_members(episodes: Sequence[DiagnosedIncident]) -> list[str]:
    return [episode.incident.finding.member for episode in episodes if episode.incident.finding.member]


# ---- members ----


def _build_member_cards(known: DashboardData, picture: ClusterStatus, survivability: Survivability) -> Iterator[State]:
    seen = picture.observation
    stores = _stores_by_member(seen)
    leader = agreed_pd_leader(seen)
    critical = {loss.member for margin in (survivability.pd, survivability.tikv) for loss in margin.critical}
    for row in member_rows(picture.deployment, seen):
        store = stores.get(row.name)
        yield {
            **json_output.member_to_json(row),
            **({"state": "down"} if row.name in known.lost_hosts else {}),
            "exit_text": row.exit_text,
            "is_leader": row.name == leader,
            "is_critical": row.name in critical,
            "leads": store.leader_count if store is not None else None,
            "holds": store.region_count if store is not None else None,
            "store_id": store.store_id if store is not None else None,
            "store_state": store.state if store is not None else "",
            "can": list(_available_actions(row)) if known.may_act else [],
        }


def _stores_by_member(seen: Observation) -> dict[str, ObservedStore]:
    """Return PD's store records, keyed by member name (or by address if no member matches)."""
    names = {member.address: member.name for member in seen.started.members_with_role(Role.TIKV)}
    found = seen.cluster_answer(Probes.STORES, ObservedStores)
    return {names.get(store.address, store.address): store for store in found.stores} if found is not None else {}


def _available_actions(row: MemberRow) -> Iterator[str]:
    """Return the names of the actions that can change this member in its current state."""
    return (
        action.name for action in actions().values() if action.changes and action.applies_to_member(row.role, row.state)
    )


# ---- regions ----


def _build_region_map(seen: Observation) -> State | None:
    """Build the region map, or return None if PD reported no regions.

    Each row is [region ID, leader's store, stores with a peer, stores with a pending or down peer]. A store is given
    as an index into `stores`, or as -1 if it is unknown.
    """
    found = seen.cluster_answer(Probes.REGIONS, ObservedRegions)
    if found is None:
        return None
    stores = _stores_by_member(seen)
    names = [member.name for member in seen.started.members_with_role(Role.TIKV)]
    names += [name for name in stores if name not in names]
    place = {stores[name].store_id: at for at, name in enumerate(names) if name in stores}
    rows = []
    for region in found.regions:
        lacking = {*region.pending, *region.down}
        peers = [(place.get(peer.store_id, -1), peer.peer_id in lacking) for peer in region.peers]
        rows.append(
            [
                region.region_id,
                place.get(region.leader_store, -1),
                [store for store, _ in peers],
                [store for store, unmet in peers if unmet],
            ]
        )
    return {"stores": names, "rows": rows, "is_complete": found.is_complete}


# ---- timeline ----


def _build_timeline_events(known: DashboardData, now: float) -> Iterator[State]:
    """Yield all timeline events. `end` is None for an ongoing event and absent for an instantaneous one."""
    for episode in known.episodes:
        incident = episode.incident
        end = None if incident.is_open else round(incident.last, 3)
        cost = _measure_impact(known, incident.first, end or now)
        yield {"lane": "incident", "tone": "bad", "at": round(incident.first, 3), "end": end} | {
            "text": episode.text,
            "member": incident.finding.member,
            "cost": _describe_impact(known, cost),
        }
    for gap in known.gaps:
        text = f"regions led by {gap.left} accepted no writes for {gap.length_s:.1f} s"
        end = None if gap.ends is None else round(gap.ends, 3)
        yield {
            "lane": "outage",
            "tone": "bad",
            "at": round(gap.begins, 3),
            "end": end,
            "text": text,
            "member": gap.left,
        }
    for fault in known.faults:
        if fault.since is not None:
            wanted = fault.intent
            text = f"{wanted.kind} fault on {wanted.target}: {fault.effect or 'no effect observed'}"
            end = None if fault.is_open else round(fault.changed_at, 3)
            yield {"lane": "fault", "tone": "warn", "at": round(fault.since, 3), "end": end, "text": text, "member": ""}
    for act in known.acts:
        words = shorten(" ".join((act.name, *map(str, act.arguments.values()))))
        text = f"{words}: {act.outcome}" + (f" ({shorten(act.why)})" if act.why else "")
        text += f". Reason: {shorten(act.reason)}" if act.reason else ""
        yield {"lane": "action", "tone": "notice", "at": round(act.at, 3), "text": text, "member": ""}
    for entry in known.entries:
        tone = TONES.get(entry.what, "")
        yield {"lane": "member" if entry.member else "gate", "tone": tone, "at": round(entry.at, 3)} | {
            "text": entry.text,
            "member": entry.member,
        }
