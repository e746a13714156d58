"""Audit a grade by replaying the recorded calls of a virtual-time trial and comparing the two tapes.

Only the operator's calls, their timing, the limits and the grading mode come from the tape. The cluster, faults, load
and responses are all recreated from the drill and the seed.

A tape from this version of Drillyard must match exactly. For a tape from another version, human-readable text is not
compared, because messages and alerts may have been reworded.
"""

from __future__ import annotations

import asyncio
import math
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import zip_longest
from operator import eq
from pathlib import Path
from typing import Any

from drillyard import __version__
from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.grading import grade
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.run import GradedTrial, TrialRequest, grade_tape, run_drill
from drillyard.drills.spec.drill import Drill
from drillyard.drills.trial.options import TrialOptions
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.errors import Misuse
from drillyard.model.tape import (
    ActionEvent,
    AlertEvent,
    CallEvent,
    ConsentEvent,
    CrashEvent,
    DetectionEvent,
    DiagnosisEvent,
    EndEvent,
    FaultEvent,
    ResolutionEvent,
    TapeEvent,
    TrialEvent,
    events_of_type,
    first_event_of_type,
)
from drillyard.model.topology import Topology
from drillyard.operators.registry import Operator
from drillyard.operators.session import STEP_S, OperatorSession
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import RUNTIMES

ROUNDING_MARGIN_S = 0.00049  # largest offset that still rounds to the same millisecond on a tape
_TEXT_FIELDS: dict[type[TapeEvent], str] = {  # the field of each event type that holds a human-readable message
    ActionEvent: "why",
    AlertEvent: "text",
    ConsentEvent: "answer",
    EndEvent: "broken",
    FaultEvent: "effect",
}
_TRUNCATED = "…"  # ends a response that was too long for the tape
_JSON_STRING = re.compile(r'"(?:[^"\\]|\\.?)*(")?')  # truncation may have removed the closing quote
_PROSE = re.compile(r" [A-Za-z]")


@dataclass(frozen=True, slots=True)
class Replay:
    """A recorded trial, and a new trial that repeated its calls."""

    recorded: GradedTrial
    replayed: GradedTrial

    @property
    def is_confirmed(self) -> bool:
        """True if the recorded and the replayed trial have the same grade, including scores, reasons and times."""
        if self._is_same_version:
            return self.recorded.grade == self.replayed.grade
        recorded, replayed = (
            [_mask_message(event) for event in trial.events] for trial in (self.recorded, self.replayed)
        )
        return grade(recorded) == grade(replayed)

    @property
    def terms(self) -> dict[str, object]:
        """The grading mode, time limit and call budget on the tape. A replay does not verify them."""
        trial = self.recorded.trial
        assert trial.expected is not None
        time_s = min(max(trial.limits.diagnose_s, trial.limits.restore_s), sys.float_info.max)
        return {"grade": trial.expected.grading.value, "time_limit_s": time_s, "calls": trial.calls}

    @property
    def first_difference(self) -> tuple[TapeEvent | None, TapeEvent | None] | None:
        """The first (recorded, replayed) pair of events that differ, or None if all match.

        One side of the pair is None if that tape has no more events.
        """
        pairs = zip_longest(
            sorted(self.recorded.events[1:], key=_event_sort_key), sorted(self.replayed.events[1:], key=_event_sort_key)
        )
        is_same = eq if self._is_same_version else _is_same_event
        return next((pair for pair in pairs if not is_same(*pair)), None)

    @property
    def _is_same_version(self) -> bool:
        return self.recorded.trial.version == self.replayed.trial.version


def _mask_message(event: TapeEvent) -> TapeEvent:
    """Replace the event's message with a placeholder.

    An empty message is left empty, because the grader checks whether a message is present.
    """
    name = _TEXT_FIELDS.get(type(event))
    masked: dict[str, Any] = {name: "message"} if name and getattr(event, name) else {}
    return replace(event, **masked)


def _is_same_event(recorded: TapeEvent | None, replayed: TapeEvent | None) -> bool:
    if recorded is None or replayed is None:
        return False
    if isinstance(recorded, ActionEvent) and isinstance(replayed, ActionEvent):
        if not _is_same_response(recorded.answer, replayed.answer):
            return False
        replayed = replace(replayed, answer=recorded.answer)
    return _mask_message(recorded) == _mask_message(replayed)


def _is_same_response(recorded: str, replayed: str) -> bool:
    """True if two JSON responses are equal apart from human-readable text, such as log lines and error messages.

    Long responses are truncated on the tape, and rewording moves the cut-off point. A truncated response therefore
    only has to match the start of the other response.
    """
    first, second = _mask_prose(recorded), _mask_prose(replayed)
    return (
        first == second
        or (recorded.endswith(_TRUNCATED) and second.startswith(first))
        or (replayed.endswith(_TRUNCATED) and first.startswith(second))
    )


def _mask_prose(response: str) -> str:
    """Replace each multi-word string in a JSON response with a placeholder, and drop a truncated final string."""

    def mask(string: re.Match[str]) -> str:
        if not string[1]:
            return ""
        return '"prose"' if _PROSE.search(string[0]) else string[0]

    return _JSON_STRING.sub(mask, response.removesuffix(_TRUNCATED))


def _event_sort_key(event: TapeEvent) -> tuple[float, str]:
    """Return a key that sorts events by time and then by kind.

    Within one millisecond, events of different kinds can be recorded in any order.
    """
    return event.at, event.kind


