"""Record alerts on the tape, and send them to a trial's operator."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.tape import OPENED, AlertEvent
from drillyard.operators.session import OperatorSession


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
        wanted = self._session.alerting_members
        if wanted is not None and not any(member in wanted for member in incident.members):
            return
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

    async def send(self, page: AlertEvent) -> None:
        self._tape.add(page)
        await self._session.notify(page.event, page.key, page.text, page.members, page.request)
