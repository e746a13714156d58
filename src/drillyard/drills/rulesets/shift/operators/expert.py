"""The `expert` operator for shifts and episodes, which shows that they can be solved with an agent's tools and pace.

It makes one call at a time. Each alert, request and regular check is a duty, and the duty that is due first takes the
next step. New pages come before everything else, then members that are down, and then the clients' requests.
"""

from __future__ import annotations

from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.operators import bad_requests, changes, down_members, prevention, store_watch
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty, Page
from drillyard.model.tape import OPENED

URGENT = 0.0  # a due time that is earlier than any other


async def work_shift(desk: Desk) -> None:
    """Work until cancelled, or until a call raises TrialOver."""
    await _Agenda(desk).run()


class _Agenda:
    def __init__(self, desk: Desk) -> None:
        self._desk = desk
        self._due_at: dict[Duty, float] = {}
        self._client_check = bad_requests.watch_clients(desk)
        self._store_check = store_watch.watch_stores(desk)

    async def run(self) -> None:
        desk = self._desk
        while not desk.pages:
            await desk.read_pages(120)
        if desk.is_shift:
            await store_watch.take_over(desk)
        regular = self._client_check, self._store_check, prevention.watch_memory(desk)
        self._due_at |= dict.fromkeys(regular, desk.now + 20)
        for page in desk.pages:
            self._plan_response(page)
        while True:
            if desk.has_handled_overload and not desk.is_shift:  # nothing else happens in such an episode
                return await desk.carry_out(desk.follow_ups[-1])
            while desk.follow_ups:
                self._due_at[desk.follow_ups.pop()] = desk.now
            await self._take_step()

    async def _take_step(self) -> None:
        desk, duty = self._desk, min(self._due_at, key=self._due_at.__getitem__)
        if self._due_at[duty] != URGENT and self._due_at[self._client_check] <= desk.now:
            duty = self._client_check
        if desk.unread or self._due_at[duty] > desk.now:
            for page in await desk.read_pages(max(0.0, self._due_at[duty] - desk.now - rules.CALL_S)):
                self._plan_response(page)
        elif (delay_s := await anext(duty, None)) is None:
            del self._due_at[duty]
        else:
            self._due_at[duty] = desk.now + delay_s

    def _plan_response(self, page: Page) -> None:
        desk, (rule, _, member) = self._desk, page["key"].partition("/")
        if request := page.get("request"):
            self._due_at[changes.HANDLERS[request["kind"]](desk, request)] = desk.now
        elif page["event"] != OPENED:
            return
        elif rule == rules.LOW_SPACE:
            self._due_at[store_watch.handle_space_alert(desk, member)] = desk.now
        elif member:
            self._due_at[down_members.handle_member_alert(desk, member, rule)] = URGENT
        else:
            self._due_at[self._client_check if rule == rules.BAD_REQUESTS else self._store_check] = desk.now
