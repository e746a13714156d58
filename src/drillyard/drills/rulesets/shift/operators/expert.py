"""The `expert` operator for shifts, which shows that they can be solved with an agent's tools and pace.

It makes one call at a time. Each alert, request and regular check is a duty, and the duty that is due first takes the
next step. New pages come before everything else, then members that are down, and then the clients' requests.
"""

from __future__ import annotations

from drillyard.drills.rulesets.shift.operators import changes, incidents, prevention
from drillyard.drills.rulesets.shift.operators.desk import EVICTION, Desk, Duty, Page
from drillyard.drills.rulesets.shift.rules import CALL_S
from drillyard.model.tape import OPENED

URGENT = 0.0  # a due time that is earlier than any other


async def work_shift(desk: Desk) -> None:
    """Work until cancelled, or until a call raises TrialOver."""
    await _Agenda(desk).run()


class _Agenda:
    def __init__(self, desk: Desk) -> None:
        self._desk = desk
        self._due_at: dict[Duty, float] = {}
        self._client_check = self._watch_clients()

    async def run(self) -> None:
        desk = self._desk
        while not desk.pages:
            await desk.read_pages(60)
        await self._take_over()
        regular = self._client_check, prevention.watch_stores(desk), prevention.watch_memory(desk)
        self._due_at |= dict.fromkeys(regular, desk.now)
        while True:
            duty = min(self._due_at, key=self._due_at.__getitem__)
            if self._due_at[duty] != URGENT and self._due_at[self._client_check] <= desk.now:
                duty = self._client_check
            if desk.unread or self._due_at[duty] > desk.now:
                for page in await desk.read_pages(max(0.0, self._due_at[duty] - desk.now - CALL_S)):
                    self._plan_response(page)
            elif (delay_s := await anext(duty, None)) is None:
                del self._due_at[duty]
            else:
                self._due_at[duty] = desk.now + delay_s

    def _plan_response(self, page: Page) -> None:
        if request := page.get("request"):
            self._due_at[changes.HANDLERS[request["kind"]](self._desk, request)] = self._desk.now
        elif page["event"] == OPENED and page["key"] == "bad-requests":
            self._due_at[self._client_check] = self._desk.now
        elif page["event"] == OPENED and not page["key"].startswith("low-space"):
            self._due_at[incidents.handle_member_alert(self._desk, page["members"][0])] = URGENT

    async def _watch_clients(self) -> Duty:
        while True:
            for store in await incidents.find_degraded_stores(self._desk):
                self._due_at[incidents.await_recovery(self._desk, store)] = self._desk.now + 2 * incidents.RECHECK_S
            yield 20 if "bad-requests" in self._desk.firing else 30

    async def _take_over(self) -> None:
        """Note what a store's file looks like, and adopt the evictions of the previous shift."""
        desk = self._desk
        evicted = (await desk.pd("GET", f"/scheduler-config/{EVICTION}/list") or {}).get("store-id-ranges", ())
        desk.usual_settings.update(await desk.call("host", member="tikv0", show="config") or ())
        for store, status in (await desk.stores()).items():
            if str(status["id"]) in evicted:
                desk.evicted[store] = desk.now
                self._due_at[incidents.await_recovery(desk, store)] = desk.now
