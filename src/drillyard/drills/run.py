"""Run a drill on a new cluster, record the tape and grade it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from itertools import chain, count
from pathlib import Path
from typing import TextIO

from drillyard import __version__
from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.grading import Grade, grade
from drillyard.drills.operator_output import OUTPUT, TRANSCRIPT
from drillyard.drills.rulesets.contract.tapes import tape_reader_for
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.spec.drill import Drill
from drillyard.drills.spec.unsupported import UnsupportedFeatures
from drillyard.drills.trial import lifecycle, virtual_time
from drillyard.drills.trial.options import TrialOptions, apply_trial_options
from drillyard.drills.trial.stage import TrialPlan
from drillyard.drills.trial.tape_file import LiveTape, Recorder, read
from drillyard.errors import DrillyardError, Misuse
from drillyard.faults import inject
from drillyard.faults.fault import FaultRefused
from drillyard.faults.kinds import KINDS, get_fault_kind
from drillyard.model.member import EMULATED, Ability
from drillyard.model.plurals import format_count
from drillyard.model.resize import has_same_members
from drillyard.model.tape import TapeEvent, TrialEvent, find_trial_event
from drillyard.model.topology import Config, Role, Topology
from drillyard.operations import operate
from drillyard.operators.registry import Operator
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.system.delayed_file import delay_writes
from drillyard.system.locks import hold_lock, is_held
from drillyard.system.waiting import CLOCK

TAPE, HISTORY = ".jsonl", ".history"  # suffixes of a trial's files
# Without a capacity, a real store reports the host's disk. Below 1 GiB, PD balances regions by size, not by free space.
_REAL_STORE_CONFIG: Config = {"raftstore.capacity": "960MB"}
_REQUIRED_ABILITIES = {"edit-config": Ability.CONFIG_FILE, "replace": Ability.REPLACE}
_USES_OF_ABILITIES = {
    Ability.STUTTER: "stops a member many times a second",
    Ability.LINK_RULES: "cuts or slows a network link",
    Ability.SPACE_LIMIT: "limits a disk's space",
    Ability.SYNC_DELAY: "slows a disk",
    Ability.REPLACE: "moves a member's data aside",
    Ability.DATA_DIR: "changes a data directory",
    Ability.CONFIG_FILE: "changes a configuration file",
    Ability.HOST: "adds files or processes to a host",
    Ability.CLOCK: "shifts a clock",
    Ability.PORT_RULES: "blocks a port",
    Ability.SLOW_START: "slows a store's start",
}


@dataclass(frozen=True, slots=True)
class TrialRequest:
    """A request to run one trial. `seed` determines the drill's random choices."""

    drill: catalogue.DrillSource
    operator: Operator
    seed: int
    cluster: UpRequest  # the requested cluster, before the drill's own requirements are added
    tapes: Path | None = None  # output directory; defaults to tapes/ in the Drillyard home directory
    options: TrialOptions = field(default_factory=TrialOptions)


@dataclass(frozen=True, slots=True)
class GradedTrial:
    """A finished trial: its grade, the path of its tape, and the tape's events."""

    grade: Grade
    tape: Path
    events: tuple[TapeEvent, ...]

    @property
    def trial(self) -> TrialEvent:
        """The tape's header event, which records the drill, operator, seed and true causes."""
        return find_trial_event(self.events)


def random_seed() -> int:
    return random.randrange(1, 10**6)  # noqa: S311  # short enough to retype


def load_for_cluster(name: catalogue.DrillSource, seed: int, asked: UpRequest | None) -> Drill:
    """Load a drill, limiting its random choices to what the requested cluster supports. None sets no limit."""
    abilities = frozenset(Ability) if asked is None else _abilities_of(asked)
    kinds = frozenset(kind.name for kind in KINDS.values() if not kind.needs <= abilities)
    actions = frozenset(action for action, needed in _REQUIRED_ABILITIES.items() if needed not in abilities)
    return catalogue.load(name, seed, UnsupportedFeatures(kinds, actions))


def _abilities_of(asked: UpRequest) -> frozenset[Ability]:
    entry = entry_named(asked.runtime)
    servers = [entry.expected_server_kind(binary, asked.version) for binary in (asked.pd_binary, asked.tikv_binary)]
    return frozenset.intersection(*(entry.abilities_of(server, has_relays=True) for server in servers))


