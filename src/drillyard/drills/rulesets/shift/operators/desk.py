"""What the built-in operators use to work a shift: the tools, the clock, and what the pages have said so far."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import EVICTION
from drillyard.drills.rulesets.shift.rules import CALL_S, MEMBER_DOWN
from drillyard.model.tape import CLOSED, OPENED
from drillyard.operators.session import OperatorSession
from drillyard.operators.tool_types import ToolResult
from drillyard.operators.tools import SessionTools

DEFAULT_LIMITS = {"leader-schedule-limit": 4, "replica-schedule-limit": 64}
Page = dict[str, Any]
Duty = AsyncIterator[float]  # work in several steps, which yields the seconds to wait before each further step


class Desk:
    def __init__(self, tools: SessionTools) -> None:
        self._tools = tools
        self.now = 0.0
        self.unread = 0
        self._cleared_at: dict[str, float] = {}
        self.pages: list[Page] = []
        self.firing: set[str] = set()
        self.usual_settings: dict[str, Any] = {}  # what a store's file should have; empty until known
        self.requested_settings: set[str] = set()  # those in which stores may differ
        self._diagnosed_at: dict[str, float] = {}
        self.pd_settles_at = 0.0  # until then, the clients' statistics still show the last change of PD's leader
        self.follow_ups: list[Duty] = []  # new duties, which the agenda has yet to take on
        self.evicted: dict[str, float] = {}  # store -> since when
        self.in_maintenance: set[str] = set()
        self.has_handled_overload = False

    @classmethod
    def in_process(cls, session: OperatorSession) -> Desk:
        """Return a desk whose calls all take as long as an agent's, including those that run no action."""

        async def serve(work: Callable[[], Awaitable[Any]]) -> Any:
            await asyncio.sleep(CALL_S)
            return await work()

        session.serve, session.call_delay_s = serve, 0.0
        return cls(SessionTools(session))

    async def call(self, tool: str, **arguments: Any) -> Any:
        """Call a tool and return its result, or None if it failed."""
        response = await self._send(tool, arguments)
        return None if response.is_error else response.value["result"]

    async def attempt(self, tool: str, **arguments: Any) -> bool:
        """Call a tool and return only whether it succeeded."""
        return not (await self._send(tool, arguments)).is_error

    async def _send(self, tool: str, arguments: dict[str, Any]) -> ToolResult:
        response = await self._tools.call(tool, arguments)
        if tool == "done":  # its response has no status
            return response
        minutes, seconds = response.value["time"].split(":")
        self.now, self.unread = 60 * int(minutes) + int(seconds), response.value["unread_pages"]
        return response

    async def read_pages(self, wait_s: float) -> list[Page]:
        pages: list[Page] = await self.call("pages", wait_s=int(wait_s))
        self.pages += pages
        for page in pages:
            if page["event"] == OPENED:
                self.firing.add(page["key"])
            elif page["event"] == CLOSED:
                self.firing.discard(page["key"])
                self._cleared_at[page["key"]] = self.now
        return pages

    async def wait(self, seconds: float) -> None:
        """Let time pass, and collect the pages that arrive."""
        until = self.now + seconds
        while self.now < until:
            await self.read_pages(max(0.0, until - self.now - CALL_S))

    async def carry_out(self, duty: Duty) -> None:
        async for delay_s in duty:
            await self.wait(delay_s)

    @property
    def is_shift(self) -> bool:
        """An episode has no handover."""
        return any(wording.is_worded_as(page, wording.HANDOVER) for page in self.pages)

    def was_down_recently(self, member: str) -> bool:
        key = f"{MEMBER_DOWN}/{member}"
        return key in self.firing or self.now - self._cleared_at.get(key, -math.inf) < 30

    def was_diagnosed_recently(self, subject: str) -> bool:
        return self.now - self._diagnosed_at.get(subject, -math.inf) < 180

    async def diagnose(self, cause: str, subject: str) -> None:
        self._diagnosed_at[subject] = self.now
        await self.call("diagnose", cause=cause, subject=subject)

    async def pd(self, method: str, path: str, body: object = None) -> Any:
        return await self.call("pd_api", method=method, path=path, body=body)

    async def stores(self) -> dict[str, dict[str, Any]]:
        """Return PD's view of each store together with its labels, keyed by its `host` label."""
        found = {}
        for one in (await self.pd("GET", "/stores") or {}).get("stores", ()):
            labels = {label["key"]: label["value"] for label in one["store"].get("labels") or ()}
            found[labels.get("host", "")] = one["store"] | one["status"] | labels
        return found

    async def evicted_stores(self, stores: dict[str, dict[str, Any]] | None = None) -> list[str]:
        """Return the stores whose leaders PD is evicting, from among `stores` or else all."""
        ids = (await self.pd("GET", f"/scheduler-config/{EVICTION}/list") or {}).get("store-id-ranges")
        return [store for store, one in (stores or await self.stores()).items() if str(one["id"]) in ids] if ids else []

    async def metric_with_gaps(self, match: str, last_s: int) -> dict[str, list[float | None]]:
        """Return each member's samples of the first series that matches, oldest first."""
        series = (await self.call("metrics", match=match, last_s=last_s) or {}).get("series", {})
        return next(iter(series.values()), dict[str, Any]())

    async def metric(self, match: str, last_s: int) -> dict[str, list[float]]:
        members = await self.metric_with_gaps(match, last_s)
        found = {name: [one for one in values if one is not None] for name, values in members.items()}
        return {name: values for name, values in found.items() if values}

    async def running_setting(self, store: str, setting: str) -> Any:
        return (await self.call("store_api", member=store, path="/config", match=setting) or {}).get(setting)

    async def set_online(self, store: str, setting: str, value: str) -> None:
        await self.call("store_api", member=store, method="POST", path="/config", body={setting: value})

    async def unblock_scheduling(self) -> bool:
        """Put any schedule limit of 0 back to PD's default. Return True if there was one."""
        config = await self.pd("GET", "/config/schedule") or {}
        if blocked := {name: value for name, value in DEFAULT_LIMITS.items() if config.get(name) == 0}:
            await self.pd("POST", "/config", blocked)
        return bool(blocked)

    async def evict(self, store: str) -> None:
        self.evicted[store] = self.now
        await self.pd("POST", "/schedulers", {"name": EVICTION, "store_id": f"<{store}>"})

    async def end_eviction(self, store: str) -> None:
        self.evicted.pop(store, None)
        await self.pd("DELETE", f"/schedulers/{EVICTION}-<{store}>")
