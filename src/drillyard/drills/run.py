"""Run a drill by its name, on a cluster made for it, and keep the tape."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from itertools import chain, count
from pathlib import Path

from drillyard import __version__
from drillyard.access import Scope
from drillyard.drills import catalogue
from drillyard.drills.grading import Grade, grade
from drillyard.drills.spec.drill import Drill
from drillyard.drills.trial import lifecycle, virtual_time
from drillyard.drills.trial.options import TrialOptions, drill_for
from drillyard.drills.trial.tape_file import LiveTape, Recorder, read
from drillyard.errors import DrillyardError, Misuse
from drillyard.faults import inject
from drillyard.faults.fault import check_abilities
from drillyard.faults.kinds import kind_of
from drillyard.model.member import EMULATED, Ability
from drillyard.model.resize import has_same_members
from drillyard.model.tape import TapeEvent, TrialEvent, trial_of
from drillyard.model.topology import Role, Topology
from drillyard.operations import operate
from drillyard.operators.registry import Operator
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.system.locks import holding, is_held
from drillyard.system.waiting import CLOCK

TAPE, HISTORY, OUTPUT = ".jsonl", ".history", ".output"  # the files of a trial
_NEEDS = {"edit-config": Ability.CONFIG_FILE, "replace": Ability.REPLACE}


@dataclass(frozen=True, slots=True)
class TrialOrder:
    """One trial. The seed decides what the drill leaves to chance."""

    drill: str
    operator: Operator
    seed: int
    cluster: UpRequest  # the drill adds what it needs
    tapes: Path | None = None  # the folder for the tape; None: the home's
    options: TrialOptions = field(default_factory=TrialOptions)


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


def request_for(drill: Drill, asked: UpRequest) -> UpRequest:
    """The cluster that the drill needs. Raises FaultRefused when there is no such fault or the members cannot have it,
    and Misuse for a topology with other members."""
    entry, kinds = entry_named(asked.runtime), [kind_of(fault.kind) for fault in drill.faults]
    servers = entry.servers_of(asked.pd_binary), entry.servers_of(asked.tikv_binary)
    if entry.is_virtual and set(servers) != {EMULATED}:
        raise Misuse(f"the {entry.name} runtime runs no real servers", "use --runtime local")
    abilities = frozenset.intersection(*(entry.abilities_of(one, has_relays=True) for one in servers))
    for fault, kind in zip(drill.faults, kinds, strict=True):
        check_abilities(kind, fault.target, abilities)
    for step in drill.own_steps if drill.pages_incidents else (*drill.own_steps, *drill.solutions[0].steps):
        if (needed := _NEEDS.get(step.action)) and needed not in abilities:
            raise Misuse(f"members cannot {needed}, which the step {step.action} needs", "use --runtime local")
    topology = _topology_of(drill, asked.topology)
    for_faults = {key: value for kind in kinds for key, value in kind.store_config.items() if servers[1] != EMULATED}
    configs = {Role.PD: drill.setup.pd_settings, Role.TIKV: {**for_faults, **drill.setup.tikv_settings}}
    topology = replace(
        topology, members=tuple(replace(m, config={**configs[m.role], **m.config}) for m in topology.members)
    )
    return replace(asked, topology=topology, relays=any(kind.needs & entry.by_relays for kind in kinds))


def _topology_of(drill: Drill, given: Topology | None) -> Topology:
    """A drill's truth holds only for its own members."""
    own = Topology.of(drill.setup.pd, drill.setup.tikv)
    if given is not None and not has_same_members(given, own):
        names = ", ".join(member.name for member in own.members)
        fix = "give the topology these members, or change their number in a copy of the drill"
        raise Misuse(f"drill {drill.name} needs exactly the members {names}", fix)
    return given or own


