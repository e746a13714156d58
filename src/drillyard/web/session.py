"""Collects the dashboard's data for one cluster: health, findings, incidents, load, faults, actions and trial status.

Subscribers are notified after each runtime event and each new observation. Files written by other processes (the
ledger, load statistics and the trial notice) are reread after each observation. Only recent history is kept, and data
from an earlier cluster with the same name is ignored.
"""

from __future__ import annotations

import json
from collections import deque
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

from drillyard.access import ClusterAccess, OperationContext
from drillyard.actions.requests import ActionResult
from drillyard.drills.trial.public_view import read_trial_status
from drillyard.errors import DrillyardError
from drillyard.faults import ledger
from drillyard.health.causes.catalogue import CAUSES
from drillyard.health.causes.cause import UNKNOWN
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.health.outage import ServiceGap
from drillyard.health.report import ClusterStatus, Problem, TimelineEntry
from drillyard.load.progress_files import LoadStatsReader, loads_dir
from drillyard.model.deployment import Deployment
from drillyard.model.observation import ObservedRegions, Probe
from drillyard.operations.host_status import hosts_down
from drillyard.operations.poll_findings import FindingsPoller, explain_current_state
from drillyard.operators import human
from drillyard.output import console
from drillyard.runtimes.cluster_ids import first_healthy_at
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.watch.finding_tracker import FindingsUpdate
from drillyard.watch.outages import OutageWatcher, watch_outages
from drillyard.watch.watcher import EVERY_S, Health, Watcher, watch_cluster
from drillyard.web import lost_hosts
from drillyard.web.feed import StateFeed
from drillyard.web.state import DashboardData, DiagnosedIncident, RecordedOperatorAction, build_state

HISTORY_S = 1800.0
MAX_ENTRIES, MAX_INCIDENTS, MAX_ACTIONS = 500, 200, 200
LARGE_CLUSTER_EVERY_S = 8.0  # the interval of the health checks; see `views.pd_tables`


