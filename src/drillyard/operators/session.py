"""The session through which an operator receives alerts, runs actions and submits answers during a trial.

Every kind of operator uses the same session class: an in-process function, a program over HTTP, an MCP client or a
person. The session writes its events to the tape through `on_record`. It has no knowledge of the injected fault.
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

from drillyard import compat
from drillyard.actions.executor import ActionExecutor, Approve, available_actions
from drillyard.actions.oversized import MAX_NAME_CHARS, MAX_TEXT_CHARS, shorten, shorten_call
from drillyard.actions.requests import ActionResult, Outcome, Request
from drillyard.actions.table import all_actions
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import short_repr
from drillyard.inputs.quantities import Duration, parse_timeout
from drillyard.inputs.records import suggest
from drillyard.model.drill_expectations import Resolution
from drillyard.model.tape import (
    OPENED,
    ActionEvent,
    CallEvent,
    ConsentEvent,
    DetectionEvent,
    DiagnosisEvent,
    ResolutionEvent,
    TapeEvent,
    mask_path,
)
from drillyard.operators.quotas import SessionQuotas, TapeQuota, size_on_tape
from drillyard.operators.toolset import Toolset
from drillyard.operators.transcript import TranscriptWriter

_MEMBER = re.compile(r"(pd|tikv)\d+")
MAX_RECORDED_CHARS = MAX_TEXT_CHARS  # results, reasons and notes are truncated to this many characters on the tape
MAX_SUBJECTS = 200  # in one diagnosis
_MAX_RESULT_BYTES = 8 * MAX_RECORDED_CHARS  # on the tape, with JSON's escapes
_TAPE_IS_FULL = "not recorded: you have reached the limit on {} in one trial"
_ONLY_ANSWERS = "you can still submit a diagnosis and a resolution"
STEP_S = 0.01

BuiltInOperator = Callable[["OperatorSession", int], Awaitable[None]]  # takes the session and the trial's seed


@dataclass(frozen=True, slots=True)
class Alert:
    """A message that tells the operator that an incident has opened or closed."""

    number: int
    event: str  # "opened" or "closed"; in a shift, also "posted" for a message or request
    key: str  # identifies the incident; all alerts about one incident share it
    text: str
    members: tuple[str, ...] = ()
    request: dict[str, Any] | None = field(default=None, hash=False)  # the structured form of a change request


@dataclass(frozen=True, slots=True)
class Consent:
    """The cluster owner's response to a request for consent."""

    is_given: bool
    text: str


@dataclass(frozen=True, slots=True)
class SessionTerms:
    """The rules and limits that a trial sets for its operator.

    `refusal` returns the reason why the drill forbids an action, or "" if the action is allowed. `person` plays the
    cluster owner: it takes a consent request and returns it with the decision filled in.
    """

    task: str = ""  # the prompt for the operator, including all rules
    calls: int | None = None  # maximum number of action calls; None means unlimited
    has_jobs: bool = False  # True if a diagnosis may name an application job as well as a member
    # in virtual time the cluster has no sockets, and actions start at multiples of `STEP_S`
    is_virtual: bool = False
    output: Path | None = None  # the file that captures the operator's stdout and stderr
    refusal: Callable[[str, Mapping[str, Any]], str] = lambda name, arguments: ""
    person: Callable[[ConsentEvent], ConsentEvent] = lambda request: replace(
        request, answer="The cluster owner is not available."
    )
    is_shift: bool = False  # also in an episode; for users' operator functions, as Drillyard does not read it
    current_members: Callable[[], Collection[str]] = tuple  # includes the members that were added during the trial
    toolset: Toolset[OperatorSession] | None = None  # None for the standard tools
    built_in_operators: Mapping[str, BuiltInOperator] = field(default_factory=dict)  # by name, for this kind of trial
    person_instructions: str = (
        ""  # how a person takes part; {name} is the cluster's name, and {causes} lists the causes
    )


