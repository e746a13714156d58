"""Detect cluster changes made outside the operator's session, and convert them to action events for the tape.

There are three sources:
- The runtime reports member operations, whether they came from a CLI command, Docker or a signal.
- Drillyard's ledger records actions requested through `drillyard act`, the dashboard and MCP.
- PD's audit log records requests from all other tools, including rejected requests.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from drillyard.actions.oversized import MAX_TEXT_CHARS, shorten_call
from drillyard.actions.pd_effects import actions_for_request
from drillyard.drills.grading.changes import classify_action, members_taken_down
from drillyard.drills.spec.drill import PlannedFault
from drillyard.inputs.limits import MIB
from drillyard.model.audited_request import AuditedRequest
from drillyard.model.deployment import MemberEvent, Operation, RuntimeEventKind
from drillyard.model.member import EndedBy, Exit
from drillyard.model.tape import DONE, OUTSIDE, SEEN, ActionEvent
from drillyard.operators.quotas import TapeQuota, size_on_tape
from drillyard.operators.session import argument_to_json

MAX_EVENT_BYTES = MIB
_OPERATION_BY_EXIT = {EndedBy.STOP: Operation.STOP, EndedBy.KILL: Operation.KILL, EndedBy.RESTART: Operation.RESTART}
_TAKE_DOWN_OPERATIONS = (Operation.STOP, Operation.KILL, Operation.RESTART, Operation.PAUSE)
_EVENTS_CAUSED_BY_FAULT = {
    "pause": (RuntimeEventKind.PAUSED,),
    "stutter": (RuntimeEventKind.PAUSED, RuntimeEventKind.RESUMED),
}


class MemberOperationDetector:
    """Infers member operations from runtime events, ignoring events caused by the drill's own faults."""

    def __init__(self, faults: Sequence[PlannedFault]) -> None:
        self._caused = {
            (fault.target, kind) for fault in faults for kind in _EVENTS_CAUSED_BY_FAULT.get(fault.kind, ())
        }
        self._caused |= {(fault.target, RuntimeEventKind.RESUMED) for fault in faults if fault.for_s}
        self._caused |= {(fault.target, RuntimeEventKind.STARTED) for fault in faults if fault.for_s}
        self._killed = {fault.target for fault in faults if fault.kind in ("kill", "host-down", "memory-limit")}
        self._restarting: set[str] = set()

    def detect_operation(self, event: MemberEvent) -> Operation | None:
        member = event.member
        if event.is_replay or (member, event.kind) in self._caused:
            return None
        match event.kind:
            case RuntimeEventKind.EXITED if event.exit is not None:
                if event.exit.by is EndedBy.RESTART:
                    self._restarting.add(member)
                return _OPERATION_BY_EXIT.get(event.exit.by) or (
                    None if member in self._killed else _operation_from_exit(event.exit)
                )
            case RuntimeEventKind.STARTED if member in self._restarting:
                self._restarting.remove(member)
            case RuntimeEventKind.STARTED:
                return Operation.START
            case RuntimeEventKind.PAUSED:
                return Operation.PAUSE
            case RuntimeEventKind.RESUMED:
                return Operation.RESUME
        return None


class ExternalChangeLimiter:
    """Limits the room that requests from outside the session take on the tape.

    These requests cannot be refused, so the grader has to learn of every harm. Once the quota is spent, a request is
    recorded only if it makes a disruptive or destructive change that is not on the tape yet.
    """

    def __init__(self) -> None:
        self._quota, self._reserve = TapeQuota(20_000, 8 * MIB), TapeQuota(2000, 2 * MIB)
        self._recorded_changes: set[tuple[str, bool]] = set()

    def admit(self, event: ActionEvent, initial_state: Mapping[str, str]) -> ActionEvent | None:
        """Return the event to record, or None."""
        if self._quota.is_spent or size_on_tape(event) > MAX_EVENT_BYTES:
            event = replace(event, arguments=shorten_call(event.name, event.arguments)[1])
        found = classify_action(event.name, event.arguments, event.takes_away, initial_state)
        changes = {(change, event.is_done) for change in found}
        quota = self._reserve if self._quota.is_spent and changes - self._recorded_changes else self._quota
        if quota.is_spent:
            return None
        quota.charge(event)
        self._recorded_changes |= changes
        return event


def _operation_from_exit(end: Exit) -> Operation | None:
    """Infer from a member's exit status whether it was stopped or killed. Return None if it crashed."""
    if end.by in (EndedBy.KEEPER_LOST, EndedBy.OWNER_GONE) or end.is_oom:
        return None
    if end.signal == signal.SIGKILL:
        return Operation.KILL
    is_stopped = end.by in (EndedBy.DOWN, EndedBy.DOCKER, EndedBy.REMOVED) or end.signal == signal.SIGTERM
    return Operation.STOP if is_stopped or end.code == 0 else None


def event_from_operation(operation: Operation, member: str) -> ActionEvent:
    return external_action_event(
        operation.value, {"member": member}, takes_away=[member] if operation in _TAKE_DOWN_OPERATIONS else []
    )


def events_from_ledger(rows: Iterable[Sequence[Any]], members: Sequence[str]) -> Iterator[ActionEvent]:
    """Yield an event for each finished action in the ledger.

    Member operations, such as start and stop, are skipped because the runtime already reports them.
    """
    for _, name, arguments, reason, outcome, _ in rows:
        if outcome and name not in tuple(Operation):
            given = json.loads(arguments)
            yield external_action_event(name, given, reason, outcome, members_taken_down(name, given, members))


def events_from_pd_request(request: AuditedRequest, name_of: Callable[[int], str]) -> list[ActionEvent]:
    """Convert a request in PD's audit log to action events. `name_of` maps a store ID to a member name."""
    if request.method == "GET":
        return []
    body = {"body": json.dumps(request.body)} if request.body else {}  # its price may depend on the values
    return [
        external_action_event(name, {**arguments, **body} if "request" in arguments else arguments, outcome=SEEN)
        for name, arguments in actions_for_request(request, name_of)
    ]


def external_action_event(
    name: str, arguments: Mapping[str, Any], reason: str = "", outcome: str = DONE, takes_away: Sequence[str] = ()
) -> ActionEvent:
    return ActionEvent(
        name=name,
        arguments={key: argument_to_json(value) for key, value in arguments.items()},
        reason=reason[:MAX_TEXT_CHARS],
        changes=True,
        takes_away=tuple(takes_away),
        outcome=outcome,
        why=OUTSIDE,
    )