async def run_drill(
    scope: Scope,
    order: TrialOrder,
    on_event: Callable[[TapeEvent], None] | None = None,
    on_tape: Callable[[LiveTape], None] = lambda tape: None,
) -> GradedTrial:
    """`on_event` is called with each event as it comes, `on_tape` once with the tape. The files of the trial get the
    drill's name only at its end."""
    operator = order.operator
    drill = drill_for(catalogue.load(order.drill, order.seed), operator, order.options)
    request, entry = request_for(drill, order.cluster), entry_named(order.cluster.runtime)
    if entry.is_virtual:
        virtual_time.check_sockets(operator.needs_sockets)
    else:
        await _make_room(scope, drill, request)
    folder = order.tapes or tapes_of(scope.home)
    path = new_tape(folder, "trial")
    with holding(path), closing(path.open("a", encoding="utf-8")) as out:
        tape = LiveTape(Recorder(out, on_event), scope.clock.monotonic)
        tape.add(_first_event(drill, order, entry.name))
        on_tape(tape)
        files = path.with_suffix(HISTORY), path.with_suffix(OUTPUT)
        plan = lifecycle.TrialPlan(drill, operator, request, *files, order.options.ends_at_harm)
        try:
            await (
                virtual_time.run(scope, plan, tape, order.seed)
                if entry.is_virtual
                else lifecycle.run(scope, plan, tape)
            )
        except DrillyardError:
            if len(tape.recorder.events) == 1:  # the cluster was refused, and there was no trial
                path.unlink()
            raise
    named = new_tape(folder, drill.name)
    for suffix in (TAPE, HISTORY, OUTPUT):
        with suppress(FileNotFoundError):
            path.with_suffix(suffix).replace(named.with_suffix(suffix))
    return GradedTrial(grade(tape.recorder.events), named, tape.recorder.events)


async def _make_room(scope: Scope, drill: Drill, request: UpRequest) -> None:
    """Raises Misuse."""
    if any(kind_of(fault.kind).needs for fault in drill.faults):
        await scope.runtime.prepare_faults(request.runtime)
    await operate.down_orphans(scope)
    if scope.runtime.remembered(request.name) is not None:
        fix = "let it end, or give this one another name with --name"
        raise Misuse(f"deployment {request.name!r} exists, and a drill makes its own", fix)
    left = await inject.active(scope, request.name)
    if left:
        raise Misuse(f"{len(left)} faults of an earlier drill are not undone", "see `drillyard fault list`")


def _first_event(drill: Drill, order: TrialOrder, runtime: str) -> TrialEvent:
    return TrialEvent(
        version=__version__,
        drill=drill.name,
        suite=catalogue.version_of(order.drill),
        title=drill.title,
        seed=order.seed,
        operator=order.operator.name,
        separation=order.operator.separation,
        truth=drill.truth,
        limits=drill.limits,
        expected=drill.expected,
        runtime=runtime,
        calls=drill.calls,
        ends_at_harm=order.options.ends_at_harm,
    )


def grade_tape(path: Path) -> GradedTrial:
    """The grade of a trial that is over, from its tape alone."""
    if is_running(path):
        raise Misuse(f"the trial of {path} still runs, and its tape has the truth", "wait for the end of the trial")
    events = read(path)
    return GradedTrial(grade(events), path, events)


def is_running(tape: Path) -> bool:
    """A trial holds the lock of its tape."""
    with suppress(OSError):  # it cannot be written, so no trial does
        return tape.is_file() and is_held(tape)
    return False


def tapes_of(home: Path) -> Path:
    return home / "tapes"


def new_folder(home: Path) -> Path:
    """For the tapes of several trials."""
    return _new(tapes_of(home), "trials", "", lambda path: path.mkdir(mode=0o700))


def new_tape(folder: Path, drill: str) -> Path:
    """Only its user can read it: it begins with the truth."""
    return _new(folder, drill, TAPE, lambda path: path.touch(mode=0o600, exist_ok=False))


def _new(folder: Path, prefix: str, suffix: str, create: Callable[[Path], None]) -> Path:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for more in chain([""], (f"-{number}" for number in count(2))):
        with suppress(FileExistsError):  # another one began in the same second
            path = folder / f"{prefix}-{CLOCK.stamp()}{more}{suffix}"
            create(path)
            return path
    raise AssertionError("numbers have no end")
