"""Track the cluster state during a trial, and evaluate conditions on that state.

The state is a dict of strings, such as {"member.tikv1": "running"}. `model/state/keys.py` defines the keys.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass

from drillyard.inputs.quantities import parse_bytes, parse_seconds
from drillyard.model.state import keys
from drillyard.model.state.lookup import is_setting
from drillyard.model.tape import (
    BY_DRILL,
    IN_EFFECT,
    UNDONE,
    AlertEvent,
    FaultEvent,
    HealthEvent,
    StateEvent,
    TapeEvent,
)

ABSENT = "absent"  # placeholder value for a missing key
_SIZE_BOUND = re.compile(r">= (\d+[KMG]iB)")
NUMERIC_BOUND = re.compile(r"(>=|<=) ?(\d+)")


def key_in_file(key: str) -> str:
    """For a running member's setting, return the key of the same setting in its file. Other keys are unchanged."""
    names = keys.MEMBER_CONFIG.match(key)
    return keys.CONFIG_FILE.of(*names) if names else key


def satisfies(value: str, condition: str) -> bool:
    """True if `value` satisfies `condition`, which is a literal value, "A or B", "not A", ">= N" or "<= N".

    "= Q" accepts any spelling of the size or duration Q.
    """
    if condition.startswith("not "):
        return not satisfies(value, condition.removeprefix("not "))
    if condition.startswith("= "):
        return _is_same_quantity(value, condition.removeprefix("= "))
    if bound := NUMERIC_BOUND.fullmatch(condition):
        return value.isdecimal() and (int(value) >= int(bound[2]) if bound[1] == ">=" else int(value) <= int(bound[2]))
    if bound := _SIZE_BOUND.fullmatch(condition):
        with suppress(ValueError):
            return parse_bytes(value) >= parse_bytes(bound[1])
    return value in condition.split(" or ")


def _is_same_quantity(value: str, wanted: str) -> bool:
    parse = parse_seconds if wanted.endswith("s") else parse_bytes
    with suppress(ValueError):
        return parse(value) == parse(wanted)
    return False


def unmet_keys(state: Mapping[str, str], conditions: Mapping[str, str]) -> list[str]:
    """Return the keys whose condition does not hold."""
    return [key for key, condition in conditions.items() if not satisfies(state.get(key, ABSENT), condition)]


@dataclass(frozen=True, slots=True)
class StateDifference:
    key: str
    was: str
    now: str
    at: float = 0.0


class StateHistory:
    def __init__(self, tape: Iterable[TapeEvent]) -> None:
        self._events: list[StateEvent] = []
        self.first: dict[str, str] = {}  # the earliest known value of each key
        self.last: dict[str, str] = {}
        for event in filter(None, map(_to_state_event, tape)):
            self._add(event)

    def extended(self, event: TapeEvent) -> StateHistory:
        """Return this history with a later event added."""
        if (change := _to_state_event(event)) is None:
            return self
        longer = StateHistory(())
        longer._events, longer.first, longer.last = list(self._events), dict(self.first), dict(self.last)
        longer._add(change)
        return longer

    def _add(self, event: StateEvent) -> None:
        self._events.append(event)
        self.first |= {key: value for key, value in (event.now | event.was).items() if key not in self.first}
        self.last |= event.now

    def at(self, time: float) -> dict[str, str]:
        return {key: value for event in self._events if event.at <= time for key, value in event.now.items()}

    def values_of(self, key: str) -> set[str]:
        """Return every value that a key has had."""
        return {event.now[key] for event in self._events if key in event.now}

    def satisfied_since(self, conditions: Mapping[str, str]) -> float | None:
        """Return the time since which all conditions have held without interruption, or None if they do not hold."""
        if unmet_keys(self.last, conditions):
            return None
        state: dict[str, str] = {}
        since, watched = None if unmet_keys(state, conditions) else 0.0, conditions.keys()
        for event in self._events:
            if not watched.isdisjoint(event.now):
                state |= event.now
                since = None if unmet_keys(state, conditions) else event.at if since is None else since
        return since

    def count_unmet(self, conditions: Mapping[str, str], times: Iterable[float]) -> int:
        """Count the `times`, which must be in order, at which a condition did not hold."""
        return sum(1 for _ in self.unmet_times(conditions, times))

    def unmet_times(self, conditions: Mapping[str, str], times: Iterable[float]) -> Iterator[float]:
        state, events = dict[str, str](), deque(self._events)
        for time in times:
            while events and events[0].at <= time:
                state |= events.popleft().now
            if unmet_keys(state, conditions):
                yield time

    def first_breach(self, conditions: Mapping[str, str], since: float) -> tuple[float, str, str] | None:
        """Return (time, key, value) for the first violated condition at or after `since`, or None."""
        state: dict[str, str] = {}
        for event in self._events:
            state |= event.now
            for key in unmet_keys(state, conditions) if event.at >= since else ():
                return event.at, key, state.get(key, ABSENT)
        return None

    def setting_changes(self) -> Iterator[tuple[StateDifference, bool]]:
        """Yield every change to a setting, and whether it was seen during the drill's own faults or steps."""
        for event in self._events:
            for key, was in event.was.items():
                if is_setting(key):
                    yield StateDifference(key, was, event.now.get(key, ABSENT), event.at), event.by_drill


def _to_state_event(event: TapeEvent) -> StateEvent | None:
    """Convert a fault, alert or health event to a state update. The drill's final fault clean-up is ignored."""
    match event:
        case StateEvent():
            return event
        case FaultEvent() if event.state == IN_EFFECT or (event.state == UNDONE and event.by != BY_DRILL):
            value = IN_EFFECT if event.state == IN_EFFECT else f"ended by {event.by}"
            return StateEvent(at=event.at, now={keys.FAULT.of(event.fault, event.target): value})
        case HealthEvent():
            return StateEvent(at=event.at, now={keys.READY.key: "yes" if event.is_ready else "no"})
        case AlertEvent():
            return StateEvent(at=event.at, now={keys.ALERT.of(event.key): event.event})
    return None
