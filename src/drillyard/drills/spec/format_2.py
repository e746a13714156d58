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
    ClusterSetup,
    CombinationSettings,
    Drill,
    OperatorScript,
    Phase,
    PhaseTrigger,
    PlannedAlert,
    PlannedFault,
    ScriptStep,
    Symptom,
)
from drillyard.drills.spec.fields import DrillFile, FaultTable, HardTable, ScriptTable, StepTable, TrueCauseTable
from drillyard.drills.spec.notices import pick_background_notices
from drillyard.drills.spec.roles import ROLE_EXAMPLES, RoleResolver
from drillyard.drills.spec.seeds import background_seed
from drillyard.inputs.documents import dotted_items
from drillyard.inputs.limits import short_repr
from drillyard.inputs.quantities import has_unit, parse_quantity_for_field, parse_seconds, parse_timeout
from drillyard.load.plan import LoadPlan
from drillyard.model.drill_expectations import (
    REQUEST,
    AllowedChanges,
    GoalState,
    GradingCriteria,
    NoticeRule,
    ServiceObjective,
    TrueCause,
)
from drillyard.model.tape import IN_EFFECT, GroundTruth, TimeLimits
from drillyard.model.topology import Topology

DEFAULT_DELAY_S = 8.0  # delay before the alert if the file has no unconditional phase
DEFAULT_TIME_LIMIT_S, DEFAULT_CALL_BUDGET = 300.0, 500  # default time limit and call budget
_TARGET = re.compile(r'\{([^{}"]+)\}')  # matches {target}, but not a JSON object
_STATE_KEY = re.compile(r'(?:^|")\$([a-z][^"]*)')
Tree = Mapping[str, Any]


def build_drill(name: str, file: DrillFile, tree: Tree, seed: int) -> Drill:
    """Build a `Drill` from a format 2 file, or raise ValueError if the file is invalid.

    `tree` is the raw TOML, which includes the fault options and step arguments.
    """
    return _DrillBuilder(file, seed).build(name, tree)


