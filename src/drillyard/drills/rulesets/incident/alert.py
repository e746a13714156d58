"""The drill's own alert. It fires once its symptom appears, clears once that is gone, and fires again if it returns."""

from __future__ import annotations

from itertools import takewhile

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.interruptions import count_bad_seconds
from drillyard.drills.grading.state_text import describe_unmet
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.spec.drill import AlertSymptom, PlannedAlert
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.stage import TrialStage
from drillyard.model.tape import CLOSED, DONE, OPENED, SEEN, AlertEvent, HealthEvent

SYMPTOM_TIMEOUT_S = 120.0  # timeout for the symptom to appear
CLEAR_AFTER_S = 3.0  # how long the service must stay restored before the alert clears
BAD_SECONDS = 2
UNHEALTHY_FOR_S = 30.0  # how long health checks may fail without an alert if the clients hardly notice
GONE_FOR_S = 6.0  # how long a symptom must be gone; longer than the timeout of a request that hangs


def _is_degraded(history: TrialHistory) -> bool:
    """True if clients are affected, or if health checks keep failing: a failover can be too quick to affect them."""
    if len(mitigation.bad_seconds(history)) >= BAD_SECONDS:
        return True
    failing = list(takewhile(lambda check: not check.is_ready, reversed(history.events_since_incident(HealthEvent))))
    return bool(failing) and failing[0].at - failing[-1].at >= UNHEALTHY_FOR_S


class DrillAlert:
    def __init__(self, alert: PlannedAlert, stage: TrialStage) -> None:
        self._alert = alert
        self._stage = stage
        self._tape = stage.tape

    async def fire_when_due(self) -> None:
        """Fire the drill's alert once its symptom appears. Raises `TrialAborted` on timeout.

        If the operator changes the cluster first, the alert fires immediately, because the symptom may never appear.
        """

        def is_due(history: TrialHistory) -> bool:
            if any(change.outcome in (DONE, SEEN) for change in history.mutating_actions):
                return True
            if self._alert.when is None:
                return history.incident_started_at is None or _is_degraded(history)
            return not unmet_keys(history.states.last, self._alert.when)

        if not await self._tape.wait_until(is_due, SYMPTOM_TIMEOUT_S):
            state = self._tape.recorder.history.states.last
            missing = "; ".join(describe_unmet(state, self._alert.when or {}))
            problem = f"the alert's symptom did not appear within {SYMPTOM_TIMEOUT_S:.0f} s"
            raise TrialAborted(f"{problem}: {missing or 'the service is healthy'}")
        await self._send(OPENED)

    async def follow_symptom(self) -> None:
        """Clear the alert and fire it again as its symptom goes and returns, until the operator has resolved it."""
        if self._alert.symptom is None:
            await self._clear_when_restored()
            return
        while True:
            await self._wait_until_gone(self._alert.symptom)
            await self._send(CLOSED)
            await self._wait_until_back(self._alert.symptom)
            if self._stage.session.is_claimed.is_set():
                return
            await self._send(OPENED)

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

    async def _clear_when_restored(self) -> None:
        opened = self._tape.now()

        def is_served(history: TrialHistory) -> bool:
            restored = mitigation.restored_at(history)
            return restored is not None and self._tape.now() - max(restored, opened) >= CLEAR_AFTER_S

        await self._tape.wait_until(is_served)
        await self._send(CLOSED)

    async def _send(self, event: str) -> None:
        alert = self._alert
        await self._stage.alerts.send(
            AlertEvent(event=event, key=alert.key, text=alert.text, members=alert.members, request=alert.request)
        )
