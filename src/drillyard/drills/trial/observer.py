"""Record a trial's load statistics, health, cluster state and external changes on its tape.

Each `follow_*` method is a background task that runs until it is cancelled.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

from drillyard.access import ClusterAccess
from drillyard.actions import effects
from drillyard.clients.pd_requests import CALLER
from drillyard.drills.spec.drill import Drill
from drillyard.drills.trial import external_changes
from drillyard.drills.trial.injector import DrillInjector
from drillyard.drills.trial.job_requests import JobRequests
from drillyard.drills.trial.state_reader import StateReader
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.errors import NoSuchDeployment, RuntimeRefusal
from drillyard.faults.ledger import Ledger
from drillyard.health.audit_log import parse_audit_line
from drillyard.inputs.records import convert
from drillyard.load.control import RunningLoad
from drillyard.model.tape import ActionEvent, AlertEvent, HealthEvent, LoadEvent
from drillyard.system import environment
from drillyard.watch.watcher import Health, watch_cluster

SETTINGS_SETTLE_S = 1.5  # a reading that begins this soon after an action may not show its effect yet
LEDGER_INTERVAL_S = 0.5


class TrialObserver:
    def __init__(
        self, cluster: ClusterAccess, drill: Drill, tape: LiveTape, staging: DrillInjector, ledger: Ledger
    ) -> None:
        self._ledger = ledger
        self._cluster = cluster
        self._drill = drill
        self._member_names = drill.setup.members
        self._tape = tape
        self._injector = staging
        self._state = StateReader(cluster, drill.state_keys)
        self._known_actions = len(ledger.actions(cluster.name))
        self._fully_read_at = 0.0
        self._is_environment_acting = False
        self._limiter = external_changes.ExternalChangeLimiter()
        self.is_staging = False  # True while the drill runs its own faults and steps

    async def read_state(self, *, is_whole: bool = False) -> None:
        """Read the cluster state and record any changes. Raises NoSuchDeployment if the cluster is gone."""
        if is_whole:
            self._fully_read_at = self._tape.now()
        with suppress(RuntimeRefusal):  # the runtime is temporarily unresponsive
            by_drill = self.is_staging or self._is_environment_acting
            if event := await self._state.read_changes(is_whole=is_whole, by_drill=by_drill):
                self._tape.add(event)

    @asynccontextmanager
    async def changes_by_environment(self) -> AsyncIterator[None]:
        """Record the block's changes as the drill's. Unlike `is_staging`, this may overlap with a phase."""
        await self.read_state()
        self._is_environment_acting = True
        try:
            yield
            await self.read_state()
        finally:
            self._is_environment_acting = False

    def read_ledger(self) -> None:
        for ended in self._injector.ended_faults():
            self._tape.add(ended)
        if environment.current().is_virtual:
            return  # only other programs record their actions in the ledger, and they cannot see a virtual cluster
        rows = self._ledger.actions(self._cluster.name)
        for action in external_changes.events_from_ledger(rows[self._known_actions :], self._member_names):
            self._record_external(action)
        self._known_actions = len(rows)

    def _record_external(self, action: ActionEvent) -> None:
        if admitted := self._limiter.admit(action, self._tape.recorder.history.states.first):
            self._tape.add(admitted)

    async def follow_state(self, every_s: float) -> None:
        """Poll the cluster state until the cluster is stopped or removed."""
        with suppress(NoSuchDeployment):
            while self._cluster.deployment.is_up:
                await asyncio.sleep(every_s)
                await self.read_state(is_whole=self._may_settings_have_changed())

    def _may_settings_have_changed(self) -> bool:
        """True if the operator has acted since shortly before the last full read, and has ever changed a setting.

        Any action counts, because starting a member applies earlier edits to its file.
        """
        history = self._tape.recorder.history
        has_acted = any(action.at > self._fully_read_at - SETTINGS_SETTLE_S for action in history.mutating_actions[-1:])
        return has_acted and bool(history.completed_effects(effects.SET, effects.EVICT))

    async def follow_ledger(self) -> None:
        while True:
            await asyncio.sleep(LEDGER_INTERVAL_S)
            self.read_ledger()

    async def follow_load(self, load: RunningLoad) -> None:
        """Record the load's per-second statistics, skipping the seconds before this call."""
        since = self._cluster.clock.now()
        faults = self._drill.faults
        victims = JobRequests(self._cluster, [fault.target for fault in faults if fault.is_victim])
        others = JobRequests(
            self._cluster, [fault.target for fault in faults if fault.kind == "job" and not fault.is_victim]
        )
        async for line in load.seconds():
            if line["at"] > since:
                second = convert(dict(line, at=0.0), LoadEvent, "load statistics")
                self._tape.add(replace(second, victims=victims.count_new(), other_jobs=others.count_new()))

    async def follow_health(self, every_s: float, on_incident: Callable[[AlertEvent], Awaitable[None]]) -> None:
        async with watch_cluster(self._cluster, every_s) as watcher:
            async for change in watcher.changes():
                if isinstance(change, Health):
                    pd, tikv = change.pd_may_fail, change.tikv_may_fail
                    self._tape.add(HealthEvent(is_ready=change.is_ready, pd_may_fail=pd, tikv_may_fail=tikv))
                else:
                    finding = change.incident.finding
                    members = (finding.member,) if finding.member else ()
                    await on_incident(
                        AlertEvent(event=change.change.value, key=finding.key, text=finding.text, members=members)
                    )

    async def follow_members(self, by_session: Callable[[str, float], bool]) -> None:
        """Record member operations, such as starts and stops, that came from neither the drill nor the session.

        `by_session(member, time)` returns True if the operator's session was acting on that member at that time.
        """
        changes = external_changes.MemberOperationDetector(self._drill.faults)
        async for event in self._cluster.runtime.watch(self._cluster.name):
            operation = changes.detect_operation(event)
            is_known = by_session(event.member, event.at) or self._injector.was_starting_or_stopping(
                event.member, event.at
            )
            if operation is not None and not is_known:
                self._tape.add(external_changes.event_from_operation(operation, event.member))

    async def follow_audit(self) -> None:
        async for _, line in self._cluster.runtime.follow_logs(self._cluster.name, None):
            request = parse_audit_line(line)
            if request is not None and request.caller != CALLER:
                for action in external_changes.events_from_pd_request(request, self._state.store_name):
                    self._record_external(action)
