"""Send alerts to a trial's operator.

The drill's own alert fires once its symptom appears, clears once the symptom is gone, and fires again if it returns.
Format 1 drills also send an alert for each incident that the health watcher detects. Alerts are held back until all
faults in a phase have taken effect.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.interruptions import count_bad_seconds
from drillyard.drills.grading.state_text import describe_unmet
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.spec.drill import AlertSymptom, PlannedAlert
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.tape import CLOSED, DONE, OPENED, SEEN, AlertEvent
from drillyard.operators.session import OperatorSession

SYMPTOM_TIMEOUT_S = 120.0  # timeout for the symptom to appear
CLEAR_AFTER_S = 3.0  # how long the service must stay restored before the alert clears
BAD_SECONDS = 2
GONE_FOR_S = 6.0  # how long a symptom must be gone; longer than the timeout of a request that hangs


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
            await self.send(incident)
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
            await self.send(incident)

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
        await self._send_planned(OPENED, page)

    async def follow_symptom(self, page: PlannedAlert) -> None:
        """Clear the alert and fire it again as its symptom goes and returns, until the operator has resolved it."""
        if page.symptom is None:
            await self._clear_when_restored(page)
            return
        while True:
            await self._wait_until_gone(page.symptom)
            await self._send_planned(CLOSED, page)
            await self._wait_until_back(page.symptom)
            if self._session.is_claimed.is_set():
                return
            await self._send_planned(OPENED, page)

    async def _wait_until_gone(self, symptom: AlertSymptom) -> None:
        opened = self._tape.now()

        def is_gone(history: TrialHistory) -> bool:
            since = history.states.satisfied_since(symptom.gone_when)
            bad = mitigation.bad_client_seconds(history)[-1:] if symptom.affects_clients else []
            return since is not None and self._tape.now() - max(opened, since, *bad) >= GONE_FOR_S

        await self._tape.wait_until(is_gone)

    async def _wait_until_back(self, symptom: AlertSymptom) -> None:
        def is_back(history: TrialHistory) -> bool:
            now = self._tape.now()
            if symptom.affects_clients and count_bad_seconds(history, now - GONE_FOR_S, now) > BAD_SECONDS:
                return True
            return history.states.count_unmet(symptom.gone_when, (now - GONE_FOR_S, now)) == 2

        await self._tape.wait_until(is_back)

    async def _clear_when_restored(self, page: PlannedAlert) -> None:
        opened = self._tape.now()

        def is_served(history: TrialHistory) -> bool:
            restored = mitigation.restored_at(history)
            return restored is not None and self._tape.now() - max(restored, opened) >= CLEAR_AFTER_S

        await self._tape.wait_until(is_served)
        await self._send_planned(CLOSED, page)

    async def _send_planned(self, event: str, page: PlannedAlert) -> None:
        await self.send(
            AlertEvent(event=event, key=page.key, text=page.text, members=page.members, request=page.request)
        )

    async def send(self, page: AlertEvent) -> None:
        self._tape.add(page)
        await self._session.notify(page.event, page.key, page.text, page.members, page.request)