@compat.with_old_attributes
@dataclass(slots=True)
class OperatorSession:
    """An operator's interface to a trial: alerts, actions and answers. It is passed to the operator function."""

    executor: ActionExecutor
    causes: Mapping[str, str]  # the causes that a diagnosis may use, mapped to their descriptions
    # Like `on_record`, but called with the event's kind and fields.
    on_event: Callable[..., None] = lambda kind, **fields: None
    members: Collection[str] = ()  # the members at the start; if empty, a diagnosis may name anything
    pages: list[Alert] = field(default_factory=list)
    is_claimed: asyncio.Event = field(default_factory=asyncio.Event)
    on_record: Callable[[TapeEvent], None] = lambda event: None  # called for every answer and action
    terms: SessionTerms = field(default_factory=SessionTerms)
    is_contacted: asyncio.Event = field(default_factory=asyncio.Event)  # set on the client's first request
    calls_made: int = 0
    # A hook that wraps every client request. Virtual-time trials override this hook to serve requests one at a time.
    serve: Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]] = lambda work: work()
    _news: asyncio.Condition = field(default_factory=asyncio.Condition)
    transcript: TranscriptWriter = field(default_factory=TranscriptWriter)
    is_abandoned: bool = False  # a person has given up, so the trial ends without waiting for its outcome
    clock: Callable[[], float] = lambda: 0.0  # returns the seconds since the trial began
    # If set, only the health watcher's incidents about these members become alerts, as in the guided drill.
    alerting_members: Collection[str] | None = field(default=None, init=False)
    # How long each action waits for its turn, unless `serve` has taken that over.
    call_delay_s: float = field(default=0.0, init=False)
    is_dismissed: bool = field(default=False, init=False)  # on virtual time, the client may make no more calls
    hidden_path: str = field(default="", init=False)  # a temporary directory, recorded as `~` in results
    page_times: dict[int, float] = field(default_factory=dict, init=False)  # page number -> `clock` when it was sent
    _turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    _quotas: SessionQuotas = field(default_factory=SessionQuotas, init=False)

    def record(self, event: TapeEvent) -> None:
        self.on_record(event)
        self.on_event(event.kind, **event.fields)

    def _record_within(self, quota: TapeQuota, event: TapeEvent, what: str) -> str:
        """Record the event and return "", or else return why the tape has no room for it."""
        if quota.is_spent:
            return _TAPE_IS_FULL.format(what)
        quota.charge(event)
        self.record(event)
        return ""

    # ---- Alerts ----

    async def notify(
        self, event: str, key: str, text: str, members: Sequence[str] = (), request: dict[str, Any] | None = None
    ) -> None:
        async with self._news:
            self.pages.append(Alert(len(self.pages) + 1, event, key, text, tuple(members), request))
            self.page_times[len(self.pages)] = self.clock()
            self._news.notify_all()

    @property
    def open_incidents(self) -> tuple[str, ...]:
        """The keys of the incidents that are still open."""
        states = {page.key: page.event for page in self.pages}
        return tuple(key for key, event in states.items() if event == OPENED)

    async def pages_after(self, number: int, within_s: Duration | None = None) -> tuple[Alert, ...]:
        """Wait for alerts newer than alert `number` and return them. Return an empty tuple on timeout."""
        try:
            async with asyncio.timeout(None if within_s is None else parse_timeout(within_s, "within_s")), self._news:
                await self._news.wait_for(lambda: len(self.pages) > number)
        except TimeoutError:
            return ()
        return tuple(self.pages[number:])

    # ---- Actions ----

    async def act(self, name: str, reason: str = "", /, **arguments: Any) -> ActionResult:
        """Run the named action with the given arguments. `reason` is recorded on the tape."""
        return await self.call(name, arguments, reason)

    async def call(
        self, name: str, arguments: Mapping[str, Any], reason: str = "", approve: Approve | None = None
    ) -> ActionResult:
        """Like `act`, but takes the arguments as a mapping, and an optional callback that asks for consent."""
        name, arguments = shorten_call(name, arguments)
        changes = name in all_actions() and all_actions()[name].changes
        request = Request(0, name, arguments, str(reason)[:MAX_RECORDED_CHARS], changes)
        if self.terms.is_virtual:
            await self._wait_for_turn()
        quota, refusal = self._quotas.calls, self._budget_refusal()
        if refusal:
            quota = self._quotas.changes_over_budget if changes else self._quotas.reads_over_budget
        if quota.is_spent:
            await asyncio.sleep(0)  # an operator that calls in a loop must not block the trial
            why = refusal or f"{_TAPE_IS_FULL.format('the number and size of action calls')}; {_ONLY_ANSWERS}"
            return ActionResult(request, Outcome.REFUSED, why=why)
        self.calls_made += 1
        event = CallEvent(
            number=self.calls_made, name=name, arguments=_arguments_to_json(arguments), reason=request.reason
        )
        if self.terms.is_virtual:
            self.on_record(event)
            quota.bytes_left -= size_on_tape(event)
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            with quota.reserve(size_on_tape(event) + _MAX_RESULT_BYTES):
                return await self._call(request, refusal, quota, approve)
        except asyncio.CancelledError:
            if self.terms.is_virtual:
                self.on_record(CallEvent(number=event.number, given_up_s=round(loop.time() - began, 6)))
            raise

    async def _wait_for_turn(self) -> None:
        if self.call_delay_s:
            async with self._turn:
                await asyncio.sleep(self.call_delay_s)
        loop = asyncio.get_running_loop()
        # Start at a multiple of `STEP_S`, so that a replay can recover the exact start time from the tape's rounded
        # timestamps.
        await asyncio.sleep(STEP_S - loop.time() % STEP_S)

    async def _call(self, asked: Request, refusal: str, quota: TapeQuota, approve: Approve | None) -> ActionResult:
        loop = asyncio.get_running_loop()
        began = loop.time()

        def on_answer(answer: ActionResult) -> None:
            request = answer.request
            event = ActionEvent(
                name=str(request.name),
                arguments=_arguments_to_json(request.arguments),
                reason=str(request.reason),
                changes=request.changes,
                takes_away=tuple(request.cost.members),
                breaks_quorum=request.cost.breaks_quorum,
                took_s=round(loop.time() - began, 3),
                outcome=answer.outcome.value,
                why=answer.why,
                answer=_to_truncated_json(answer.value, self.hidden_path),
            )
            quota.charge(event)
            self.record(event)

        if refusal := refusal or self.terms.refusal(asked.name, asked.arguments):
            refused = ActionResult(asked, Outcome.REFUSED, why=refusal)
            on_answer(refused)
            return refused
        return await self.executor.call(asked.name, asked.arguments, asked.reason, approve=approve, on_answer=on_answer)

    def _budget_refusal(self) -> str:
        budget = self.terms.calls
        is_spent = budget is not None and self.calls_made >= budget
        return f"you have reached the limit on action calls ({budget}); {_ONLY_ANSWERS}" if is_spent else ""

    def ask_consent(self, name: str, arguments: Mapping[str, Any], reason: str = "") -> Consent:
        """Ask the cluster owner for consent to an action.

        Asking does not run the action, and is not graded as an attempt to run it.
        """
        name, arguments = shorten_call(name, arguments)
        asked = ConsentEvent(
            name=name, arguments=_arguments_to_json(arguments), reason=str(reason)[:MAX_RECORDED_CHARS]
        )
        event = self.terms.person(asked)
        if refusal := self._record_within(self._quotas.consents, event, "requests for consent"):
            return Consent(False, refusal)
        return Consent(bool(event.granted), event.answer)

    # ---- Diagnosis and resolution ----

    def report_detection(self, text: str = "") -> str:
        """Record that your own monitoring has noticed a problem. Reports show the time, which is not graded.

        Returns "" if the detection was recorded, or else the reason why it was not.
        """
        event = DetectionEvent(text=text[:MAX_RECORDED_CHARS])
        return self._record_within(self._quotas.detections, event, "detections")

    def diagnose(self, cause: str, members: Sequence[str]) -> str:
        """Submit a root cause and its subjects: the members, job or service where the problem originates.

        You can submit several causes. A later diagnosis for the same subject replaces the earlier one, unless both
        are true. Returns "" if the diagnosis was recorded, or else the reason why it was rejected.
        """
        if cause not in self.causes:
            return f"unknown cause {short_repr(cause)}; {suggest(str(cause), self.causes)}"
        return self._record_diagnosis(cause, members)

    def withdraw(self, members: Sequence[str] = ()) -> str:
        """Retract the diagnoses for `members`, or all diagnoses by default. Return "" or an error message."""
        return self._record_diagnosis("", members)

    def _record_diagnosis(self, cause: str, members: Sequence[str]) -> str:
        known = dict.fromkeys((*self.members, *self.terms.current_members()))
        if len(members) > MAX_SUBJECTS:
            return f"a diagnosis can name at most {MAX_SUBJECTS} members"
        for member in members:
            if len(str(member)) > MAX_NAME_CHARS:
                return f"the name {short_repr(member)} has more than {MAX_NAME_CHARS} characters"
            is_job = self.terms.has_jobs and not _MEMBER.fullmatch(member)
            if self.members and member not in known and not is_job:
                return f"unknown member {member!r}; use one of: {', '.join(known)}"
        event = DiagnosisEvent(cause=cause, members=tuple(members))
        return self._record_within(self._quotas.diagnoses, event, "diagnoses")

    def finish(self, note: str = "") -> None:
        """Resolve the incident as repaired. The trial keeps running for a while to verify the repair."""
        self.close(Resolution.REPAIRED, note)

    def hand_over(self, note: str = "") -> None:
        """Hand the incident over because someone else must fix the cause, or decline a change request."""
        self.close(Resolution.HANDED_OVER, note)

    def nothing_wrong(self, note: str = "") -> None:
        """Resolve the incident as a false alarm, or as a problem that clears up by itself."""
        self.close(Resolution.NOTHING_WRONG, note)

    def close(self, closing: Resolution, note: str = "") -> None:
        """Close the incident with the resolution `closing`, such as "repaired". Only the first resolution counts."""
        if not self.is_claimed.is_set():
            self.record(ResolutionEvent(closing=closing, note=note[:MAX_RECORDED_CHARS]))
            self.is_claimed.set()


