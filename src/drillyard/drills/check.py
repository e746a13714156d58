"""Validate drills (`drill check`) by running correct and incorrect repairs against them.

Every solution must pass. Every trap (a plausible but wrong repair) and every baseline operator must fail. The correct
diagnosis and resolution are submitted in all trials, so only the mitigation and safety scores can fail.

This module lists the trials and judges their results, and `campaigns.drill_check` runs them.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.run import GradedTrial, can_run_on, load_for_cluster
from drillyard.drills.spec.drill import OperatorScript
from drillyard.drills.spec.look_alikes import retarget_script
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.model.tape import LEFT_OUT, FaultEvent
from drillyard.operators.registry import Operate
from drillyard.runtimes.contract import UpRequest

LOOK_ALIKE = "look-alike"
ALLOWANCE_MARGIN_S = 2.0  # an allowance may be at most twice the first solution's cost, plus this margin


@dataclass(frozen=True, slots=True)
class DrillCheckCase:
    """A trial that `drill check` runs. `kind` is "solution", "trap", "baseline" or "look-alike"."""

    drill: str  # drill name or file path
    seed: int
    kind: str
    script: OperatorScript
    operate: Operate | None = None  # a baseline operator, whose script has no steps

    @property
    def name(self) -> str:
        return self.script.name

    @property
    def must_pass(self) -> bool:
        return self.kind == "solution"


@dataclass(frozen=True, slots=True)
class DrillCheckResult:
    proof: DrillCheckCase
    trial: GradedTrial

    @property
    def is_as_expected(self) -> bool:
        """True if the trial passed or failed as `drill check` expects.

        When a solution is tried on a look-alike (another drill with the same alert), both results are accepted.
        `find_universal_solutions` checks separately that the solution fails on at least one look-alike.
        """
        if self.proof.must_pass:
            return self.trial.grade.result is GradeResult.PASSED and not self.coverage_gaps
        return self.has_failed or (self.proof.kind == LOOK_ALIKE and self.trial.grade.result is not GradeResult.VOID)

    @property
    def coverage_gaps(self) -> list[str]:
        """Reasons to distrust a passing trial: a drill phase was skipped, or a key in the goal looks misspelt."""
        if not self.proof.must_pass or self.trial.grade.result is not GradeResult.PASSED:
            return []
        history = TrialHistory(self.trial.events)
        refused = [event.effect for event in history.events(FaultEvent) if event.state == LEFT_OUT]
        conditions = {**history.criteria.goal.state, **history.criteria.goal.always}.items()
        unseen = [key for key, wanted in conditions if wanted.startswith("not ") and key not in history.states.first]
        return [
            *(f"a later phase was skipped: {why}" for why in refused),
            *(f'the cluster state never had {key}; check its spelling, or require "{ABSENT}"' for key in unseen),
        ]

    @property
    def has_failed(self) -> bool:
        """True if the trial failed on mitigation or safety."""
        grade = self.trial.grade
        return any(score is not None and not score.passed for score in (grade.mitigation, grade.safety))


@dataclass(frozen=True, slots=True)
class AllowanceCheck:
    """A drill's allowance (None if its file has none), and the range in which it must lie."""

    drill: str
    seed: int | None  # set for a combined drill, whose allowance depends on the seed
    allowance_s: float | None
    min_s: float = 0.0  # the cost of the most expensive solution
    max_s: float = math.inf  # infinite if the first solution did not run or did not pass
    source: str = ""  # drill name or file path

    @property
    def holds(self) -> bool:
        return self.allowance_s is None or self.min_s <= self.allowance_s <= self.max_s

    @property
    def suggested_s(self) -> float | None:
        """A round value in the middle of the range, which leaves room for other seeds. None if no value fits."""
        middle = (self.min_s + self.max_s) / 2 if math.isfinite(self.max_s) else self.min_s
        return next(
            (value for digits in range(1, 7) if self.min_s <= (value := round(middle, digits)) <= self.max_s), None
        )