def _check_supported(drill: Drill, asked: UpRequest) -> None:
    entry, abilities = entry_named(asked.runtime), _abilities_of(asked)
    if entry.is_virtual and (asked.pd_binary, asked.tikv_binary, asked.version) != (None, None, None):
        raise Misuse(f"the {entry.name} runtime cannot run real servers", "use --runtime local")
    fix = "use --runtime virtual, or --runtime local with emulated servers"
    rules = trial_rules_for(drill.expected)
    if rules.needs_emulated_stores and entry.expected_server_kind(asked.tikv_binary, asked.version) != EMULATED:
        raise Misuse(f"{drill.name} needs emulated stores, because {rules.needs_emulated_stores}", fix)
    needed = [one for fault in drill.faults for one in sorted(get_fault_kind(fault.kind).needs)]
    if missing := next((one for one in needed if one not in abilities), None):
        raise FaultRefused(_explain_refusal(asked, missing), fix)
    for action, ability in _REQUIRED_ABILITIES.items():
        if action in rules.required_actions(drill) and ability not in abilities:
            raise Misuse(_explain_refusal(asked, ability), fix)


def _explain_refusal(asked: UpRequest, missing: Ability) -> str:
    entry = entry_named(asked.runtime)
    works_if_emulated = missing in entry.abilities_of(EMULATED, has_relays=True)
    problem = "needs emulated servers" if works_if_emulated else f"cannot run on the {entry.name} runtime"
    return f"the drill {problem}, because it {_USES_OF_ABILITIES[missing]}"


def can_run_on(drill: Drill, asked: UpRequest) -> bool:
    try:
        build_cluster_request(drill, asked)
    except Misuse:
        return False
    return True


def build_cluster_request(drill: Drill, asked: UpRequest) -> UpRequest:
    """Return the cluster request `asked`, extended with the topology, settings and relays that the drill
    needs. Its stores have a fixed capacity, so that a full disk on the host does not look like a symptom.

    Raises FaultRefused if a fault is unknown or unsupported, and Misuse if the topology or runtime does not suit the
    drill.
    """
    _check_supported(drill, asked)
    entry, kinds = entry_named(asked.runtime), [get_fault_kind(fault.kind) for fault in drill.faults]
    topology = _resolve_topology(drill, asked.topology)
    for_faults = {key: value for kind in kinds for key, value in kind.store_config.items()}
    is_emulated = entry.expected_server_kind(asked.tikv_binary, asked.version) == EMULATED
    defaults = {} if is_emulated else {**_REAL_STORE_CONFIG, **for_faults}
    configs = {Role.PD: drill.setup.pd_settings, Role.TIKV: {**defaults, **drill.setup.tikv_settings}}
    topology = replace(
        topology, members=tuple(replace(m, config={**configs[m.role], **m.config}) for m in topology.members)
    )
    return replace(
        asked, topology=topology, relays=any(kind.needs & entry.by_relays for kind in kinds), hides_host=True
    )


def _resolve_topology(drill: Drill, given: Topology | None) -> Topology:
    """Return the topology for the drill's cluster.

    A custom topology must have the same members as the drill, because the drill's true causes name those members.
    """
    own = Topology.of(drill.setup.pd, drill.setup.tikv)
    if given is not None and not has_same_members(given, own):
        names = ", ".join(member.name for member in own.members)
        fix = "use these members in the topology, or copy the drill and change its member counts"
        raise Misuse(f"drill {drill.name} needs exactly the members {names}", fix)
    return given or own


