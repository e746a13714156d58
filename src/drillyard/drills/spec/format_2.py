"""Build a `Drill` from a format 2 file, using the seed to resolve targets, ranges and probabilities."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from msgspec.structs import asdict

from drillyard.drills.grading.states import fault_key
from drillyard.drills.spec.drill import (
    STEPS,
    Combinable,
    Drill,
    Phase,
    PlannedFault,
    PlannedPage,
    Script,
    Setup,
    Step,
    Trigger,
)
from drillyard.drills.spec.fields import DrillFile, FaultTable, HardTable, ScriptTable, StepTable, TruthTable
from drillyard.drills.spec.notices import background
from drillyard.drills.spec.roles import ROLES, Roles
from drillyard.inputs.documents import dotted
from drillyard.inputs.limits import quoted
from drillyard.inputs.quantities import has_unit, in_unit_of, seconds, timeout
from drillyard.load.plan import LoadPlan
from drillyard.model.expected import Allowed, Expected, Goal, Objective, TrueCause
from drillyard.model.tape import IN_EFFECT, GroundTruth, TimeLimits
from drillyard.model.topology import Topology

REQUEST = "request"  # alert key for drills that start with a maintenance request
HEALTHY_S = 8.0  # delay before the alert if the file has no unconditional phase
OWN_TIME_S, CALLS = 300.0, 500  # default time limit and call budget
_TARGET = re.compile(r'\{([^{}"]+)\}')  # matches {target}, but not a JSON object
_STATE_KEY = re.compile(r'(?:^|")\$([a-z][^"]*)')
Tree = Mapping[str, Any]


def drill_of(name: str, file: DrillFile, tree: Tree, seed: int) -> Drill:
    """Build a `Drill` from a format 2 file, or raise ValueError if the file is invalid.

    `tree` is the raw TOML, which includes the fault options and step arguments.
    """
    return _Reader(file, seed).drill(name, tree)


class _Reader:
    def __init__(self, file: DrillFile, seed: int) -> None:
        self._file = file
        self._seed = seed
        self._topology = Topology.of(file.setup.pd, file.setup.tikv)
        self._members = [member.name for member in self._topology.members]
        self._roles = Roles(seed, self._topology)
        self._random = Random(f"{seed} values")  # noqa: S311  # must be reproducible
        self._targets = {name: self._choose(name, role) for name, role in file.targets.items()}
        self._truth = [self._true_cause(one, ()) for one in file.truth]

    def drill(self, name: str, tree: Tree) -> Drill:
        file, hard = self._file, self._file.hard
        setup = self._setup(tree.get("setup", {}))
        phases = tuple(self._phases(tree.get("phases", ())))
        time_s = OWN_TIME_S if file.limits.time_s is None else timeout(file.limits.time_s, "limits.time_s")
        causes = dict.fromkeys(cause for one in self._truth for cause in one.causes)
        return Drill(
            name,
            self._words(file.title),
            setup,
            LoadPlan(**asdict(file.load)),
            phases,
            self._page(),
            self._expected([fault for phase in phases for fault in phase.faults if not fault.is_noise]),
            GroundTruth(tuple(causes), tuple(subject for one in self._truth for subject in one.subjects)),
            TimeLimits(time_s, time_s, seconds(file.objective.holds_s, "objective.holds_s")),
            self._scripts(file.solutions, tree["solutions"]),
            self._scripts(file.traps, tree.get("traps", ())),
            has_own_time=file.limits.time_s is not None,
            calls=file.limits.calls or CALLS,
            source=file.source,
            targets=tuple(member for chosen in self._targets.values() for member in chosen),
            hard=self._combinable(hard) if hard else None,
        )

    # ---- Random choices ----

    def _choose(self, name: str, role: str) -> tuple[str, ...]:
        chosen = self._roles.take(role) if role in self._members else self._roles.choose(role)
        if chosen is None:
            raise ValueError(f"targets.{name} is {quoted(role)}, but must be a member or a role such as {ROLES}")
        return chosen

    def _each(self, text: str) -> list[str]:
        """Expand the {target} placeholders in `text`, returning one string per combination of members."""
        found = _TARGET.search(text)
        if found is None:
            return [text]
        rest = self._each(text[found.end() :])
        return [text[: found.start()] + member + end for member in self._target(found[1]) for end in rest]

    def _all(self, texts: Iterable[str]) -> tuple[str, ...]:
        return tuple(one for text in texts for one in self._each(text))

    def _words(self, text: str) -> str:
        return _TARGET.sub(lambda found: " and ".join(self._target(found[1])), text.strip())

    def _target(self, name: str) -> tuple[str, ...]:
        if name not in self._targets:
            raise ValueError(f"unknown target {quoted(name)}; [targets] defines: {', '.join(self._targets) or 'none'}")
        return self._targets[name]

    def _value(self, name: str, given: Any) -> Any:
        """Resolve a fault option or step argument.

        A [low, high] list gives a random value, and a table becomes JSON.
        """
        if isinstance(given, list):
            if len(given) != 2 or not all(has_unit(name) or type(one) in (int, float) for one in given):
                raise ValueError(f"{name} must be one value, or a range of two numbers")
            low, high = (in_unit_of(name, one) if has_unit(name) else one for one in given)
            is_whole = all(type(one) is int for one in given) and not name.endswith("_s")
            return round(self._random.uniform(low, high), None if is_whole else 1)
        if isinstance(given, dict):  # an HTTP request body
            return self._words(json.dumps(given, default=str))
        return self._words(given) if isinstance(given, str) else given

    def _happens(self, chance: float) -> bool:
        return self._random.random() < chance

    # ---- File sections ----

    def _setup(self, tree: Tree) -> Setup:
        table = self._file.setup
        return Setup(
            table.pd,
            table.tikv,
            table.spare_tikv,
            table.regions,
            self._words(table.leader),
            self._roles.pd_leader,
            {store: labels for name, labels in table.labels.items() for store in self._each(name)},
            dict(dotted(table.pd_settings)),
            dict(dotted(table.tikv_settings)),
            self._steps(table.steps, tree.get("steps", ())),
            background(self._seed, table.notices, self._members),
        )

    def _phases(self, trees: Sequence[Tree]) -> Iterator[Phase]:
        if not any(table.when is Trigger.HEALTHY and not table.until for table in self._file.phases):
            yield Phase(Trigger.HEALTHY, HEALTHY_S)
        for number, (table, tree) in enumerate(zip(self._file.phases, trees, strict=True), 1):
            pairs = zip(table.faults, tree.get("faults", ()), strict=True)
            faults = tuple(one for fault, options in pairs for one in self._faults(fault, options))
            after_s = seconds(self._value("after_s", table.after_s), "phases.after_s")
            steps, name = self._steps(table.steps, tree.get("steps", ())), f"phase-{number}" if table.truth else ""
            if table.truth is not None:
                self._truth.append(replace(self._true_cause(table.truth, ()), faults=(fault_key(STEPS, name),)))
            yield Phase(table.when, after_s, faults, steps, self._conditions(table.until), name, table.regions)

    def _faults(self, table: FaultTable, tree: Tree) -> list[PlannedFault]:
        if table.noise == (table.truth is not None):
            raise ValueError(f"the fault {quoted(table.kind)} needs exactly one of `truth` and `noise = true`")
        options = {key: self._value(key, value) for key, value in tree.items() if key not in table.__struct_fields__}
        for_s = None if table.for_s is None else timeout(self._value("for_s", table.for_s), "faults.for_s")
        targets = self._each(table.target)
        if not self._happens(table.chance):
            return []
        if table.truth is not None:
            true = self._true_cause(table.truth, [one for one in targets if one in self._members])
            self._truth.append(replace(true, faults=tuple(fault_key(table.kind, target) for target in targets)))
        return [PlannedFault(table.kind, target, options, for_s, table.noise) for target in targets]

    def _true_cause(self, table: TruthTable, targets: Sequence[str]) -> TrueCause:
        subjects = tuple(targets) if table.subjects is None else self._all(table.subjects)
        return TrueCause(table.causes, subjects, self._all(table.may_name), is_optional=table.optional)

    def _steps(self, tables: Sequence[StepTable], trees: Sequence[Tree]) -> tuple[Step, ...]:
        steps: list[Step] = []
        for table, tree in zip(tables, trees, strict=True):
            given = {key: value for key, value in tree.items() if key not in table.__struct_fields__}
            if [bool(table.action), "wait_s" in tree, bool(table.until)].count(True) != 1 or (
                given and not table.action
            ):
                raise ValueError("a step needs exactly one of `action` (with its arguments), `wait_s` and `until`")
            arguments = {key: self._value(key, value) for key, value in given.items()}
            members = [{"member": one} for one in self._each(str(given["member"]))] if "member" in given else [{}]
            wait_s, until = seconds(table.wait_s, "steps.wait_s"), self._conditions(table.until)
            keys = tuple(key for value in arguments.values() for key in _STATE_KEY.findall(str(value)))
            if self._happens(table.chance):
                steps += [Step(table.action, arguments | one, wait_s, until, table.asks, keys) for one in members]
        return tuple(steps)

    def _conditions(self, table: Mapping[str, str | int]) -> dict[str, str]:
        return {key: self._words(str(value)) for name, value in table.items() for key in self._each(name)}

    def _scripts(self, tables: Sequence[ScriptTable], trees: Sequence[Tree]) -> tuple[Script, ...]:
        return tuple(
            Script(table.name, self._steps(table.steps, tree.get("steps", ())), table.closing)
            for table, tree in zip(tables, trees, strict=True)
        )

    def _combinable(self, hard: HardTable) -> Combinable:
        watched_s, goal = seconds(hard.watched_s, "hard.watched_s"), self._conditions(hard.goal)
        return Combinable(hard.layer, self._words(hard.restarts), watched_s, goal, hard.lost_at_restart)

    def _page(self) -> PlannedPage:
        page, request = self._file.page, self._file.request
        if (page is None) == (not request):
            raise ValueError("a drill needs exactly one of [page] and `request`")
        text = self._words(page.text if page else request)
        named = tuple(name for name in self._members if re.search(rf"\b{name}\b", text))
        if page is None:
            return PlannedPage(REQUEST, text, named, {}, closes=False)
        when = None if page.when is None else self._conditions(page.when)
        return PlannedPage(self._words(page.key), text, named, when, page.closes)

    def _expected(self, faults: Sequence[PlannedFault]) -> Expected:
        file, objective, allowed = self._file, self._file.objective, self._file.allowed
        ended = {fault_key(one.kind, one.target): f"not {IN_EFFECT}" for one in faults if file.goal.repaired}
        return Expected(
            tuple(self._truth),
            file.closing,
            Objective(
                in_unit_of("objective.slow_ms", objective.slow_ms),
                objective.slower_by,
                objective.slow_percent,
                objective.most_failed,
                seconds(objective.settles_s, "objective.settles_s"),
            ),
            Goal(file.goal.ready, ended | self._conditions(file.goal.state), self._conditions(file.goal.always)),
            Allowed(*map(self._all, (allowed.changes, allowed.mitigations, allowed.may_stay, allowed.with_consent))),
            evidence=" ".join(self._words(file.evidence).split()),
            repair=" ".join(self._words(file.repair).split()),
        )