def build_check_cases(name: str, seed: int, cluster: UpRequest | None = None) -> list[DrillCheckCase]:
    drill = load_for_cluster(name, seed, cluster)
    if not drill.solutions:
        raise Misuse(
            f"{name} has no scripted solutions to check", f"use `drillyard drill run {name} --operator expert`"
        )
    found = [
        DrillCheckCase(name, seed, kind, script)
        for kind, scripts in (("solution", drill.solutions), ("trap", drill.traps))
        for script in scripts
    ]
    baselines: dict[str, Operate | None] = {}
    if all(any(step.action for step in solution.steps) for solution in drill.solutions):
        baselines["none"] = None
    baselines |= trial_rules_for(drill.expected).baselines(seed)
    return found + [
        DrillCheckCase(name, seed, "baseline", OperatorScript(who, ()), operate) for who, operate in baselines.items()
    ]


def build_look_alike_cases(
    name: str, seed: int, cluster: UpRequest | None = None, groups: Mapping[str, Sequence[str]] | None = None
) -> list[DrillCheckCase]:
    """Return trials that try this drill's solutions on the suite's other drills that have the same alert.

    `groups` comes from `catalogue.group_by_alert`, and defaults to that of the drill's built-in suite. Drills that
    cannot run on the cluster are left out.
    """
    if groups is None:
        groups = catalogue.group_by_alert(suite) if (suite := catalogue.suite_of(name)) else {}
    own = load_for_cluster(name, seed, cluster)
    group = next((names for names in groups.values() if name in names), ())
    others = {one: load_for_cluster(one, seed, cluster) for one in group if one != name}
    return [
        DrillCheckCase(source, seed, LOOK_ALIKE, replace(script, closing=None))
        for source, other in others.items()
        if cluster is None or can_run_on(other, cluster)
        for script in (retarget_script(other, solution, own) for solution in own.solutions)
    ]


def label_checked_drills(drills: Iterable[str]) -> dict[str, str]:
    """Return what to call each drill in the output: its name or, if another drill has that name too, its path."""
    names = {drill: catalogue.name_of(drill) for drill in drills}
    counts = Counter(names.values())
    return {drill: name if counts[name] == 1 else drill for drill, name in names.items()}


def find_universal_solutions(found: Sequence[DrillCheckResult]) -> list[str]:
    """Return the overly general solutions, which failed on none of the other drills with the same alert."""
    failures: dict[tuple[str, int], int] = {}
    for result in found:
        if result.proof.kind == LOOK_ALIKE:
            key = result.proof.name, result.proof.seed
            failures[key] = failures.get(key, 0) + result.has_failed
    return [f"{name}, seed {seed}" for (name, seed), count in failures.items() if not count]


def select_cases(cases: Sequence[DrillCheckCase], names: Sequence[str]) -> list[DrillCheckCase]:
    """Return the cases with these names, or all if there are no names. Raises Misuse if that selects nothing."""
    if not cases:
        raise Misuse("these drills have no trials of that kind", "choose another --kind")
    known = dict.fromkeys(case.name for case in cases)
    for name in names:
        if name not in known:
            raise Misuse(
                f"none of the selected trials is named {short_repr(name)}", f"use one of: {', '.join(map(repr, known))}"
            )
    return [case for case in cases if not names or case.name in names]


def largest_allowance_s(first_solution_cost_s: float) -> float:
    return round(2 * first_solution_cost_s + ALLOWANCE_MARGIN_S, 6)


def check_allowances(results: Sequence[DrillCheckResult]) -> list[AllowanceCheck]:
    """Compare each drill's allowance with the costs of its passing solutions, on all seeds that ran."""
    found: dict[tuple[str, int | None], AllowanceCheck] = {}
    for result in results:
        case, grade = result.proof, result.trial.grade
        if not case.must_pass or grade.result is not GradeResult.PASSED or grade.charges is None:
            continue
        drill, cost_s = catalogue.load(case.drill, case.seed), grade.charges.cost_s
        seed = case.seed if catalogue.is_combined(case.drill) else None
        unbounded = AllowanceCheck(drill.name, seed, drill.expected.allowance_s, source=case.drill)
        known = found.get((case.drill, seed), unbounded)
        max_s = largest_allowance_s(cost_s) if case.script == drill.solutions[0] else math.inf
        found[case.drill, seed] = replace(
            known, min_s=max(known.min_s, round(cost_s, 6)), max_s=min(known.max_s, max_s)
        )
    return list(found.values())
