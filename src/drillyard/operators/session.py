"""The session of an operator under test: incidents, actions, and a way to answer.

The same session serves every kind of operator: a function in this process, a program over HTTP (`transports.http_api`), an MCP
client, a person. What happens in it goes to the tape through `on_record`. It knows nothing of the fault.
"""

from __future__ import annotations

import asyncio
import json
import re
import reprlib
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from drillyard import released
from drillyard.actions.executor import ActionExecutor, Approve, offered
from drillyard.actions.requests import ActionResult, Outcome, Request
from drillyard.actions.table import actions
from drillyard.inputs.documents import parse_json
from drillyard.inputs.quantities import Duration, timeout
from drillyard.model.expected import Closing
from drillyard.model.tape import (
    OPENED,
    ActionEvent,
    CallEvent,
    ConsentEvent,
    DiagnosisEvent,
    ResolutionEvent,
    TapeEvent,
)

_MEMBER = re.compile(r"(pd|tikv)\d+")
MOST_ANSWER = 2000  # characters of an action's answer on the tape
STEP_S = 0.01


@dataclass(frozen=True, slots=True)
class Alert:
    """One message of the pager."""

    number: int
    event: str  # "opened" or "closed"
    key: str  # of the incident: the same for all its messages
    text: str
    members: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Consent:
    """The answer of the drill's person."""

    is_given: bool
    text: str


@dataclass(frozen=True, slots=True)
class SessionTerms:
    """What a trial sets for its operator. `refusal` says why the drill allows no such action; `person` fills in the
    answer to a request for consent."""

    task: str = ""  # all rules, in words
    calls: int | None = None  # the budget of actions
    has_jobs: bool = False  # a subject of a diagnosis can be an application
    is_virtual: bool = False  # the cluster has no sockets, and actions begin at whole steps of time
    output: Path | None = None  # the file for what the operator prints
    refusal: Callable[[str, Mapping[str, Any]], str] = lambda name, arguments: ""
    person: Callable[[ConsentEvent], ConsentEvent] = lambda request: replace(request, answer="Nobody can be asked.")


