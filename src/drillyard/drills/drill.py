"""A drill as a value: a cluster, a load, what goes wrong and when, what is true about it, and the limits.

The drills that come with Drillyard are TOML files in `catalogue/`; a user's own file has the same form. Members that a
fault or the truth names may be chosen by chance (`any tikv`, `any 2 tikv`, `any pd`), so that nobody passes by
remembering; the same words in a drill mean the same members.
"""

from __future__ import annotations

import random
import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from drillyard.actions.table import actions
from drillyard.drills.fields import problems_in
from drillyard.errors import Misuse
from drillyard.judge.causes.catalogue import CAUSES
from drillyard.model.tape import Limits
from drillyard.model.topology import Topology

CATALOGUE = Path(__file__).with_name("catalogue")
FIX = "compare it with one that works: `drillyard drill show store-lost`"
_MEMBER = re.compile(r"(pd|tikv)\d+")
_CHOICE = re.compile(r"any (?:(\d+) )?(pd|tikv)")


class BadDrill(Misuse):
    """The file is no drill: which field, and what it needs."""


@dataclass(frozen=True, slots=True)
class PlannedFault:
    at_s: float
    kind: str
    target: str
    options: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Step:
    """One action of the reference solution."""

    action: str
    arguments: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Drill:
    name: str
    title: str
    causes: tuple[str, ...]
    members: tuple[str, ...]
    faults: tuple[PlannedFault, ...]
    limits: Limits
    solution: tuple[Step, ...]
    pd: int = 3
    tikv: int = 3
    leader: str = ""  # the store that leads every region at the beginning; any if left out
    ticket: str = ""  # what clients complain about while the fault lasts, where no incident shows it
    workload: str = "a"
    rate: int = 200  # operations a second
    keys: int = 1000

    @property
    def gives_up_s(self) -> float:
        """How long after the first fault a trial ends in any case."""
        return self.limits.restore_s + self.limits.stays_s


def names() -> tuple[str, ...]:
    return tuple(sorted(path.stem for path in CATALOGUE.glob("*.toml")))


def load(name: str, seed: int) -> Drill:
    """One of the catalogue, or a file. The seed decides what the drill leaves to chance."""
    return parse(Path(name).stem, text_of(name), seed)


def text_of(name: str) -> str:
    if not name.endswith(".toml") and name not in names():
        raise BadDrill(f"there is no drill {name!r}", f"there are: {', '.join(names())}; or give a file, as ./my.toml")
    path = Path(name) if name.endswith(".toml") else CATALOGUE / f"{name}.toml"
    try:
        return path.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        why = error.strerror if isinstance(error, OSError) else error
        raise BadDrill(f"{name} cannot be read: {why}", "give a file, or a name of `drillyard drill list`") from error


def parse(name: str, text: str, seed: int) -> Drill:
    try:
        tree = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise BadDrill(f"drill {name}: {error}") from error
    for problem in problems_in(tree):
        raise BadDrill(f"drill {name}: {problem}", FIX)
    cluster, load_ = tree.get("cluster", {}), tree.get("load", {})
    counts = {"pd": cluster.get("pd", 3), "tikv": cluster.get("tikv", 3)}
    choice = _Choice(seed, counts)
    try:
        drill = Drill(
            name,
            tree["title"],
            tuple(tree["truth"]["causes"]),
            tuple(one for member in tree["truth"]["members"] for one in choice.members(member)),
            tuple(fault for planned in tree["faults"] for fault in _faults(planned, choice)),
            Limits(**{key: float(value) for key, value in tree["limits"].items()}),
            tuple(step for planned in tree["solution"] for step in _steps(planned, choice)),
            counts["pd"],
            counts["tikv"],
            choice.members(cluster.get("leader", ""))[0],
            tree.get("ticket", ""),
            load_.get("workload", "a"),
            load_.get("rate", 200),
            load_.get("keys", 1000),
        )
        _check_names(drill)
    except ValueError as error:
        raise BadDrill(f"drill {name}: {error}", FIX) from error
    return drill


def _check_names(drill: Drill) -> None:
    """Raises ValueError for a cause, an action or a member that there is not: nobody could pass."""
    members = [member.name for member in Topology.of(drill.pd, drill.tikv).members]
    targets = [fault.target for fault in drill.faults if _MEMBER.fullmatch(fault.target)]  # others are keys
    led = [drill.leader] if drill.leader else []
    for what, given, known in (
        ("cause", drill.causes, CAUSES),
        ("action", [step.action for step in drill.solution], actions()),
        ("member", [*drill.members, *targets, *led], members),
    ):
        for one in given:
            if one not in known:
                raise ValueError(f"there is no {what} {one!r}; there are: {', '.join(known)}")


def _faults(planned: Mapping[str, Any], choice: _Choice) -> Sequence[PlannedFault]:
    options = {key: value for key, value in planned.items() if key not in ("at_s", "kind", "target")}
    at_s, kind = float(planned["at_s"]), planned["kind"]
    return [PlannedFault(at_s, kind, member, options) for member in choice.members(planned["target"])]


def _steps(planned: Mapping[str, Any], choice: _Choice) -> Sequence[Step]:
    arguments = {key: value for key, value in planned.items() if key != "action"}
    members = choice.members(arguments.get("member", ""))
    return [Step(planned["action"], arguments | ({"member": one} if one else {})) for one in members]


class _Choice:
    def __init__(self, seed: int, counts: Mapping[str, int]) -> None:
        self._random = random.Random(seed)  # noqa: S311  # repeatable on purpose
        self._counts = counts
        self._made: dict[str, tuple[str, ...]] = {}

    def members(self, text: str) -> tuple[str, ...]:
        found = _CHOICE.fullmatch(text)
        if found is None:
            return (text,)
        if text not in self._made:
            role, count = found[2], int(found[1] or 1)
            everybody = [f"{role}{number}" for number in range(self._counts[role])]
            if count > len(everybody):
                raise ValueError(f"{text!r} is more than there are: {', '.join(everybody)}")
            self._made[text] = tuple(sorted(self._random.sample(everybody, count)))
        return self._made[text]
