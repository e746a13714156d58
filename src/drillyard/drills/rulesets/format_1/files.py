"""Parse drill files in the older format 1.

Such a drill has one set of true causes and one solution. Its alerts come from the cluster health watcher.

A role such as "any tikv" resolves to the same members wherever it appears. Roles are resolved in a fixed order
(`truth`, `faults`, `solution`, `leader`), so that a seed always produces the same trial.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from operator import itemgetter
from typing import Annotated, Any

from msgspec import Struct

from drillyard.drills.grading.changes import classify_action, members_taken_down
from drillyard.drills.rulesets.format_1.criteria import REPAIRABLE, TICKET, Format1Fault, build_expectations
from drillyard.drills.rulesets.incident.pricing import add_prices
from drillyard.drills.spec.drill import (
    ClusterSetup,
    Drill,
    OperatorScript,
    Phase,
    PhaseTrigger,
    PlannedAlert,
    PlannedFault,
    ScriptStep,
)
from drillyard.drills.spec.fields import DrillTable, Tables, Time
from drillyard.drills.spec.roles import RoleResolver
from drillyard.faults.kinds import KINDS
from drillyard.inputs.quantities import parse_seconds, parse_timeout
from drillyard.load.plan import LoadPlan
from drillyard.model.tape import GroundTruth, TimeLimits
from drillyard.model.topology import Topology

DEFAULT_RATE = 200  # default load, in operations per second


class OldTrueCauseTable(DrillTable, frozen=True):
    causes: tuple[str, ...]
    members: Annotated[list[str], Tables]


class OldLimitsTable(DrillTable, frozen=True):
    diagnose_s: Time
    restore_s: Time
    stays_s: Time


class OldClusterTable(DrillTable, frozen=True):
    pd: int = 3
    tikv: int = 3
    leader: str = ""


class OldLoadTable(DrillTable, frozen=True):
    workload: str = "a"
    rate: int | None = None
    keys: int = 1000


class OldFaultTable(Struct, frozen=True):
    """A fault in a format 1 file. Any extra fields are options for that kind of fault."""

    at_s: Time
    kind: str
    target: str


class OldStepTable(Struct, frozen=True):
    """A step in a format 1 file. Any extra fields are arguments to its action."""

    action: str
    member: str = ""
    wait_s: Time = 0.0  # delay before the action


class OldTrapTable(DrillTable, frozen=True):
    name: str
    steps: Annotated[list[OldStepTable], Tables]


class OldDrillFile(DrillTable, frozen=True):
    title: str
    truth: OldTrueCauseTable
    faults: Annotated[list[OldFaultTable], Tables]
    solution: Annotated[list[OldStepTable], Tables]
    limits: OldLimitsTable
    format: int = 1
    ticket: str = ""
    allowance_s: Time | None = None
    cluster: OldClusterTable = OldClusterTable()
    load: OldLoadTable = OldLoadTable()
    traps: Annotated[tuple[OldTrapTable, ...], Tables] = ()


def build_drill(name: str, file: OldDrillFile, tree: Mapping[str, Any], seed: int) -> Drill:
    """Build a `Drill` from a format 1 file. `tree` is the raw TOML, with the fault options and step arguments."""
    choice = RoleCache(RoleResolver(seed, Topology.of(file.cluster.pd, file.cluster.tikv)))
    truth = GroundTruth(
        file.truth.causes, tuple(one for member in file.truth.members for one in choice.members(member))
    )
    timed = sorted((one for planned in tree["faults"] for one in _parse_faults(planned, choice)), key=itemgetter(0))
    solution = _parse_steps(tree["solution"], choice)
    leader = choice.members(file.cluster.leader)[0]
    traps = tuple(OperatorScript(trap["name"], _parse_steps(trap["steps"], choice)) for trap in tree.get("traps", ()))
    limits = TimeLimits(**{key: parse_timeout(value, f"limits.{key}") for key, value in tree["limits"].items()})
    faults = [Format1Fault(fault.kind, fault.target, _is_repairable(fault)) for _, fault in timed]
    setup = ClusterSetup(file.cluster.pd, file.cluster.tikv, leader=leader, pd_leader=choice.roles.pd_leader)
    made = [
        change
        for step in solution
        for change in classify_action(
            step.action, step.arguments, members_taken_down(step.action, step.arguments, setup.members), {}
        )
    ]
    seen = dict.fromkeys(KINDS[fault.kind].seen for fault in faults if fault.kind in KINDS)
    repair = ", then ".join(
        " ".join((step.action, *map(str, step.arguments.values()))) for step in solution if step.action
    )
    allowance_s = None if file.allowance_s is None else parse_seconds(file.allowance_s, "allowance_s")
    drill = Drill(
        name,
        file.title,
        setup,
        LoadPlan(
            file.load.workload, rate=DEFAULT_RATE if file.load.rate is None else file.load.rate, keys=file.load.keys
        ),
        tuple(
            Phase(PhaseTrigger.HEALTHY, at_s, tuple(one for _, one in together))
            for at_s, together in groupby(timed, itemgetter(0))
        ),
        PlannedAlert(TICKET, file.ticket, when={}) if file.ticket else None,
        replace(
            build_expectations(truth, limits, faults, made),
            evidence=" ".join(seen),
            repair=repair,
            allowance_s=allowance_s,
        ),
        truth,
        limits,
        (OperatorScript("the solution", solution),),
        traps,
        has_own_time=True,
        has_own_rate=file.load.rate is not None,
    )
    return add_prices(drill)


def _is_repairable(fault: PlannedFault) -> bool:
    return fault.kind in REPAIRABLE and not fault.options.get("every_s")


def _parse_faults(planned: Mapping[str, Any], choice: RoleCache) -> Sequence[tuple[float, PlannedFault]]:
    options = {key: value for key, value in planned.items() if key not in ("at_s", "kind", "target")}
    at_s, targets = parse_seconds(planned["at_s"], "faults.at_s"), choice.members(planned["target"])
    peers = [{"peer": one} for one in choice.members(options["peer"])] if isinstance(options.get("peer"), str) else [{}]
    return [(at_s, PlannedFault(planned["kind"], member, options | peer)) for member in targets for peer in peers]


def _parse_steps(tables: Sequence[Mapping[str, Any]], choice: RoleCache) -> tuple[ScriptStep, ...]:
    steps = []
    for planned in tables:
        arguments = {key: value for key, value in planned.items() if key not in ("action", "wait_s")}
        steps += [ScriptStep(wait_s=parse_seconds(planned["wait_s"], "wait_s"))] if "wait_s" in planned else []
        members = choice.members(arguments.get("member", ""))
        steps += [
            ScriptStep(planned["action"], arguments | ({"member": member} if member else {})) for member in members
        ]
    return tuple(steps)


class RoleCache:
    """Resolves each role once, so that it stands for the same members throughout a file."""

    def __init__(self, roles: RoleResolver) -> None:
        self.roles = roles
        self._made: dict[str, tuple[str, ...]] = {}

    def members(self, text: str) -> tuple[str, ...]:
        if text not in self._made:
            self._made[text] = self.roles.choose(text) or (text,)
        return self._made[text]