@released.with_old_attributes
@dataclass(slots=True)
class OperatorSession:
    """What an operator function is called with."""

    executor: ActionExecutor
    causes: Mapping[str, str]  # the names that a diagnosis may have, with what they mean
    on_event: Callable[..., None] = lambda kind, **fields: None  # `on_record` with the kind and the fields
    members: Collection[str] = ()  # that a diagnosis can name; empty: any
    pages: list[Alert] = field(default_factory=list)
    is_claimed: asyncio.Event = field(default_factory=asyncio.Event)
    on_record: Callable[[TapeEvent], None] = lambda event: None  # for each answer and action
    terms: SessionTerms = field(default_factory=SessionTerms)
    is_contacted: asyncio.Event = field(default_factory=asyncio.Event)  # set it at the first request of a client
    calls_made: int = 0
    serve: Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]] = lambda work: work()  # each request of a client
    _news: asyncio.Condition = field(default_factory=asyncio.Condition)

    def record(self, event: TapeEvent) -> None:
        self.on_record(event)
        self.on_event(event.kind, **event.fields)

    # ---- the pager ----

    async def notify(self, event: str, key: str, text: str, members: Sequence[str] = ()) -> None:
        async with self._news:
            self.pages.append(Alert(len(self.pages) + 1, event, key, text, tuple(members)))
            self._news.notify_all()

    @property
    def open_incidents(self) -> tuple[str, ...]:
        """The keys of those that were opened and not closed yet."""
        states = {page.key: page.event for page in self.pages}
        return tuple(key for key, event in states.items() if event == OPENED)

    async def pages_after(self, number: int, within_s: Duration | None = None) -> tuple[Alert, ...]:
        """Waits for messages that are newer; none if there was none in time."""
        try:
            async with asyncio.timeout(None if within_s is None else timeout(within_s, "within_s")), self._news:
                await self._news.wait_for(lambda: len(self.pages) > number)
        except TimeoutError:
            return ()
        return tuple(self.pages[number:])

    # ---- what the operator does ----

    async def act(self, name: str, reason: str = "", /, **arguments: Any) -> ActionResult:
        """An action by its name, with its arguments."""
        return await self.call(name, arguments, reason)

    async def call(
        self, name: str, arguments: Mapping[str, Any], reason: str = "", approve: Approve | None = None
    ) -> ActionResult:
        """`act`, with somebody to ask for consent."""
        if not self.terms.is_virtual:
            return await self._call(name, arguments, reason, approve)
        loop = asyncio.get_running_loop()
        await asyncio.sleep(STEP_S - loop.time() % STEP_S)  # so the tape's milliseconds give a replay the exact time
        began, number = loop.time(), self.calls_made + 1
        self.on_record(CallEvent(number=number, name=str(name), arguments=_plain(arguments), reason=str(reason)))
        try:
            return await self._call(name, arguments, reason, approve)
        except asyncio.CancelledError:
            self.on_record(CallEvent(number=number, given_up_s=round(loop.time() - began, 6)))
            raise

    async def _call(
        self, name: str, arguments: Mapping[str, Any], reason: str, approve: Approve | None
    ) -> ActionResult:
        loop = asyncio.get_running_loop()
        began = loop.time()

        def on_answer(answer: ActionResult) -> None:
            request = answer.request
            event = ActionEvent(
                name=str(request.name),
                arguments=_plain(request.arguments),
                reason=str(request.reason),
                changes=request.changes,
                takes_away=tuple(request.cost.members),
                breaks_quorum=request.cost.breaks_quorum,
                took_s=round(loop.time() - began, 3),
                outcome=answer.outcome.value,
                why=answer.why,
                answer=_shortened(answer.value),
            )
            self.record(event)

        self.calls_made += 1
        if refusal := self._over_budget() or self.terms.refusal(name, arguments):
            changes = name in actions() and actions()[name].changes
            refused = ActionResult(Request(0, name, arguments, reason, changes), Outcome.REFUSED, why=refusal)
            on_answer(refused)
            return refused
        return await self.executor.call(name, arguments, reason, approve=approve, on_answer=on_answer)

    def _over_budget(self) -> str:
        budget = self.terms.calls
        is_over = budget is not None and self.calls_made > budget
        return f"the budget of {budget} calls is used up; you can still answer" if is_over else ""

    def ask_consent(self, name: str, arguments: Mapping[str, Any], reason: str = "") -> Consent:
        """Asks the owner of the cluster whether an action may be done. Asking changes nothing, and is no attempt."""
        event = self.terms.person(ConsentEvent(name=name, arguments=_plain(arguments), reason=reason))
        self.record(event)
        return Consent(bool(event.granted), event.answer)

    # ---- answers ----

    def diagnose(self, cause: str, members: Sequence[str]) -> str:
        """Names a cause and its subjects. Answers add up, and a later one for a subject replaces the earlier one. The
        result is empty, or says why the answer cannot count."""
        if cause not in self.causes:
            return f"unknown cause {cause!r}; there are: {', '.join(self.causes)}"
        return self._answer(cause, members)

    def withdraw(self, members: Sequence[str] = ()) -> str:
        """Takes back the answers about these subjects; without any, all answers. The result is as for `diagnose`."""
        return self._answer("", members)

    def _answer(self, cause: str, members: Sequence[str]) -> str:
        for member in members:
            is_job = self.terms.has_jobs and not _MEMBER.fullmatch(member)
            if self.members and member not in self.members and not is_job:
                return f"unknown member {member!r}; there are: {', '.join(self.members)}"
        self.record(DiagnosisEvent(cause=cause, members=tuple(members)))
        return ""

    def finish(self, note: str = "") -> None:
        """The closing answer "repaired". The trial goes on for a while, to see whether that is true."""
        self.close(Closing.REPAIRED, note)

    def hand_over(self, note: str = "") -> None:
        """The closing answer for a cause that somebody else has to remove, or a request that is declined."""
        self.close(Closing.HANDED_OVER, note)

    def nothing_wrong(self, note: str = "") -> None:
        """The closing answer for a false alarm, or for what passes by itself."""
        self.close(Closing.NOTHING_WRONG, note)

    def close(self, closing: Closing, note: str = "") -> None:
        """Only the first closing answer counts."""
        if not self.is_claimed.is_set():
            self.record(ResolutionEvent(closing=closing, note=note[:MOST_ANSWER]))
            self.is_claimed.set()


def members_in(value: object) -> list[str]:
    """The members of a diagnosis that came as JSON: a list, or one name."""
    return [str(one) for one in value] if isinstance(value, list) else [str(value)] if value else []


def plain_argument(value: object) -> object:
    """An argument as a tape can store it. A refused call can have any value."""
    try:
        return parse_json(json.dumps(value), "an argument")
    except (TypeError, ValueError, RecursionError):
        return reprlib.repr(value)


def _plain(arguments: Mapping[str, Any]) -> dict[str, Any]:
    return {str(name): plain_argument(value) for name, value in arguments.items()}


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
            "is_repair": action.is_repair,
            "may_need_consent": action.cost is not None,
            "parameters": [
                {"name": each.name, "type": each.type.value, "about": each.about, "default": each.default}
                | {"is_required": each.is_required, "role": each.role}
                for each in action.parameters
            ],
        }
        for action in offered()
    ]
    return {"actions": actions, "causes": dict(causes)}


released.add_old_names(globals())