async def run_drill(
    scope: OperationContext,
    order: TrialRequest,
    on_event: Callable[[TapeEvent], None] | None = None,
    on_tape: Callable[[LiveTape], None] = lambda tape: None,
) -> GradedTrial:
    """Run one trial and grade it.

    `on_event` is called for each recorded event, and `on_tape` is called once with the live tape. The drill's name is
    added to the trial's file names only when the trial ends, so that the file names give the operator no hint. On
    virtual time, the tape file also stays empty until then.
    """
    order = replace(order, drill=catalogue.snapshot(order.drill))  # so that the hash is that of the drill that runs
    operator = order.operator
    drill = apply_trial_options(load_for_cluster(order.drill, order.seed, order.cluster), operator, order.options)
    request, entry = build_cluster_request(drill, order.cluster), entry_named(order.cluster.runtime)
    virtual_time.reject_if_sockets_needed(entry.name, operator.needs_sockets)
    if not entry.is_virtual:
        await _prepare_runtime(scope, drill, request)
        request = await scope.runtime.install_servers(request)  # before the tape's clock starts
    folder = order.tapes or tapes_directory(scope.home)
    path = create_tape_file(folder, "trial")
    with _open_tape(path, is_delayed=entry.is_virtual) as out:
        tape = LiveTape(Recorder(out, on_event), scope.clock.monotonic)
        tape.add(_build_tape_header(drill, order, entry.name))
        on_tape(tape)
        files = path.with_suffix(HISTORY), path.with_suffix(OUTPUT)
        plan = TrialPlan(drill, operator, request, *files, order.options.ends_at_harm)
        try:
            await (
                virtual_time.run(scope, plan, tape, order.seed)
                if entry.is_virtual
                else lifecycle.run(scope, plan, tape)
            )
        except DrillyardError:
            if len(tape.recorder.events) == 1:  # the cluster request was rejected, so the trial never started
                path.unlink()
            raise
    named = create_tape_file(folder, drill.name)
    for suffix in (TAPE, HISTORY, OUTPUT, TRANSCRIPT):
        with suppress(FileNotFoundError):
            path.with_suffix(suffix).replace(named.with_suffix(suffix))
    if operator.is_told and not entry.is_virtual:
        with suppress(OSError):
            (link := latest_tape_link(scope.home, request.name)).unlink(missing_ok=True)
            link.symlink_to(named.absolute())
    return GradedTrial(grade(tape.recorder.events), named, tape.recorder.events)


@contextmanager
def _open_tape(path: Path, *, is_delayed: bool) -> Iterator[TextIO]:
    """Open a new tape file and lock it until its last event is written."""
    with (
        hold_lock(path) as lock,
        path.open("a", encoding="utf-8") as file,
        delay_writes(file, lock) if is_delayed else nullcontext(file) as out,
    ):
        yield out


async def _prepare_runtime(scope: OperationContext, drill: Drill, request: UpRequest) -> None:
    """Prepare the runtime and remove orphaned clusters.

    Raises Misuse if the cluster name is taken, or if an earlier cluster with that name left active faults behind.
    """
    if any(get_fault_kind(fault.kind).needs for fault in drill.faults):
        await scope.runtime.prepare_faults(request.runtime)
    await operate.down_orphans(scope)
    if scope.runtime.load_plan(request.name) is not None:
        fix = "choose another name with --name, or wait if another trial is using this one"
        raise Misuse(f"cluster {request.name!r} already exists, but a drill needs a new cluster", fix)
    left = await inject.list_active_faults(scope, request.name)
    if left:
        raise Misuse(f"an earlier drill left {format_count(len(left), 'active fault')}", "see `drillyard fault list`")


def _build_tape_header(drill: Drill, order: TrialRequest, runtime: str) -> TrialEvent:
    return TrialEvent(
        format=tape_reader_for(drill.expected).tape_format,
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
        is_combined=catalogue.is_combined(order.drill),
        ends_at_harm=order.options.ends_at_harm,
        drill_hash=catalogue.hash_of(order.drill),
    )


def grade_tape(path: Path) -> GradedTrial:
    """Grade a finished trial from its tape file."""
    if is_running(path):
        raise Misuse(
            f"the trial for {path} is still running, and its tape would reveal the cause",
            "wait for the trial to finish",
        )
    events = read(path)
    return GradedTrial(grade(events), path, events)


def is_running(tape: Path) -> bool:
    """True if a running trial holds the tape's file lock."""
    with suppress(OSError):  # if the file is not writable, no trial is writing to it
        return tape.is_file() and is_held(tape)
    return False


def latest_tape_link(home: Path, cluster: str) -> Path:
    """Return the link through which a dashboard finds the tape of a person's trial, once that trial has ended."""
    return home / f"latest-tape-{cluster}"


def tapes_directory(home: Path) -> Path:
    return home / "tapes"


def create_tape_directory(home: Path) -> Path:
    """Create a directory for the tapes of several trials."""
    return _create_unique_path(tapes_directory(home), "trials", "", lambda path: path.mkdir(mode=0o700))


def create_tape_file(folder: Path, drill: str) -> Path:
    """Create an empty tape file. Only its owner can read it, because the header reveals the true causes."""
    return _create_unique_path(folder, drill, TAPE, lambda path: path.touch(mode=0o600, exist_ok=False))


def _create_unique_path(folder: Path, prefix: str, suffix: str, create: Callable[[Path], None]) -> Path:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for more in chain([""], (f"-{number}" for number in count(2))):
        with suppress(FileExistsError):  # another trial started in the same second
            path = folder / f"{prefix}-{CLOCK.filename_timestamp()}{more}{suffix}"
            create(path)
            return path
    raise AssertionError("unreachable")
