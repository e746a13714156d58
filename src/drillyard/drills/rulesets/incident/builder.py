"""Build a `Drill` from a format 2 file, using the seed to resolve targets, ranges and probabilities."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from msgspec.structs import asdict

from drillyard.drills.rulesets.incident.pricing import add_prices
from drillyard.drills.spec.drill import (
    STEPS,
    AlertSymptom,
    ClusterSetup,
    CombinationSettings,
    Drill,
    OperatorScript,
    Phase,
    PhaseTrigger,
    PlannedAlert,
    PlannedFault,
    ScriptStep,
)
from drillyard.drills.spec.fields import DrillFile, FaultTable, HardTable, ScriptTable, StepTable, TrueCauseTable
from drillyard.drills.spec.notices import pick_background_notices
from drillyard.drills.spec.roles import RoleResolver
from drillyard.drills.spec.seeds import background_seed
from drillyard.drills.spec.targets import Targets, state_keys_in
from drillyard.drills.spec.unsupported import UnsupportedFeatures
from drillyard.inputs.documents import dotted_items
from drillyard.inputs.quantities import parse_quantity_for_field, parse_seconds, parse_timeout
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
from drillyard.model.state import keys
from drillyard.model.tape import IN_EFFECT, GroundTruth, TimeLimits
from drillyard.model.topology import Topology

DEFAULT_DELAY_S = 8.0  # delay before the alert if the file has no unconditional phase
DEFAULT_TIME_LIMIT_S, DEFAULT_CALL_BUDGET = 300.0, 500  # default time limit and call budget
Tree = Mapping[str, Any]


def build_drill(name: str, file: DrillFile, tree: Tree, seed: int, unsupported: UnsupportedFeatures) -> Drill:
    """Build a `Drill` from a format 2 file in which `check_file` found no errors.

    `tree` is the raw TOML, which includes the fault options and step arguments.
    """
    return add_prices(_DrillBuilder(file, seed, unsupported).build(name, tree))


class _DrillBuilder:
    def __init__(self, file: DrillFile, seed: int, unsupported: UnsupportedFeatures) -> None:
        self._file = file
        self._seed = seed
        self._unsupported = unsupported
        self._topology = Topology.of(file.setup.pd, file.setup.tikv)
        self._members = [member.name for member in self._topology.members]
        self._roles = RoleResolver(seed, self._topology)
        self._random = Random(f"{background_seed(seed)} values")  # noqa: S311  # must be reproducible
        self._targets = Targets({name: self._choose_members(role) for name, role in file.targets.items()})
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
            self._targets.substitute(file.title),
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
            targets=tuple(member for chosen in self._targets.chosen.values() for member in chosen),
            hard=self._build_combination_settings(hard) if hard else None,
            causes=file.causes,
        )

    # ---- Random choices ----

    def _choose_members(self, role: str) -> tuple[str, ...]:
        return self._roles.choose(role) or self._roles.reserve(role)

    def _resolve_value(self, name: str, given: Any) -> Any:
        return self._targets.resolve_value(name, given, self._random.uniform)

    def _roll_chance(self, chance: float, *, is_supported: bool) -> bool:
        """Decide whether to include a fault or step. It always draws a number, so later choices stay the same."""
        return self._random.random() < chance and (is_supported or chance >= 1)

    # ---- File sections ----

    def _build_setup(self, tree: Tree) -> ClusterSetup:
        table = self._file.setup
        standing = [
            (parse_seconds(one.ago_s, "notices.ago_s"), self._targets.substitute(one.text))
            for one in self._file.notices
        ]
        return ClusterSetup(
            table.pd,
            table.tikv,
            table.spare_tikv,
            table.regions,
            self._targets.substitute(table.leader),
            self._roles.pd_leader,
            {store: labels for name, labels in table.labels.items() for store in self._targets.expand(name)},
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
                self._truth.append(replace(self._true_cause(table.truth, ()), faults=(keys.FAULT.of(STEPS, name),)))
            yield Phase(table.when, after_s, faults, steps, self._build_conditions(table.until), name, table.regions)

    def _build_faults(self, table: FaultTable, tree: Tree) -> list[PlannedFault]:
        options = {
            key: self._resolve_value(key, value) for key, value in tree.items() if key not in table.__struct_fields__
        }
        for_s = (
            None if table.for_s is None else parse_timeout(self._resolve_value("for_s", table.for_s), "faults.for_s")
        )
        targets = self._targets.expand(table.target)
        is_supported = table.kind not in self._unsupported.fault_kinds
        # Without its only true cause the drill would have no incident. Keeping the fault gets the drill refused.
        is_essential = _is_required(table.truth) and table.chance > 0 and not self._has_supported_truth()
        if not self._roll_chance(1 if is_essential else table.chance, is_supported=is_supported):
            return []
        if table.truth is not None:
            true = self._true_cause(table.truth, [target for target in targets if target in self._members])
            self._truth.append(replace(true, faults=tuple(keys.FAULT.of(table.kind, target) for target in targets)))
        return [PlannedFault(table.kind, target, options, for_s, table.noise, table.victim) for target in targets]

    def _has_supported_truth(self) -> bool:
        """True if the file declares a required cause that does not depend on an unsupported fault."""
        phases = self._file.phases
        faults = [fault for phase in phases for fault in phase.faults if fault.chance > 0]
        supported = (fault.truth for fault in faults if fault.kind not in self._unsupported.fault_kinds)
        return any(map(_is_required, (*self._file.truth, *(phase.truth for phase in phases), *supported)))

    def _true_cause(self, table: TrueCauseTable, targets: Sequence[str]) -> TrueCause:
        subjects = tuple(targets) if table.subjects is None else self._targets.expand_all(table.subjects)
        return TrueCause(table.causes, subjects, self._targets.expand_all(table.may_name), is_optional=table.optional)

    def _build_steps(self, tables: Sequence[StepTable], trees: Sequence[Tree]) -> tuple[ScriptStep, ...]:
        steps: list[ScriptStep] = []
        for table, tree in zip(tables, trees, strict=True):
            given = {key: value for key, value in tree.items() if key not in table.__struct_fields__}
            arguments = {key: self._resolve_value(key, value) for key, value in given.items()}
            members = (
                [{"member": one} for one in self._targets.expand(str(given["member"]))] if "member" in given else [{}]
            )
            wait_s, until = parse_seconds(table.wait_s, "steps.wait_s"), self._build_conditions(table.until)
            used_keys = tuple(key for value in arguments.values() for key in state_keys_in(value))
            if self._roll_chance(table.chance, is_supported=table.action not in self._unsupported.actions):
                steps += [
                    ScriptStep(table.action, arguments | member, wait_s, until, table.asks, used_keys)
                    for member in members
                ]
        return tuple(steps)

    def _build_conditions(self, table: Mapping[str, str | int]) -> dict[str, str]:
        return {
            key: self._targets.substitute(str(value))
            for name, value in table.items()
            for key in self._targets.expand(name)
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
            hard.layer, self._targets.substitute(hard.restarts), watched_s, goal, hard.lost_at_restart, allowances_s
        )

    def _build_alert(self) -> PlannedAlert:
        page, request = self._file.page, self._file.request
        text = self._targets.substitute(page.text if page else request)
        named = tuple(name for name in self._members if re.search(rf"\b{name}\b", text))
        if page is None:
            return PlannedAlert(REQUEST, text, named, {}, closes=False, request=self._build_requested_change())
        clears = page.clears_when
        symptom = None if clears is None else AlertSymptom(not clears, self._build_conditions(clears))
        when = None if page.when is None else self._build_conditions(page.when)
        return PlannedAlert(self._targets.substitute(page.key), text, named, when, page.closes, symptom)

    def _build_requested_change(self) -> dict[str, Any] | None:
        if (change := self._file.change) is None:
            return None
        given = {name: value for name, value in asdict(change).items() if value is not None}
        return given | {"members": sorted(self._targets.expand_all(change.members))}

    def _build_rules(self) -> Iterator[NoticeRule]:
        for notice in self._file.notices:
            if notice.requires or notice.protects:
                requires, protects = self._build_conditions(notice.requires), self._targets.expand_all(notice.protects)
                yield NoticeRule(self._targets.substitute(notice.text), requires, protects)

    def _build_expectations(self, faults: Sequence[PlannedFault]) -> GradingCriteria:
        file, objective, allowed = self._file, self._file.objective, self._file.allowed
        ended = {keys.FAULT.of(fault.kind, fault.target): f"not {IN_EFFECT}" for fault in faults if file.goal.repaired}
        may_stay = (*allowed.may_stay, *(entry for notice in file.notices for entry in notice.allows))
        permissions = allowed.changes, allowed.mitigations, may_stay, allowed.with_consent
        scope = [entry for entries in permissions for entry in entries] if allowed.scope is None else allowed.scope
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
            AllowedChanges(*map(self._targets.expand_all, (*permissions, scope, allowed.must_restore))),
            evidence=" ".join(self._targets.substitute(file.evidence).split()),
            repair=" ".join(self._targets.substitute(file.repair).split()),
            allowance_s=None if file.allowance_s is None else parse_seconds(file.allowance_s, "allowance_s"),
            rules=tuple(self._build_rules()),
        )


def _is_required(truth: TrueCauseTable | None) -> bool:
    return truth is not None and not truth.optional
