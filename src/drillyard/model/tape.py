"""The tape of a trial: everything that a grade needs, as JSON lines. Pure records; `drills.recording` has the files.

Each line is one event: when it happened, in seconds since the trial began, its kind, and its fields. Readers skip kinds
and fields that they do not know, so a tape can be graded by a later version.

    trial       once, first: the drill with its truth and limits, the operator, the seed
    ready       the cluster is proven and under load: the trial's clock begins
    fault       a fault changed its state: "in effect", "without effect", "undone"; `by` says who undid it
    health      the cluster as it is judged from outside, each second
    load        one second of the load: operations and failures
    incident    what the pager says: "opened" or "closed", with the incident's key
    diagnosis   the operator names a cause and members
    action      the operator did something, or wanted to; or somebody changed the cluster outside the operator's door
    claim       the operator says that it is over
    crash       the operator's code ended with an error
    end         once, last: why the trial ended, what became of the data, what was left behind
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

FORMAT = 1
IN_EFFECT = "in effect"  # the state of a fault


class Kind(StrEnum):
    TRIAL = "trial"
    READY = "ready"
    FAULT = "fault"
    HEALTH = "health"
    LOAD = "load"
    INCIDENT = "incident"
    DIAGNOSIS = "diagnosis"
    ACTION = "action"
    CLAIM = "claim"
    CRASH = "crash"
    END = "end"


@dataclass(frozen=True, slots=True)
class TapeEvent:
    at: float
    kind: Kind
    fields: Mapping[str, Any] = field(default_factory=dict)

    def __getitem__(self, name: str) -> Any:
        return self.fields[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self.fields.get(name, default)

    def line(self) -> str:
        return json.dumps({**self.fields, "at": round(self.at, 3), "kind": self.kind}, ensure_ascii=False)


_KINDS = frozenset(Kind)
_NUMBER = int | float
_NEEDED: Mapping[Kind, Mapping[str, Any]] = {  # without these fields an event says nothing
    Kind.TRIAL: {"truth": dict, "limits": dict},
    Kind.HEALTH: {"is_ready": bool},
    Kind.LOAD: {"operations": _NUMBER, "failed": _NUMBER},
    Kind.INCIDENT: {"event": str, "key": str},
    Kind.DIAGNOSIS: {"cause": str, "members": list},
    Kind.ACTION: {"name": str, "changes": bool},
    Kind.CRASH: {"error": str},
}
_TRUTH = {"causes": list, "members": list}
_LIMITS = {"diagnose_s": _NUMBER, "restore_s": _NUMBER, "stays_s": _NUMBER}


class NotATape(ValueError):
    """The file is not a tape, or it is damaged."""


class OtherFormat(NotATape):
    """The tape is of another version."""


def parse(lines: Iterable[str]) -> tuple[TapeEvent, ...]:
    """The events in the order of their times. A last line that was cut off is left out."""
    events: list[TapeEvent] = []
    broken = ""
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        if broken:
            raise NotATape(broken)
        try:
            fields = json.loads(line)
            at, kind = float(fields.pop("at")), fields.pop("kind")
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            broken = f"line {number} is not an event of a tape: {error}"
            continue
        if not events:
            _check_format(kind, fields)
        if kind in _KINDS:
            event = TapeEvent(at, Kind(kind), fields)
            _check(event, number)
            events.append(event)
    if not events:
        raise NotATape(broken or "it is empty")
    return tuple(sorted(events, key=lambda event: event.at))


def _check_format(kind: object, fields: Mapping[str, Any]) -> None:
    """`kind` and `fields` are those of the first event."""
    if kind != Kind.TRIAL:
        raise NotATape("it does not begin with a trial")
    found = fields.get("format", 0)
    if not isinstance(found, int) or found > FORMAT:
        raise OtherFormat(f"its format is {found}, and this version reads up to {FORMAT}")


def _check(event: TapeEvent, number: int) -> None:
    wrong = _wrong_fields(event.fields, _NEEDED.get(event.kind, {}))
    if event.kind is Kind.TRIAL and not wrong:
        wrong = _wrong_fields(event["truth"], _TRUTH) + _wrong_fields(event["limits"], _LIMITS)
    if not math.isfinite(event.at):
        wrong.append("at")
    if wrong:
        raise NotATape(f"line {number}: {event.kind} has no valid {' and no valid '.join(wrong)}")


def _wrong_fields(fields: Mapping[str, Any], needed: Mapping[str, Any]) -> list[str]:
    return [name for name, type_ in needed.items() if not isinstance(fields.get(name), type_)]