class _DrillBuilder:
    def __init__(self, file: DrillFile, seed: int) -> None:
        self._file = file
        self._seed = seed
        self._topology = Topology.of(file.setup.pd, file.setup.tikv)
        self._members = [member.name for member in self._topology.members]
        self._roles = RoleResolver(seed, self._topology)
        self._random = Random(f"{background_seed(seed)} values")  # noqa: S311  # must be reproducible
        self._targets = {name: self._choose_members(name, role) for name, role in file.targets.items()}
        self._truth = [self._true_cause(one, ()) for one in file.truth]

    def build(self, name: str, tree: Tree) -> Drill:
        file, hard = self._file, self._file.hard
        setup = self._build_setup(tree.get("setup", {}))
        phases = tuple(self._build_phases(tree.get("phases", ())))
        time_s = (
            DEFAULT_TIME_LIMIT_S if file.limits.time_s is None else parse_timeout(file.limits.time_s, "limits.time_s")
        )
        causes = dict.fromkeys(cause for one in self._truth for cause in one.causes)
        return Drill(
            name,
            self._substitute_targets(file.title),
            setup,
            LoadPlan(**asdict(file.load)),
            phases,
            self._build_alert(),
            self._build_expectations([fault for phase in phases for fault in phase.faults if not fault.is_noise]),
            GroundTruth(tuple(causes), tuple(subject for cause in self._truth for subject in cause.subjects)),
            TimeLimits(time_s, time_s, parse_seconds(file.objective.holds_s, "objective.holds_s")),
            self._build_scripts(file.solutions, tree["solutions"]),
            self._build_scripts(file.traps, tree.get("traps", ())),
            has_own_time=file.limits.time_s is not None,
            calls=file.limits.calls or DEFAULT_CALL_BUDGET,
            source=file.source,
            targets=tuple(member for chosen in self._targets.values() for member in chosen),
            hard=self._build_combination_settings(hard) if hard else None,
            causes=file.causes,
        )

    # ---- Random choices ----

    def _choose_members(self, name: str, role: str) -> tuple[str, ...]:
        chosen = self._roles.reserve(role) if role in self._members else self._roles.choose(role)
        if chosen is None:
            raise ValueError(
                f"targets.{name} is {short_repr(role)}, but must be a member or a role such as {ROLE_EXAMPLES}"
            )
        return chosen

    def _expand_targets(self, text: str) -> list[str]:
        """Expand the {target} placeholders in `text`, returning one string per combination of members."""
        found = _TARGET.search(text)
        if found is None:
            return [text]
        rest = self._expand_targets(text[found.end() :])
        return [text[: found.start()] + member + end for member in self._target_members(found[1]) for end in rest]

    def _expand_all(self, texts: Iterable[str]) -> tuple[str, ...]:
        return tuple(one for text in texts for one in self._expand_targets(text))

    def _substitute_targets(self, text: str) -> str:
        return _TARGET.sub(lambda found: " and ".join(self._target_members(found[1])), text.strip())

    def _target_members(self, name: str) -> tuple[str, ...]:
        if name not in self._targets:
            raise ValueError(
                f"unknown target {short_repr(name)}; [targets] defines: {', '.join(self._targets) or 'none'}"
            )
        return self._targets[name]

    def _resolve_value(self, name: str, given: Any) -> Any:
        """Return the concrete value of a fault option or step argument.

        A [low, high] list becomes a random value in that range, and a TOML table becomes JSON text.
        """
        if isinstance(given, list):
            if len(given) != 2 or not all(has_unit(name) or type(one) in (int, float) for one in given):
                raise ValueError(f"{name} must be one value, or a range of two numbers")
            low, high = (parse_quantity_for_field(name, one) if has_unit(name) else one for one in given)
            is_whole = all(type(one) is int for one in given) and not name.endswith("_s")
            return round(self._random.uniform(low, high), None if is_whole else 1)
        if isinstance(given, dict):  # an HTTP request body
            return self._substitute_targets(json.dumps(given, default=str))
        return self._substitute_targets(given) if isinstance(given, str) else given

    def _roll_chance(self, chance: float) -> bool:
        return self._random.random() < chance

    # ---- File sections ----

    def _build_setup(self, tree: Tree) -> ClusterSetup:
        table = self._file.setup
        standing = [
            (parse_seconds(one.ago_s, "notices.ago_s"), self._substitute_targets(one.text))
            for one in self._file.notices
        ]
        return ClusterSetup(
            table.pd,
            table.tikv,
            table.spare_tikv,
            table.regions,
            self._substitute_targets(table.leader),
            self._roles.pd_leader,
            {store: labels for name, labels in table.labels.items() for store in self._expand_targets(name)},
            dict(dotted_items(table.pd_settings)),
            dict(dotted_items(table.tikv_settings)),
            self._build_steps(table.steps, tree.get("steps", ())),
            (*pick_background_notices(self._seed, table.notices, self._members), *standing),
        )

    def _build_phases(self, trees: Sequence[Tree]) -> Iterator[Phase]:
        if not any(table.when is PhaseTrigger.HEALTHY and not table.until for table in self._file.phases):
            yield Phase(PhaseTrigger.HEALTHY, DEFAULT_DELAY_S)
        for number, (table, tree) in enumerate(zip(self._file.phases, trees, strict=True), 1):
            pairs = zip(table.faults, tree.get("faults", ()), strict=True)
            faults = tuple(one for fault, options in pairs for one in self._build_faults(fault, options))
            after_s = parse_seconds(self._resolve_value("after_s", table.after_s), "phases.after_s")
            steps, name = (
                self._build_steps(table.steps, tree.get("steps", ())),
                f"phase-{number}" if table.truth else "",
            )
            if table.truth is not None:
                self._truth.append(replace(self._true_cause(table.truth, ()), faults=(fault_key(STEPS, name),)))
            yield Phase(table.when, after_s, faults, steps, self._build_conditions(table.until), name, table.regions)

    def _build_faults(self, table: FaultTable, tree: Tree) -> list[PlannedFault]:
        if table.noise == (table.truth is not None):
            raise ValueError(f"the fault {short_repr(table.kind)} needs exactly one of `truth` and `noise = true`")
        if table.victim and table.kind != "job":
            raise ValueError("only a fault of the kind `job` can be a `victim`")
        options = {
            key: self._resolve_value(key, value) for key, value in tree.items() if key not in table.__struct_fields__
        }
        for_s = (
            None if table.for_s is None else parse_timeout(self._resolve_value("for_s", table.for_s), "faults.for_s")
        )
        targets = self._expand_targets(table.target)
        if not self._roll_chance(table.chance):
            return []
        if table.truth is not None:
            true = self._true_cause(table.truth, [target for target in targets if target in self._members])
            self._truth.append(replace(true, faults=tuple(fault_key(table.kind, target) for target in targets)))
        return [PlannedFault(table.kind, target, options, for_s, table.noise, table.victim) for target in targets]

    def _true_cause(self, table: TrueCauseTable, targets: Sequence[str]) -> TrueCause:
        subjects = tuple(targets) if table.subjects is None else self._expand_all(table.subjects)
        return TrueCause(table.causes, subjects, self._expand_all(table.may_name), is_optional=table.optional)

    def _build_steps(self, tables: Sequence[StepTable], trees: Sequence[Tree]) -> tuple[ScriptStep, ...]:
        steps: list[ScriptStep] = []
        for table, tree in zip(tables, trees, strict=True):
            given = {key: value for key, value in tree.items() if key not in table.__struct_fields__}
            if [bool(table.action), "wait_s" in tree, bool(table.until)].count(True) != 1 or (
                given and not table.action
            ):
                raise ValueError("a step needs exactly one of `action` (with its arguments), `wait_s` and `until`")
            arguments = {key: self._resolve_value(key, value) for key, value in given.items()}
            members = (
                [{"member": one} for one in self._expand_targets(str(given["member"]))] if "member" in given else [{}]
            )
            wait_s, until = parse_seconds(table.wait_s, "steps.wait_s"), self._build_conditions(table.until)
            keys = tuple(key for value in arguments.values() for key in _STATE_KEY.findall(str(value)))
            if self._roll_chance(table.chance):
                steps += [
                    ScriptStep(table.action, arguments | member, wait_s, until, table.asks, keys) for member in members
                ]
        return tuple(steps)

    def _build_conditions(self, table: Mapping[str, str | int]) -> dict[str, str]:
        return {
            key: self._substitute_targets(str(value))
            for name, value in table.items()
            for key in self._expand_targets(name)
        }

    def _build_scripts(self, tables: Sequence[ScriptTable], trees: Sequence[Tree]) -> tuple[OperatorScript, ...]:
        return tuple(
            OperatorScript(table.name, self._build_steps(table.steps, tree.get("steps", ())), table.closing)
            for table, tree in zip(tables, trees, strict=True)
        )

    def _build_combination_settings(self, hard: HardTable) -> CombinationSettings:
        watched_s, goal = parse_seconds(hard.watched_s, "hard.watched_s"), self._build_conditions(hard.goal)
        allowances_s = {name: parse_seconds(given, "hard.allowances_s") for name, given in hard.allowances_s.items()}
        return CombinationSettings(
            hard.layer, self._substitute_targets(hard.restarts), watched_s, goal, hard.lost_at_restart, allowances_s
        )

    def _build_alert(self) -> PlannedAlert:
        page, request = self._file.page, self._file.request
        if (page is None) == (not request):
            raise ValueError("a drill needs exactly one of [page] and `request`")
        text = self._substitute_targets(page.text if page else request)
        named = tuple(name for name in self._members if re.search(rf"\b{name}\b", text))
        if page is None:
            return PlannedAlert(REQUEST, text, named, {}, closes=False, request=self._build_requested_change())
        if self._file.change is not None:
            raise ValueError("[change] describes a `request`, but this drill has a [page]")
        clears = page.clears_when
        symptom = None if clears is None else Symptom(not clears, self._build_conditions(clears))
        when = None if page.when is None else self._build_conditions(page.when)
        return PlannedAlert(self._substitute_targets(page.key), text, named, when, page.closes, symptom)

    def _build_requested_change(self) -> dict[str, Any] | None:
        if (change := self._file.change) is None:
            return None
        if {change.setting is not None, change.value is not None} != {change.kind == "set-config"}:
            raise ValueError("[change] needs `setting` and `value` if its kind is set-config, and neither otherwise")
        given = {name: value for name, value in asdict(change).items() if value is not None}
        return given | {"members": sorted(self._expand_all(change.members))}

    def _build_rules(self) -> Iterator[NoticeRule]:
        for notice in self._file.notices:
            if notice.requires or notice.protects:
                requires, protects = self._build_conditions(notice.requires), self._expand_all(notice.protects)
                yield NoticeRule(self._substitute_targets(notice.text), requires, protects)

    def _build_expectations(self, faults: Sequence[PlannedFault]) -> GradingCriteria:
        file, objective, allowed = self._file, self._file.objective, self._file.allowed
        ended = {fault_key(fault.kind, fault.target): f"not {IN_EFFECT}" for fault in faults if file.goal.repaired}
        may_stay = (*allowed.may_stay, *(entry for notice in file.notices for entry in notice.allows))
        return GradingCriteria(
            tuple(self._truth),
            file.closing,
            ServiceObjective(
                parse_quantity_for_field("objective.slow_ms", objective.slow_ms),
                objective.slower_by,
                objective.slow_percent,
                objective.most_failed,
                parse_seconds(objective.settles_s, "objective.settles_s"),
            ),
            GoalState(
                file.goal.ready,
                ended | self._build_conditions(file.goal.state),
                self._build_conditions(file.goal.always),
            ),
            AllowedChanges(
                *map(self._expand_all, (allowed.changes, allowed.mitigations, may_stay, allowed.with_consent))
            ),
            evidence=" ".join(self._substitute_targets(file.evidence).split()),
            repair=" ".join(self._substitute_targets(file.repair).split()),
            allowance_s=None if file.allowance_s is None else parse_seconds(file.allowance_s, "allowance_s"),
            rules=tuple(self._build_rules()),
        )