class DashboardSession:
    """Monitors a cluster and publishes the dashboard state. Call `run` to start monitoring.

    The session also acts as the cluster observer's listener, so it receives member and health check events.
    """

    def __init__(
        self, home: Path | None, name: str, *, may_act: bool, feed: StateFeed | None = None, is_guided: bool = False
    ) -> None:
        self._is_guided = is_guided
        self._cluster = OperationContext.for_home(home, self).open_cluster(name)
        self._name = name
        self._data = DashboardData(name, console.program_name(), may_act=may_act, findings=None)
        self._poller = FindingsPoller(self._cluster)
        self._entries: deque[TimelineEntry] = deque(maxlen=MAX_ENTRIES)
        self._episodes: dict[tuple[str, float], DiagnosedIncident] = {}  # keyed by (incident key, start time)
        self._earlier_outages: tuple[ServiceGap, ...] = ()  # outages from before the last membership change
        self._had_trial = self.had_human_operator = False
        self._trial_actions: deque[RecordedOperatorAction] = deque(maxlen=MAX_ACTIONS)
        self.feed = feed or StateFeed()
        self.feed.publish(build_state(self._data))

    # ---- interface for the HTTP server ----

    @property
    def cluster(self) -> ClusterAccess:
        return self._cluster.without_progress()

    @property
    def is_large(self) -> bool:
        return self._data.is_large

    def add_action(self, result: ActionResult) -> None:
        """Show an action that went through a trial's session, and is therefore not in the ledger."""
        request, now = result.request, self._cluster.clock.now()
        self._trial_actions.append(
            RecordedOperatorAction(now, request.name, request.arguments, request.reason, result.outcome, result.why)
        )

    async def forward_to_trial(self, request: str, body: dict[str, Any]) -> Any:
        """Forward a human operator's request to the cluster's trial. Raises Misuse if the request is rejected."""
        return await human.submit_answer(self._cluster.home, request, body, self._name)

    # ---- monitoring ----

    async def run(self) -> None:
        """Monitor the cluster until cancelled, or until a trial on it has ended.

        Any other error that interrupts monitoring is propagated.
        """
        try:
            async with self._cluster:
                await self._watch_forever(LoadStatsReader(loads_dir(self._cluster.home), self._name, HISTORY_S))
        except DrillyardError:
            if not self._has_trial_ended():
                raise

    def _has_trial_ended(self) -> bool:
        return self._had_trial and not is_in_trial(self._cluster.deployment.directory)

    async def _watch_forever(self, feed: LoadStatsReader) -> None:
        while not self._has_trial_ended():
            await self._watch_until_members_change(await self._cluster.refresh(), feed)
            for key, episode in self._episodes.items():  # the next watcher reopens ongoing incidents
                self._episodes[key] = replace(episode, incident=replace(episode.incident, is_open=False))
            self._earlier_outages = tuple(gap for gap in self._data.gaps if gap.ends is not None)

    async def _watch_until_members_change(self, deployment: Deployment, feed: LoadStatsReader) -> None:
        """Publish updates until the cluster's membership changes."""
        async with (
            watch_cluster(self._cluster) as watcher,
            watch_outages(self._cluster, lambda: self._data.is_probing_writes) as outages,
            aclosing(self._poller.changes(watcher)) as changes,
        ):
            async for change in changes:
                if isinstance(change, IncidentEvent):
                    self._record_incident(change)
                elif isinstance(change, FindingsUpdate):
                    self._record_findings(change)
                await self._update_status(watcher, outages)
                self._read_trial()
                if self._has_trial_ended():  # the cluster is being removed, which is no outage
                    return
                if isinstance(change, Health):
                    self._read_load_and_ledger(feed)
                self.feed.publish(build_state(self._data))
                if watcher.latest_status is not None and _member_names(
                    watcher.latest_status.deployment
                ) != _member_names(deployment):
                    return

    async def _update_status(self, watcher: Watcher, outages: OutageWatcher) -> None:
        status = watcher.latest_status
        if status is None:
            return
        if regions := status.observation.cluster_answer(Probe.REGIONS, ObservedRegions):
            self._data = replace(self._data, is_large=not regions.is_complete)
            watcher.every_s = LARGE_CLUSTER_EVERY_S if self.is_large else EVERY_S
        lost = hosts_down(self._cluster) if is_in_trial(status.deployment.directory) else ()
        if lost:
            status = lost_hosts.without_exit_details(status, lost)
            self._entries = deque((lost_hosts.without_kill(one, lost) for one in self._entries), MAX_ENTRIES)
        self._data = replace(self._data, lost_hosts=lost, entries=tuple(self._entries))
        problem = await self._diagnose_problem(status)
        cause = problem.cause if problem is not None else None
        for key, episode in self._episodes.items():
            incident = watcher.open_incidents.incidents.get(key[0])
            if episode.incident.is_open and incident is not None:
                is_about_it = cause is not None and incident.finding.member in cause.members
                # Keep the first cause as the root cause. Later causes are side effects of the repair.
                self._episodes[key] = DiagnosedIncident(incident, episode.cause or (cause if is_about_it else None))
        gaps = (*self._earlier_outages, *outages.all_interruptions())
        self._data = replace(
            self._data, picture=status, trouble=problem, gaps=gaps, episodes=tuple(self._episodes.values())
        )

    async def _diagnose_problem(self, picture: ClusterStatus) -> Problem | None:
        """Return the problem that `drillyard verify` would report, or None if all health checks pass.

        Suggested commands use the program name that the user invoked, such as `./yard`.
        """
        problem = await explain_current_state(self._cluster, picture)
        if problem is None:
            return None
        cause = problem.cause
        if cause is not None:
            cause = None if cause.name == UNKNOWN else replace(cause, fix=console.with_program_name(cause.fix))
        return replace(problem, cause=cause, next_command=console.with_program_name(problem.next_command))

    def _record_findings(self, update: FindingsUpdate) -> None:
        findings = tuple(replace(one, fix=console.with_program_name(one.fix)) for one in update.findings)
        self._data = replace(self._data, findings=findings, surveyed_problem=update.problem)

    def _record_incident(self, event: IncidentEvent) -> None:
        incident = event.incident
        key = incident.key, incident.first
        if self._is_guided and not incident.finding.is_certain and key not in self._episodes:
            return  # a busy machine can cause any symptom but a member that has stopped
        before = self._episodes.get(key, DiagnosedIncident(incident))
        is_open = event.change is IncidentChange.OPENED
        self._episodes[key] = replace(before, incident=replace(incident, is_open=is_open))
        while len(self._episodes) > MAX_INCIDENTS:
            del self._episodes[next(iter(self._episodes))]

    def _read_trial(self) -> None:
        trial = read_trial_status(self._cluster.deployment.directory)
        self._had_trial |= trial is not None
        may_answer = trial is not None and bool(human.find_session_url(self._cluster.home, self._name))
        self.had_human_operator |= may_answer
        causes = human.find_drill_causes(self._cluster.home, self._name) if may_answer else {}
        if causes.keys() >= CAUSES.keys():  # the page already has these
            causes = {name: about for name, about in causes.items() if name not in CAUSES}
        self._data = replace(self._data, trial=trial, may_answer=may_answer, causes=causes)

    def _read_load_and_ledger(self, feed: LoadStatsReader) -> None:
        began_at = first_healthy_at(self._cluster.deployment)
        since = max(self._cluster.clock.now() - HISTORY_S, began_at)
        home = self._cluster.home
        load = tuple(one for one in feed.per_second_stats() if one.at >= since)
        self._data = replace(self._data, load=load, began_at=began_at)
        if ledger.exists(home):
            with ledger.opened(home) as book:
                faults = book.faults_since(self._name, since) if self._data.trial is None else ()
                rows = book.actions(self._name)[-MAX_ACTIONS:]
            acts = (
                RecordedOperatorAction(at, name, json.loads(arguments), *more) for at, name, arguments, *more in rows
            )
            self._data = replace(
                self._data,
                faults=faults,
                acts=tuple(act for act in (*acts, *self._trial_actions) if act.outcome and act.at >= since),
            )

    # ---- observer callbacks ----

    def see(self, picture: ClusterStatus) -> None:
        pass  # the cluster status is read from the watcher instead

    def hear(self, entry: TimelineEntry) -> None:
        self._entries.append(entry)
        self._data = replace(self._data, entries=tuple(self._entries))

    def cut_short(self, trouble: Problem) -> None:
        pass  # the dashboard never waits for the cluster to become healthy, so there is nothing to interrupt


def _member_names(deployment: Deployment) -> list[str]:
    return [member.name for member in deployment.members]