async def replay(
    scope: OperationContext, path: Path, drill: str | None = None, topology: Topology | None = None
) -> Replay:
    """Replay the tape at `path`. Pass the drill's file or folder as `drill` if it is not built in.

    Raises Misuse if the tape cannot be replayed.
    """
    recorded = grade_tape(path)
    trial, live = recorded.trial, list[LiveTape]()
    if trial.seed is None or trial.expected is None or not getattr(RUNTIMES.get(trial.runtime), "is_virtual", False):
        raise Misuse(
            f"{path} was not recorded on virtual time", "only tapes from `drill run --runtime virtual` can be replayed"
        )
    source = _find_drill(path, trial, drill)
    _check_drill(catalogue.load(source, trial.seed), trial)

    async def operate(session: OperatorSession) -> None:
        session.call_delay_s = 0.0  # the recorded times already include it
        await _replay_operator(recorded.events, session, live[0])

    options = TrialOptions(trial.expected.grading, None, trial.calls, trial.ends_at_harm, trial.limits)
    options = replace(options, has_prices=trial.expected.prices is not None)
    operator = Operator(f"replay of {trial.operator}", operate, is_built_in=True)
    cluster = UpRequest(runtime=trial.runtime, topology=topology)
    order = TrialRequest(source, operator, trial.seed, cluster, options=options)
    return Replay(recorded, await run_drill(scope, order, on_tape=live.append))


def _find_drill(tape: Path, trial: TrialEvent, given: str | None) -> str:
    """Return the drill that recorded the tape. Raises Misuse rather than return another drill with the same name."""
    if not given:
        custom_hash = "" if trial.suite else trial.drill_hash
        if not catalogue.suite_of(trial.drill) or custom_hash not in ("", catalogue.hash_of(trial.drill)):
            raise Misuse(f"{tape} was not recorded with a built-in drill", "pass the drill file with --drill")
        return trial.drill
    if catalogue.is_folder(given):
        given = catalogue.select(trial.drill, catalogue.names(given), given)
    if trial.drill_hash and (found := catalogue.hash_of(given)) != trial.drill_hash:
        problem = f"{given} is not the drill that recorded the tape: its hash is {found}, not {trial.drill_hash}"
        raise Misuse(problem, f"pass the file of the drill {trial.drill} as it was when the trial ran")
    return given


def _check_drill(drill: Drill, trial: TrialEvent) -> None:
    """Raise Misuse if the grading criteria on the tape differ from those in the drill file.

    Without this check, a replay could confirm the grade of a tape that was edited to have an easier goal.
    """
    assert trial.expected is not None
    recorded = trial.expected
    expected = replace(drill.expected, grading=recorded.grading, evidence=recorded.evidence, repair=recorded.repair)
    if recorded.prices is None and trial.version != __version__:
        expected = expected.without_prices()
    wanted = replace(trial, truth=drill.truth, expected=expected)
    is_fixed = trial_rules_for(drill.expected).has_fixed_length  # otherwise the caller may have set the time limit
    has_other_limits = drill.limits != trial.limits if is_fixed else drill.limits.stays_s != trial.limits.stays_s
    if wanted.fields != trial.fields or has_other_limits:
        fix = f"use the drill file and Drillyard version ({trial.version}) that recorded the tape"
        raise Misuse(f"the true causes or goal on the tape do not match drill {drill.name}", fix)


async def _replay_operator(events: Sequence[TapeEvent], session: OperatorSession, tape: LiveTape) -> None:
    """Repeat the operator's calls at their recorded times, then wait until the time of the operator's recorded exit."""
    given_up = {one.number: one.given_up_s for one in events_of_type(events, CallEvent)}
    end, calls = first_event_of_type(events, EndEvent), dict[int, asyncio.Task[None]]()

    async def call(event: CallEvent) -> None:
        loop = asyncio.get_running_loop()
        begins_at, after_s = loop.time() + STEP_S - loop.time() % STEP_S, given_up[event.number]
        with suppress(TimeoutError):
            async with asyncio.timeout_at(None if after_s is None else begins_at + after_s):
                await session.call(event.name, event.arguments, event.reason)

    try:
        for event in sorted(filter(_is_operator_event, events), key=_due_at):
            await asyncio.sleep(max(0.0, _due_at(event) - tape.now()))
            if isinstance(event, CallEvent):
                calls[event.number] = asyncio.create_task(call(event))
            else:
                _replay_submission(session, event)
        await asyncio.sleep(math.inf if end is None or end.exited_at is None else max(0.0, end.exited_at - tape.now()))
    except asyncio.CancelledError:  # the trial ended, so cancel the calls that the original operator abandoned
        ending = [task for number, task in calls.items() if given_up[number] is not None and task.cancel()]
        await asyncio.gather(*ending, return_exceptions=True)
        raise


def _replay_submission(session: OperatorSession, event: TapeEvent) -> None:
    match event:
        case DiagnosisEvent() if event.cause:
            session.diagnose(event.cause, event.members)
        case DiagnosisEvent():
            session.withdraw(event.members)
        case ResolutionEvent():
            session.close(event.closing, event.note)
        case ConsentEvent():
            session.ask_consent(event.name, event.arguments, event.reason)
        case CrashEvent() | DetectionEvent():
            session.record(event)


def _is_operator_event(event: TapeEvent) -> bool:
    if isinstance(event, CallEvent):
        return event.given_up_s is None
    return isinstance(event, DiagnosisEvent | ResolutionEvent | ConsentEvent | CrashEvent | DetectionEvent)


def _due_at(event: TapeEvent) -> float:
    """Return the time at which to replay an event.

    The session delays each call to the next multiple of `STEP_S`, so calls are replayed `STEP_S / 2` early.
    """
    return event.at - STEP_S / 2 if isinstance(event, CallEvent) else event.at + ROUNDING_MARGIN_S
