"""A drill as a value: a cluster, a load, what goes wrong and when, what is true about it, and the limits.

The drills that come with Drillyard are TOML files in `catalogue/`; a user's own file has the same form. Members that a
fault or the truth names may be chosen by chance (`any tikv`, `any 2 tikv`, `any pd`), so that nobody passes by
remembering; the same words in a drill mean the same members.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from drillyard.actions.table import actions
from drillyard.drills.fields import DrillFile
from drillyard.errors import DrillyardError, Misuse
from drillyard.inputs.documents import parse_toml, storable
from drillyard.inputs.files import Unreadable, read_text
from drillyard.inputs.limits import BadInput, quoted
from drillyard.inputs.quantities import seconds, timeout
from drillyard.inputs.records import convert
from drillyard.judge.causes.catalogue import CAUSES
from drillyard.load.plan import LoadPlan
from drillyard.model.tape import Limits
from drillyard.model.topology import Role, Topology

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
    return parse(storable(Path(name).stem), text_of(name), seed)


def text_of(name: str) -> str:
    is_file = name.lower().endswith(".toml") or "/" in name
    if not is_file and name not in names():
        raise BadDrill(f"there is no drill {name!r}", f"there are: {', '.join(names())}; or give a file, as ./my.toml")
    try:
        return read_text(name if is_file else CATALOGUE / f"{name}.toml")
    except Unreadable as error:
        raise BadDrill(error.problem, "give a file, or a name of `drillyard drill list`") from error
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error


def parse(name: str, text: str, seed: int) -> Drill:
    source = f"drill {name}"
    try:
        tree = parse_toml(text, source, endless=True)
        file = convert(tree, DrillFile, source, FIX)
    except BadInput as error:
        raise BadDrill(error.problem, error.fix) from error
    try:
        drill = _drill_of(name, file, tree, seed)
        _check_names(drill)
        LoadPlan(drill.workload, rate=drill.rate, keys=drill.keys).core()
    except DrillyardError as error:
        raise BadDrill(f"{source}: {error.problem}", error.fix) from error
    except ValueError as error:
        raise BadDrill(f"{source}: {error}", FIX) from error
    return drill


def _drill_of(name: str, file: DrillFile, tree: Mapping[str, Any], seed: int) -> Drill:
    """`tree` has the options of the faults and the arguments of the steps."""
    choice = _Choice(seed, Topology.of(file.cluster.pd, file.cluster.tikv))
    return Drill(
        name,
        file.title,
        file.truth.causes,
        tuple(one for member in file.truth.members for one in choice.members(member)),
        tuple(fault for planned in tree["faults"] for fault in _faults(planned, choice)),
        Limits(**{key: timeout(value, f"limits.{key}") for key, value in tree["limits"].items()}),
        tuple(step for planned in tree["solution"] for step in _steps(planned, choice)),
        file.cluster.pd,
        file.cluster.tikv,
        choice.members(file.cluster.leader)[0],
        file.ticket,
        file.load.workload,
        file.load.rate,
        file.load.keys,
    )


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
                raise ValueError(f"there is no {what} {quoted(one)}; there are: {', '.join(known)}")


def _faults(planned: Mapping[str, Any], choice: _Choice) -> Sequence[PlannedFault]:
    options = {key: value for key, value in planned.items() if key not in ("at_s", "kind", "target")}
    at_s, kind = seconds(planned["at_s"], "faults.at_s"), planned["kind"]
    return [PlannedFault(at_s, kind, member, options) for member in choice.members(planned["target"])]


def _steps(planned: Mapping[str, Any], choice: _Choice) -> Sequence[Step]:
    arguments = {key: value for key, value in planned.items() if key != "action"}
    members = choice.members(arguments.get("member", ""))
    return [Step(planned["action"], arguments | ({"member": one} if one else {})) for one in members]


class _Choice:
    def __init__(self, seed: int, topology: Topology) -> None:
        self._random = random.Random(seed)  # noqa: S311  # repeatable on purpose
        self._topology = topology
        self._made: dict[str, tuple[str, ...]] = {}

    def members(self, text: str) -> tuple[str, ...]:
        found = _CHOICE.fullmatch(text)
        if found is None:
            return (text,)
        if text not in self._made:
            role, count = found[2], int(found[1] or 1)
            everybody = [member.name for member in self._topology.of_role(Role(role))]
            if count == 0:
                raise ValueError(f"{text!r} names no member")
            if count > len(everybody):
                raise ValueError(f"{text!r} is more than there are: {', '.join(everybody)}")
            self._made[text] = tuple(sorted(self._random.sample(everybody, count)))
        return self._made[text]
