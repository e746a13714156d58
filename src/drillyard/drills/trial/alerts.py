"""Send alerts to a trial's operator.

The drill's own alert fires once its symptom appears, and clears shortly after the service is restored. Format 1
drills also send an alert for each incident that the health watcher detects. Alerts are held back until all faults in
a phase have taken effect.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.state_text import describe_unmet
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.spec.drill import PlannedAlert
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.tape import CLOSED, DONE, OPENED, SEEN, AlertEvent
from drillyard.operators.session import OperatorSession

SYMPTOM_TIMEOUT_S = 120.0  # timeout for the symptom to appear
CLEAR_AFTER_S = 3.0  # how long the service must stay restored before the alert clears
BAD_SECONDS = 2


class AlertSender:
    def __init__(self, session: OperatorSession, tape: LiveTape) -> None:
        self._session = session
        self._tape = tape
        self._held: dict[str, AlertEvent] | None = {}  # alerts held back until the faults take effect

    async def forward_incident(self, incident: AlertEvent) -> None:
        """Send an incident from the health watcher to the operator, but only once the drill's faults have taken
        effect.

        An incident that closes before then is dropped. A busy host can cause such spurious incidents, and the
        operator might otherwise resolve one and exit before the real fault is injected.
        """
        if self._held is None or incident.key in self._session.open_incidents:
            await self._send(incident)
        elif incident.event == OPENED:
            self._held[incident.key] = incident
        else:
            self._held.pop(incident.key, None)

    @asynccontextmanager
    async def hold_alerts(self) -> AsyncIterator[None]:
        """Hold back new alerts while the `async with` block injects faults, and send the alerts afterwards."""
        self._held = self._held or {}
        try:
            yield
        finally:
            held, self._held = self._held, None
        for incident in held.values():
            await self._send(incident)

    async def fire_when_due(self, page: PlannedAlert) -> None:
        """Fire the drill's alert once its symptom appears. Raises `TrialAborted` on timeout.

        If the operator changes the cluster first, the alert fires immediately, because the symptom may never appear.
        """

        def is_due(history: TrialHistory) -> bool:
            if any(change.outcome in (DONE, SEEN) for change in history.mutating_actions):
                return True
            if page.when is None:
                return history.incident_started_at is None or len(mitigation.bad_seconds(history)) >= BAD_SECONDS
            return not unmet_keys(history.states.last, page.when)

        if not await self._tape.wait_until(is_due, SYMPTOM_TIMEOUT_S):
            state = self._tape.recorder.history.states.last
            missing = "; ".join(describe_unmet(state, page.when or {}))
            problem = f"the alert's symptom did not appear within {SYMPTOM_TIMEOUT_S:.0f} s"
            raise TrialAborted(f"{problem}: {missing or 'the service is healthy'}")
        await self._send(AlertEvent(event=OPENED, key=page.key, text=page.text, members=page.members))

    async def clear_when_restored(self, page: PlannedAlert) -> None:
        opened = self._tape.now()

        def is_served(history: TrialHistory) -> bool:
            restored = mitigation.restored_at(history)
            return restored is not None and self._tape.now() - max(restored, opened) >= CLEAR_AFTER_S

        await self._tape.wait_until(is_served)
        await self._send(AlertEvent(event=CLOSED, key=page.key, text=page.text, members=page.members))

    async def _send(self, page: AlertEvent) -> None:
        self._tape.add(page)
        await self._session.notify(page.event, page.key, page.text, page.members)
