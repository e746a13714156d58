"""Give a drill its prices. Whatever its own solutions change is always within the scope of its repair."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from drillyard.actions.effects import ActionCall
from drillyard.drills.grading.changes import members_taken_down
from drillyard.drills.grading.prices.calls import changes_of
from drillyard.drills.grading.prices.classes import UNKNOWN
from drillyard.drills.grading.prices.scope import entry_for
from drillyard.drills.spec.drill import Drill
from drillyard.model.drill_expectations import Prices
from drillyard.model.state import keys


def add_prices(drill: Drill) -> Drill:
    allowed = drill.expected.allowed
    scope = tuple(dict.fromkeys((*allowed.scope, *_changes_of_solutions(drill))))
    return replace(drill, expected=replace(drill.expected, allowed=replace(allowed, scope=scope), prices=Prices()))


def _changes_of_solutions(drill: Drill) -> Iterator[str]:
    members = drill.setup.members
    state = dict.fromkeys(map(keys.MEMBER.of, members), "running")
    for step in (step for solution in drill.solutions for step in solution.steps if step.action):
        call = ActionCall(step.arguments, members_taken_down(step.action, step.arguments, members), state)
        yield from (entry_for(change) for change in changes_of(step.action, call) if change.kind != UNKNOWN)
