"""Changes to a trial's cluster that did not go through the operator's session, as actions on its tape.

The runtime sees what commands do to members, and plain signals that stop or continue one. Changes of PD are in the
ledger if `drillyard act`, the live page or an MCP client made them; nothing sees those of other tools. Pure.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from drillyard.actions.table import actions
from drillyard.drills.drill import PlannedFault
from drillyard.model.deployment import EventKind, MemberEvent, Operation
from drillyard.model.member import EndedBy
from drillyard.model.tape import (
    ActionEvent,
)

_ENDS = {EndedBy.STOP: Operation.STOP, EndedBy.KILL: Operation.KILL, EndedBy.RESTART: Operation.RESTART}
_TAKE_AWAY = (Operation.STOP, Operation.KILL, Operation.RESTART, Operation.PAUSE, "remove-store")
_CAUSED = {"pause": (EventKind.PAUSED,), "stutter": (EventKind.PAUSED, EventKind.RESUMED)}


class MemberChanges:
    """Turns a runtime's events into actions, but for what the drill's own faults cause."""

    def __init__(self, faults: Iterable[PlannedFault]) -> None:
        self._caused = {(fault.target, kind) for fault in faults for kind in _CAUSED.get(fault.kind, ())}
        self._restarting: set[str] = set()

    def operation_in(self, event: MemberEvent) -> Operation | None:
        member = event.member
        if event.is_replay or (member, event.kind) in self._caused:
            return None
        match event.kind:
            case EventKind.EXITED if event.exit is not None:
                if event.exit.by is EndedBy.RESTART:
                    self._restarting.add(member)
                return _ENDS.get(event.exit.by)
            case EventKind.STARTED if member in self._restarting:
                self._restarting.remove(member)
            case EventKind.STARTED:
                return Operation.START
            case EventKind.PAUSED:
                return Operation.PAUSE
            case EventKind.RESUMED:
                return Operation.RESUME
        return None


def pd_changes(rows: Iterable[Sequence[Any]]) -> Iterator[ActionEvent]:
    """Those that were done, by the ledger's rows. Members' changes are left out: the runtime reports them, too."""
    for _, name, arguments, reason, outcome, _ in rows:
        if outcome == "done" and name in actions() and actions()[name].command is None:
            yield outside_action(name, json.loads(arguments), reason)


def outside_action(name: str, arguments: Mapping[str, Any], reason: str = "") -> ActionEvent:
    return ActionEvent(
        name=name,
        arguments=dict(arguments),
        reason=reason,
        changes=True,
        takes_away=(arguments["member"],) if name in _TAKE_AWAY else (),
        outcome="done",
        why="outside the session",
    )
