"""Sorts the built-in drills by group and difficulty, and picks the next one to practise."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import cache
from random import Random

from drillyard.drills import catalogue
from drillyard.drills.spec.drill import Drill
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.inputs.records import suggest

GUIDED_DRILL = "store-lost"
DIFFICULTIES = ("easy", "medium", "hard")
# A group is named after the alert that its drills share, so choosing one does not reveal the cause.
GROUPS = {
    "basics": "One obvious fault",
    "store-down": "A store is not serving requests",
    "store-disconnected": "PD has lost contact with a store",
    "slow-requests": "Requests are slow",
    "requests-fail": "Some keys cannot be read or written",
    "transactions-fail": "Transactions hang or fail",
    "pd-unavailable": "Clients cannot get timestamps",
    "low-space": "Stores are low on space",
    "replicas-missing": "Replicas are not recovering",
    "uneven-stores": "Usage is uneven across stores",
    "request": "Change requests",
    "combined": "Two incidents at once",
}
HARD_REPAIR_ACTIONS = 3  # a repair with this many different actions makes a drill hard


@dataclass(frozen=True, slots=True)
class Exercise:
    name: str
    group: str
    difficulty: str


@dataclass(frozen=True, slots=True)
class Choice:
    """What the user wants to practise. An empty field allows anything."""

    drill: str = ""
    group: str = ""
    difficulty: str = ""


@cache
def exercises() -> tuple[Exercise, ...]:
    return tuple(map(_classify, catalogue.names()))


def _classify(name: str) -> Exercise:
    if catalogue.is_combined(name):
        return Exercise(name, "combined", "hard")
    if catalogue.suite_of(name) == catalogue.BASICS:
        return Exercise(name, "basics", "easy")
    drill = catalogue.load(name, 1)
    steps = [step for step in drill.solutions[0].steps if step.action]
    is_hard = any(step.asks for step in steps) or len({step.action for step in steps}) >= HARD_REPAIR_ACTIONS
    return Exercise(name, group_of(drill), "hard" if is_hard else "medium")


def group_of(drill: Drill) -> str:
    return drill.page.key.partition("/")[0] if drill.page else "basics"


def pick_drill(choice: Choice, passed: Collection[str], previous: str, chance: Random) -> str:
    """Pick one of the easiest matching drills that have not been passed yet. Raises Misuse if nothing matches."""
    if choice.drill:
        catalogue.load(choice.drill, 1)
        return choice.drill
    for kind, given, known in (("group", choice.group, GROUPS), ("difficulty", choice.difficulty, DIFFICULTIES)):
        if given and given not in known:
            raise Misuse(f"unknown {kind} {short_repr(given)}", suggest(given, known))
    found = [
        one for one in exercises() if choice.group in ("", one.group) and choice.difficulty in ("", one.difficulty)
    ]
    if not found:
        raise Misuse(f"the group {choice.group} has no {choice.difficulty} drill", "choose another difficulty")

    def rank(one: Exercise) -> tuple[bool, int, float]:
        level = len(DIFFICULTIES) if one.name in passed else DIFFICULTIES.index(one.difficulty)
        return one.name == previous, level, chance.random()

    return min(found, key=rank).name
