"""Collect findings periodically for `watch` and the dashboard, reusing the watcher's health checks.

A survey reads every member's metrics, so the interval grows with the number of stores. A lasting change in the result
of the health checks brings the next survey forward. Surveys run in the background, and never delay an incident.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Collection
from contextlib import suppress
from dataclasses import replace

from drillyard.access import ClusterAccess
from drillyard.errors import DrillyardError
from drillyard.health.facts import WaitTiming
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.health.report import ClusterStatus, Problem, ReportOutcome, agreed_pd_leader
from drillyard.health.restarts import PdTransitionAllowance
from drillyard.model.topology import Role
from drillyard.operations.explain_failure import explain
from drillyard.operations.findings import collect_findings
from drillyard.operations.survey.restart_history import PATIENT_TIMEOUT_S, RestartHistory
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.watch.finding_tracker import FindingsUpdate, track_findings
from drillyard.watch.watcher import Health, Watcher

BASE_INTERVAL_S, INTERVAL_PER_STORE_S = 10.0, 0.25
EARLY_FRACTION = 0.25  # the part of the interval that must pass before a survey is brought forward
CONFIRM_AFTER_S = 3.0  # a new finding must be seen twice, this far apart, unless it explains a lasting failure
SETTLE_S = 2.0  # how long a result of the health checks must last before it is diagnosed


class SurveySchedule:
    """Decides when the next survey starts. Times are monotonic."""

    def __init__(self) -> None:
        self._failure: object = None
        self._surveyed_failure: object = None
        self._changed_at = -math.inf
        self._unsettled_since = math.inf
        self.finished_at = -math.inf

    def unchanged_for_s(self, now: float) -> float:
        """Return how long the health checks have given the same result."""
        return now - self._changed_at

    def start_if_due(self, now: float, stores: int, failure: object) -> bool:
        """True if a survey should start. `failure` identifies the failed health check, and is None if all pass."""
        if failure != self._failure:
            self._failure, self._changed_at = failure, now
        interval_s = BASE_INTERVAL_S + INTERVAL_PER_STORE_S * stores
        if self.unchanged_for_s(now) < SETTLE_S:
            self._unsettled_since = min(self._unsettled_since, now)
            due_at = self._unsettled_since + interval_s  # a cluster that never settles is still surveyed
        else:
            self._unsettled_since = math.inf
            due_at = self.finished_at + interval_s * (1 if failure == self._surveyed_failure else EARLY_FRACTION)
        if now < due_at:
            return False
        self._surveyed_failure, self._unsettled_since = failure, math.inf
        return True


class FindingsPoller:
    """Adds findings to a watcher's changes. The open findings carry over from one watcher to the next."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster.without_progress()
        self._schedule = SurveySchedule()
        self._latest = FindingsUpdate()
        self._pd_transitions = PdTransitionAllowance()
        self._restarts = RestartHistory(PATIENT_TIMEOUT_S)

    async def changes(self, watcher: Watcher) -> AsyncGenerator[IncidentEvent | Health | FindingsUpdate]:
        """Yield the watcher's changes, and an update after each survey. Close the generator to stop surveying."""
        survey: asyncio.Task[FindingsUpdate] | None = None
        try:
            async for change in watcher.changes():
                yield change
                if survey is not None and survey.done():
                    finished, survey = survey, None
                    self._schedule.finished_at = self._cluster.clock.monotonic()
                    with suppress(DrillyardError):  # a failed survey clears nothing
                        self._latest = finished.result()
                        yield self._latest
                status = watcher.latest_status
                if survey is None and status is not None and self._start_if_due(status):
                    survey = asyncio.create_task(self._confirmed_survey(watcher, status))
        finally:
            if survey is not None:
                survey.cancel()
                await asyncio.gather(survey, return_exceptions=True)

    def _start_if_due(self, status: ClusterStatus) -> bool:
        failed = status.readiness.first_closed
        failure = None if failed is None else (failed.gate, failed.members)
        stores = len(status.deployment.members_with_role(Role.TIKV))
        return self._schedule.start_if_due(self._cluster.clock.monotonic(), stores, failure)

    async def _confirmed_survey(self, watcher: Watcher, status: ClusterStatus) -> FindingsUpdate:
        is_settled = self._schedule.unchanged_for_s(self._cluster.clock.monotonic()) >= SETTLE_S
        first = await self._survey(status)
        opened = [event.tracked for event in first.events if event.change is IncidentChange.OPENED]
        if not opened or (is_settled and any(tracked.explains_failure for tracked in opened)):
            return first
        await asyncio.sleep(CONFIRM_AFTER_S)
        return await self._survey(watcher.latest_status or status, {tracked.name for tracked in first.open})

    async def _survey(self, status: ClusterStatus, confirmed: Collection[str] | None = None) -> FindingsUpdate:
        if is_in_trial(status.deployment.directory):
            return FindingsUpdate(self._cluster.clock.now())
        now = self._cluster.clock.monotonic()
        is_pd_in_transition = status.deployment.is_attached and self._pd_transitions.excuses(
            status.observation, status.readiness, now, self._schedule.unchanged_for_s(now)
        )
        problem = await explain_current_state(self._cluster, status, is_pd_in_transition=is_pd_in_transition)
        findings = await collect_findings(self._cluster, problem, self._restarts)
        has_pd_leader = bool(agreed_pd_leader(status.observation))
        return track_findings(
            self._latest, self._cluster.clock.now(), findings, problem, has_pd_leader=has_pd_leader, confirmed=confirmed
        )


async def explain_current_state(
    cluster: ClusterAccess, status: ClusterStatus, *, is_pd_in_transition: bool = False
) -> Problem | None:
    """Return the problem that `drillyard verify` would report now, or None if all health checks pass."""
    if status.readiness.is_ready:
        return None
    seen = status.observation
    # A member that exited earlier and was restarted is not a cause.
    current = replace(status, observation=replace(seen, started=replace(seen.started, since=seen.at)))
    return await explain(
        cluster,
        current,
        WaitTiming(),
        ReportOutcome.NOT_READY,
        is_watching=True,
        is_pd_in_transition=is_pd_in_transition,
    )