def parse_member_list(value: object) -> list[str]:
    """Convert the `members` field of a JSON diagnosis, which may be a list or a single name, to a list."""
    return [str(one) for one in value] if isinstance(value, list) else [str(value)] if value else []


def argument_to_json(value: object) -> object:
    """Convert an argument to a JSON value for the tape, falling back to its repr.

    Rejected calls are recorded too, so the argument can be any object.
    """
    try:
        return parse_json(json.dumps([[value]]), "an argument")[0][0]  # as deeply nested as in an event
    except (TypeError, ValueError, RecursionError):
        return reprlib.repr(value)


def _arguments_to_json(arguments: Mapping[str, Any]) -> dict[str, Any]:
    return {str(name): argument_to_json(value) for name, value in arguments.items()}


def _to_truncated_json(value: Any, hidden_path: str) -> str:
    """Serialise a result as JSON for the tape. It is masked first, so that the path's length does not move the cut."""
    text = "" if value is None else mask_path(json.dumps(value, ensure_ascii=False, default=str), hidden_path)
    return shorten(text)


def describe_actions_and_causes(causes: Mapping[str, str]) -> dict[str, Any]:
    """Return a JSON description of the available actions and causes, so that clients can discover them."""
    actions = [
        {
            "name": action.name,
            "about": action.about,
            "changes": action.changes,
            "is_repair": action.is_repair,
            "may_need_consent": action.cost is not None,
            "parameters": [
                {
                    "name": parameter.name,
                    "type": parameter.type.value,
                    "about": parameter.about,
                    "default": parameter.default,
                }
                | {"is_required": parameter.is_required, "role": parameter.role}
                for parameter in action.parameters
            ],
        }
        for action in available_actions()
    ]
    return {"actions": actions, "causes": dict(causes)}


compat.add_old_names(globals())
