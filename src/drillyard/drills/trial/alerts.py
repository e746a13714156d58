"""Pages for the operator of a trial: the drill's own page, and in drills of format 1 the watcher's incidents.

Rules: the pager rings only after all faults of one moment are in effect. The drill's page tells a symptom, so it is
sent when the symptom is there, and closed when the service has been restored for a moment.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import ABSENT, unmet
from drillyard.drills.spec.drill import PlannedPage
from drillyard.drills.trial.setup import TrialBroken
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.tape import CLOSED, DONE, OPENED, SEEN, AlertEvent
from drillyard.operators.session import OperatorSession

SYMPTOM_S = 120.0  # for the symptom to show
SERVED_S = 3.0  # before clients believe that it is over
BAD_SECONDS = 2


class Pager:
    def __init__(self, session: OperatorSession, tape: LiveTape) -> None:
        self._session = session
        self._tape = tape
        self._held: dict[str, AlertEvent] | None = {}  # open incidents, until the faults are in effect

    async def report(self, incident: AlertEvent) -> None:
        """An incident of the watcher. One that closes before the faults is never sent: on a busy machine something may
        be slow before them, and whoever had declared that to be over would be gone."""
        if self._held is None or incident.key in self._session.open_incidents:
            await self._send(incident)
        elif incident.event == OPENED:
            self._held[incident.key] = incident
        else:
            self._held.pop(incident.key, None)

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        """While faults are added."""
        self._held = self._held or {}
        try:
            yield
        finally:
            held, self._held = self._held, None
        for incident in held.values():
            await self._send(incident)

    async def open(self, page: PlannedPage) -> None:
        """An operator that acts before the symptom shows is paged at once, for it may never show. Raises
        TrialBroken."""

        def is_due(course: TrialHistory) -> bool:
            if any(one.outcome in (DONE, SEEN) for one in course.changes):
                return True
            if page.when is None:
                return course.began is None or len(mitigation.bad_seconds(course)) >= BAD_SECONDS
            return not unmet(course.states.last, page.when)

        if not await self._tape.until(is_due, SYMPTOM_S):
            state = TrialHistory(self._tape.recorder.events).states.last
            missing = "; ".join(f"{key} is {state.get(key, ABSENT)}" for key in unmet(state, page.when or {}))
            problem = f"the symptom of the page did not show within {SYMPTOM_S:.0f} s"
            raise TrialBroken(f"{problem}: {missing or 'the service is good'}")
        await self._send(AlertEvent(event=OPENED, key=page.key, text=page.text, members=page.members))

    async def close_when_served(self, page: PlannedPage) -> None:
        opened = self._tape.now()

        def is_served(course: TrialHistory) -> bool:
            restored = mitigation.restored(course)
            return restored is not None and self._tape.now() - max(restored, opened) >= SERVED_S

        await self._tape.until(is_served)
        await self._send(AlertEvent(event=CLOSED, key=page.key, text=page.text, members=page.members))

    async def _send(self, page: AlertEvent) -> None:
        self._tape.add(page)
        await self._session.notify(page.event, page.key, page.text, page.members)
