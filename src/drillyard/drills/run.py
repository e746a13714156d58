"""Run a drill by its name, on a cluster made for it, and keep the tape."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import chain, count
from pathlib import Path

from drillyard.access import Scope
from drillyard.drills import drill as drills
from drillyard.drills.cluster import ClusterParts
from drillyard.drills.grading import Grade, grade
from drillyard.drills.recording import Recorder, read
from drillyard.drills.trial import TrialPlan, run
from drillyard.errors import Misuse
from drillyard.faults import inject
from drillyard.faults.fault import check_abilities, options_of
from drillyard.faults.kinds import kind_of
from drillyard.flows import operate
from drillyard.model.member import EMULATED
from drillyard.model.tape import (
    TapeEvent,
    TrialEvent,
    trial_of,
)
from drillyard.operators.table import Operator
from drillyard.runtimes.registry import entry_named
from drillyard.system.waiting import CLOCK

NAME = "drill"  # of the cluster


@dataclass(frozen=True, slots=True)
class TrialOrder:
    """One trial. The seed decides what the drill leaves to chance."""

    drill: str
    operator: Operator
    seed: int
    name: str = NAME
    runtime: str | None = None
    tapes: Path | None = None  # the folder for the tape; None: the home's


@dataclass(frozen=True, slots=True)
class GradedTrial:
    """A trial that is over, with the events of its tape."""

    grade: Grade
    tape: Path
    events: tuple[TapeEvent, ...]

    @property
    def trial(self) -> TrialEvent:
        """The first event: drill, operator, seed and truth."""
        return trial_of(self.events)


def fresh_seed() -> int:
    return random.randrange(1, 10**6)  # noqa: S311  # it is to be written down and given again


def check_faults(drill: drills.Drill, runtime: str | None) -> None:
    """Raises FaultRefused when there is no such fault, or the members of this runtime cannot have it."""
    for fault in drill.faults:
        kind = kind_of(fault.kind)
        options_of(kind, fault.options)
        check_abilities(kind, fault.target, entry_named(runtime).abilities[EMULATED])


async def run_drill(scope: Scope, order: TrialOrder, hear: Callable[[TapeEvent], None] | None = None) -> GradedTrial:
    """`hear` is called with each event as it comes."""
    drill = drills.load(order.drill, order.seed)
    check_faults(drill, order.runtime)
    await operate.down_orphans(scope)
    if scope.runtime.remembered(order.name) is not None:
        fix = "let it end, or give this one another name with --name"
        raise Misuse(f"deployment {order.name!r} exists, and a drill makes its own", fix)
    left = await inject.active(scope, order.name)
    if left:
        raise Misuse(f"{len(left)} faults of an earlier drill are not undone", "see `drillyard fault list`")
    path = _new_tape(order.tapes or tapes_of(scope.home), drill.name)
    with closing(path.open("a", encoding="utf-8")) as out:
        recorder = Recorder(out, hear)
        parts = ClusterParts(scope.access(order.name), path.with_suffix(".history"), order.runtime)
        found = await run(parts, TrialPlan(drill, order.operator, order.seed), recorder, scope.clock.monotonic)
    return GradedTrial(found, path, recorder.events)


def grade_tape(path: Path) -> GradedTrial:
    """The grade of a trial that is over, from its tape alone."""
    events = read(path)
    return GradedTrial(grade(events), path, events)


def tapes_of(home: Path) -> Path:
    return home / "tapes"


def new_folder(home: Path) -> Path:
    """For the tapes of several trials."""
    return _new(tapes_of(home), "trials", "", lambda path: path.mkdir(mode=0o700))


def _new_tape(folder: Path, drill: str) -> Path:
    """Only its user can read it: it begins with the truth."""
    return _new(folder, drill, ".jsonl", lambda path: path.touch(mode=0o600, exist_ok=False))


def _new(folder: Path, prefix: str, suffix: str, create: Callable[[Path], None]) -> Path:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for more in chain([""], (f"-{number}" for number in count(2))):
        with suppress(FileExistsError):  # another one began in the same second
            path = folder / f"{prefix}-{CLOCK.stamp()}{more}{suffix}"
            create(path)
            return path
    raise AssertionError("numbers have no end")
