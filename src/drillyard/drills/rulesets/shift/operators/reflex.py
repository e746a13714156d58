"""The `reflex` baseline: a table from pages to calls, written with full knowledge of the generator.

It never calls a reading tool. It knows the pages, including whether an alert has cleared, and whether a call succeeded.
Where that leaves several causes, it bets on the one that pays most often. A high score would mean that the suite can be
solved without looking. In a shift, a wrong guess also costs the credit for other events, so it leaves out the riskiest.
"""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.clusters import CACHE, PD_MEMBERS, ZONES
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import EVICTION
from drillyard.drills.rulesets.shift.events.uneven_leaders import BALANCER
from drillyard.drills.rulesets.shift.events.wording import is_worded_as
from drillyard.drills.rulesets.shift.events.wrong_settings import INVALID_ADDITIONS
from drillyard.drills.rulesets.shift.operators.desk import DEFAULT_LIMITS, Desk, Page
from drillyard.drills.rulesets.shift.operators.reflex_jobs import answer_overload
from drillyard.drills.rulesets.shift.operators.reflex_requests import RequestTable, find_label, possible_stores
from drillyard.model.tape import OPENED

GUESSED_STORE = "tikv1"
SMALL_CACHE = "128MiB"  # fits every lowered memory limit


async def respond_from_table(desk: Desk) -> None:
    table, handled = _Table(desk), 0
    while True:
        is_quiet = handled == len(desk.pages) and not await desk.read_pages(60)
        if is_quiet and desk.pages and not desk.is_shift:
            return  # it has no bet left
        for page in desk.pages[handled:]:
            handled += 1
            await table.respond(page)


