"""The desk of an operator under test: incidents, the door to the cluster, and a way to answer.

The same desk serves every kind of operator: a function in this process, a program over HTTP (`endpoint`), an MCP
client, a person. What happens at it goes to the tape through `on_event`. It knows nothing of the fault.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from drillyard.drills.tape import Kind
from drillyard.operators.door import OFFERED, Answer, Door

OnEvent = Callable[..., None]  # kind, and the event's fields
MOST_ANSWER = 2000  # characters of an action's answer on the tape


@dataclass(frozen=True, slots=True)
class Page:
    """One message of the pager."""

    number: int
    event: str  # "opened" or "closed"
    key: str  # of the incident: the same for all its messages
    text: str
    members: tuple[str, ...] = ()


@dataclass(slots=True)
class Desk:
    door: Door
    causes: Mapping[str, str]  # the names that a diagnosis may have, with what they mean
    on_event: OnEvent = lambda kind, **fields: None
    members: Collection[str] = ()  # that a diagnosis can name; empty: any
    pages: list[Page] = field(default_factory=list)
    is_claimed: asyncio.Event = field(default_factory=asyncio.Event)
    _rings: asyncio.Condition = field(default_factory=asyncio.Condition)

    # ---- the pager ----

    async def ring(self, event: str, key: str, text: str, members: Sequence[str] = ()) -> None:
        async with self._rings:
            self.pages.append(Page(len(self.pages) + 1, event, key, text, tuple(members)))
            self._rings.notify_all()

    @property
    def open_incidents(self) -> tuple[str, ...]:
        """The keys of those that were opened and not closed yet."""
        states = {page.key: page.event for page in self.pages}
        return tuple(key for key, event in states.items() if event == "opened")

    async def pages_after(self, number: int, within_s: float | None = None) -> tuple[Page, ...]:
        """Waits for messages that are newer; none if there was none in time."""
        try:
            async with asyncio.timeout(within_s), self._rings:
                await self._rings.wait_for(lambda: len(self.pages) > number)
        except TimeoutError:
            return ()
        return tuple(self.pages[number:])

    # ---- what the operator does ----

    async def act(self, name: str, reason: str = "", /, **arguments: Any) -> Answer:
        loop = asyncio.get_running_loop()
        began = loop.time()
        answer = await self.door.call(name, arguments, reason)
        request = answer.request
        self.on_event(
            Kind.ACTION,
            name=request.name,
            arguments=dict(request.arguments),
            reason=request.reason,
            changes=request.changes,
            takes_away=list(request.cost.members),
            took_s=round(loop.time() - began, 3),
            outcome=answer.outcome.value,
            why=answer.why,
            answer=_shortened(answer.value),
        )
        return answer

    def diagnose(self, cause: str, members: Sequence[str]) -> str:
        """Names the cause. The answer is empty, or says why it cannot count."""
        if cause not in self.causes:
            return f"unknown cause {cause!r}; there are: {', '.join(self.causes)}"
        unknown = [member for member in members if self.members and member not in self.members]
        if unknown:
            return f"unknown member {unknown[0]!r}; there are: {', '.join(self.members)}"
        self.on_event(Kind.DIAGNOSIS, cause=cause, members=list(members))
        return ""

    def finish(self) -> None:
        """Says that the incident is over. The trial goes on for a while, to see whether that is true."""
        if not self.is_claimed.is_set():
            self.on_event(Kind.CLAIM)
            self.is_claimed.set()


def members_in(value: object) -> list[str]:
    """The members of a diagnosis that came as JSON: a list, or one name."""
    return [str(one) for one in value] if isinstance(value, list) else [str(value)] if value else []


def _shortened(value: Any) -> str:
    """As JSON, cut to what a tape needs."""
    text = "" if value is None else json.dumps(value, ensure_ascii=False, default=str)
    return text if len(text) <= MOST_ANSWER else f"{text[:MOST_ANSWER]}…"


def description(causes: Mapping[str, str]) -> dict[str, Any]:
    """The actions and causes, for operators that have to learn them."""
    actions = [
        {
            "name": action.name,
            "about": action.about,
            "changes": action.changes,
            "parameters": [
                {"name": each.name, "type": each.type.value, "about": each.about, "default": each.default}
                for each in action.parameters
            ],
        }
        for action in OFFERED
    ]
    return {"actions": actions, "causes": dict(causes)}
