"""Sorts a suite's drills by group and difficulty, and picks the next one to practise."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cache, partial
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
    source: str  # the name of a built-in drill, or a path
    progress_key: str


@dataclass(frozen=True, slots=True)
class Choice:
    """What the user wants to practise. An empty field allows anything."""

    drill: str = ""
    group: str = ""
    difficulty: str = ""


def exercises(suite: str | None = None) -> tuple[Exercise, ...]:
    """Return the drills in a suite or folder, or all built-in drills. Raises Misuse if the suite is invalid."""
    if suite in catalogue.GENERATED_SUITES:
        example = catalogue.names(suite)[0]
        raise Misuse(f"the suite {suite} is practised one level at a time", f"pass a drill such as {example} instead")
    return tuple((_classify if catalogue.is_file(one) else _classify_built_in)(one) for one in catalogue.names(suite))


def _classify(source: str) -> Exercise:
    exercise = partial(Exercise, catalogue.name_of(source), source=source, progress_key=progress_key(source))
    if catalogue.is_combined(source):
        return exercise("combined", "hard")
    if catalogue.suite_of(source) == catalogue.BASICS:
        return exercise("basics", "easy")
    drill = catalogue.load(source, 1)
    steps = [step for solution in drill.solutions[:1] for step in solution.steps if step.action]
    is_hard = any(step.asks for step in steps) or len({step.action for step in steps}) >= HARD_REPAIR_ACTIONS
    return exercise(group_of(drill), "hard" if is_hard else "medium")


_classify_built_in = cache(_classify)


def progress_key(source: str, drill_hash: str = "") -> str:
    """Return the key under which a drill's best pass is saved. `drill_hash` defaults to that of the current file.

    A user's drill is known by its name and contents, so it can be moved, and shares no passes with a namesake.
    """
    if not catalogue.is_file(source):
        return source
    return f"{catalogue.name_of(source)}@{drill_hash or catalogue.hash_of(source)}"


def group_titles(drills: Sequence[Exercise]) -> dict[str, str]:
    """Return the title of each group that has one of these drills. A user's drill can have an alert of its own."""
    groups = dict.fromkeys(one.group for one in drills)
    known = {group: title for group, title in GROUPS.items() if group in groups}
    return known | {group: f"Drills with the alert {group}" for group in groups if group not in known}


def group_of(drill: Drill) -> str:
    return drill.page.key.partition("/")[0] if drill.page else "basics"


def pick_drill(choice: Choice, passed: Collection[str], previous: str, chance: Random, suite: str | None = None) -> str:
    """Pick one of the easiest matching drills that have not been passed yet. Raises Misuse if nothing matches.

    `passed` holds progress keys. `previous` and the result are names of built-in drills, or paths.
    """
    if choice.drill and suite is not None and not catalogue.is_file(choice.drill):
        return catalogue.select(choice.drill, catalogue.names(suite), suite)
    if choice.drill:
        catalogue.load(choice.drill, 1)
        return choice.drill
    drills = exercises(suite)
    groups = group_titles(drills)
    for kind, given, known in (("group", choice.group, groups), ("difficulty", choice.difficulty, DIFFICULTIES)):
        if given and given not in known:
            raise Misuse(f"unknown {kind} {short_repr(given)}", suggest(given, known))
    found = [one for one in drills if choice.group in ("", one.group) and choice.difficulty in ("", one.difficulty)]
    if not found:
        place = f"the group {choice.group}" if choice.group else f"the suite {suite}"
        raise Misuse(f"{place} has no {choice.difficulty} drill", "choose another difficulty")

    def rank(one: Exercise) -> tuple[bool, int, float]:
        level = len(DIFFICULTIES) if one.progress_key in passed else DIFFICULTIES.index(one.difficulty)
        return one.source == previous, level, chance.random()

    return min(found, key=rank).source