class _Table:
    def __init__(self, desk: Desk) -> None:
        self._desk, self._requests = desk, RequestTable(desk)
        self._seen: set[str] = set()  # the members whose alerts it has dealt with

    async def respond(self, page: Page) -> None:
        rule, _, member = page["key"].partition("/")
        if request := page.get("request"):
            await self._names_a_member_soon()
            for other in tuple(self._desk.pages):  # planned work must wait for a repair
                if other["key"].startswith(rules.MEMBER_DOWN) and other["key"] in self._desk.firing:
                    await self.respond(other)
            await self._requests.respond(request)
        elif page["event"] != OPENED:
            await self._message(page, next(iter(page["members"]), ""))
        elif member not in self._seen and not self._requests.explains(member):
            self._seen.update(filter(None, [member]))
            await self._alert(rule, member)

    async def _alert(self, rule: str, member: str) -> None:
        desk = self._desk
        if rule == rules.MEMBER_DOWN:
            await self._member_down(member)
        elif rule == rules.STORE_DISCONNECTED and not self._desk.is_shift:
            await self._move_pd_leader(PD_MEMBERS)
            await desk.diagnose("link-cut", member)
        elif rule == rules.STORE_DISCONNECTED:
            await desk.diagnose(rules.FALSE_ALARM, member)
        elif rule == rules.LOW_SPACE:
            await self._low_space(member)
        elif rule == rules.BAD_REQUESTS and not self._desk.is_shift and not await self._names_a_member_soon():
            await self._bad_requests()
        elif rule == rules.BAD_REQUESTS and not self._desk.is_shift and (followers := self._named_pd_members()):
            leader = min({*PD_MEMBERS} - followers)
            await self._move_pd_leader([leader])
            await desk.diagnose("link-slow", leader)
        elif rule == rules.UNEVEN_LEADERS and not self._desk.is_shift:
            await self._uneven_leaders()

    def _named_pd_members(self) -> set[str]:
        return {member for page in self._desk.pages if page["event"] == OPENED for member in page["members"]} & {
            *PD_MEMBERS
        }

    async def _move_pd_leader(self, suspects: Sequence[str]) -> None:
        for member in suspects:
            await self._desk.pd("POST", f"/members/name/{member}", {"leader-priority": 0})
        await self._desk.pd("POST", "/leader/resign")

    async def _bad_requests(self) -> None:
        """A change that fails shows that PD is stuck. Otherwise, bet on one store's links."""
        desk = self._desk
        if await answer_overload(desk):
            return None
        if await self._is_pd_working():
            await desk.evict(GUESSED_STORE)
            return await desk.diagnose("link-slow", GUESSED_STORE)
        for member in PD_MEMBERS:
            await desk.attempt("service", member=member, command="restart")
            await self._desk.wait(10)
            if await self._is_pd_working():
                return await desk.diagnose("link-cut", member)
        return None

    async def _is_pd_working(self) -> bool:
        return await self._desk.attempt("pd_api", method="POST", path="/config", body={"leader-schedule-limit": 4})

    async def _uneven_leaders(self) -> None:
        """Removing a scheduler succeeds only for the store that has it. Otherwise, bet on one store."""
        desk = self._desk
        for scheduler in (EVICTION, "grant-leader-scheduler"):
            if await desk.attempt("pd_api", method="POST", path=f"/schedulers/{scheduler}", body={"delay": 0}):
                for store in possible_stores(desk):
                    if await desk.attempt("pd_api", method="DELETE", path=f"/schedulers/{scheduler}-<{store}>"):
                        return await desk.diagnose(rules.BAD_SCHEDULING, store)
        await desk.diagnose(rules.BAD_SCHEDULING, GUESSED_STORE)
        for path, body in (
            (f"/store/<{GUESSED_STORE}>/weight", {"leader": 1, "region": 1}),
            ("/schedulers", {"name": BALANCER}),
            (f"/schedulers/{BALANCER}", {"delay": 0}),
            ("/config", {"leader-schedule-limit": 4}),
        ):
            await desk.pd("POST", path, body)
            await self._desk.wait(25)  # if that was the repair, the episode ends before the next try can cost anything
        return None

    async def _names_a_member_soon(self) -> bool:
        await self._desk.wait(15)
        return any(page["event"] == OPENED and page["members"] for page in self._desk.pages)

    async def _is_down_after(self, member: str, seconds: float) -> bool:
        await self._desk.wait(seconds)
        return f"{rules.MEMBER_DOWN}/{member}" in self._desk.firing

    async def _member_down(self, member: str) -> None:
        desk = self._desk
        if not await self._desk.attempt("service", member=member, command="start"):
            await self._desk.wait(15)
            if not any(member in page["members"] and is_worded_as(page, *wording.CHECKING_HOST) for page in desk.pages):
                await self._already_runs(member)
        elif await self._is_down_after(member, 10):
            await self._does_not_start(member)
        elif member.startswith("tikv") and await self._is_down_after(member, 90 if self._desk.is_shift else 45):
            await self._desk.attempt("edit_config", member=member, setting=CACHE, value=SMALL_CACHE)
            await self._desk.attempt("service", member=member, command="start")
            await desk.diagnose("out-of-memory", member)
        else:
            if member not in PD_MEMBERS:  # the script that stopped it may have left an eviction
                await desk.end_eviction(member)
            await desk.diagnose("stopped", member)

    async def _already_runs(self, store: str) -> None:
        """The store is frozen unless it accepts a change."""
        if await self._desk.attempt(
            "store_api", member=store, method="POST", path="/config", body={"log.level": "info"}
        ):
            return await self._desk.diagnose(rules.FALSE_ALARM, store)
        await self._desk.attempt("service", member=store, command="restart")
        return await self._desk.diagnose("frozen", store)

    async def _does_not_start(self, member: str) -> None:
        """Only a setting that the other stores lack can be corrected unseen. After that, bet on lost data."""
        if self._desk.is_shift or not member.startswith("tikv"):
            return None
        for setting, _ in INVALID_ADDITIONS:
            await self._desk.attempt("edit_config", member=member, setting=setting)
        await self._desk.attempt("service", member=member, command="start")
        if not await self._is_down_after(member, 10):
            return await self._desk.diagnose("bad-config", member)
        await self._desk.diagnose("data-lost", member)
        return await self._replace(member)

    async def _replace(self, store: str) -> None:
        zone = await find_label(self._desk, "zone", ZONES, where=("host", store))
        await self._desk.pd("DELETE", f"/store/<{store}>")
        await self._desk.pd("POST", "/config", DEFAULT_LIMITS)
        for spare in await self._desk.call("add_store") or ():
            await self._desk.wait(5)
            await self._desk.pd("POST", f"/store/<{spare}>/label", {"zone": zone})

    async def _low_space(self, store: str) -> None:
        if await self._desk.attempt("delete_files", member=store, pattern="logs/*"):
            await self._desk.diagnose("low-space", store)
        else:  # the right capacity cannot be guessed
            await self._desk.diagnose(rules.FALSE_ALARM, store)

    async def _message(self, page: Page, store: str) -> None:
        if not store:
            return
        if is_worded_as(page, *wording.CHECKING_HOST):
            await self._desk.diagnose("host-down", store)
        elif is_worded_as(page, *wording.HOST_IS_LOST):
            await self._replace(store)
        elif is_worded_as(page, wording.INHERITED_EVICTION):
            await self._desk.end_eviction(store)
        elif is_worded_as(page, *wording.LARGER_CACHE):
            await self._desk.set_online(store, CACHE, "2GiB")
            await self._desk.attempt("edit_config", member=store, setting=CACHE, value="2GiB")
        elif is_worded_as(page, *wording.DEBUGGING):
            await self._desk.set_online(store, "log.level", "info")
