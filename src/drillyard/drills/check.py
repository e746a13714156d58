"""Validate drills (`drill check`) by running correct and incorrect repairs against them.

Every solution must pass. Every trap (a plausible but wrong repair) and every baseline operator must fail. The correct
diagnosis and resolution are submitted in all trials, so only the mitigation and safety scores can fail.

Trials run concurrently, each on its own cluster, and stop at the first safety violation. Virtual-time trials run in
worker processes.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.run import GradedTrial, build_cluster_request, grade_tape
from drillyard.drills.scripted import run_script
from drillyard.drills.spec.drill import OperatorScript
from drillyard.drills.spec.look_alikes import retarget_script
from drillyard.model.tape import LEFT_OUT, FaultEvent
from drillyard.operators.builtin import blind, random_actions
from drillyard.operators.registry import Operate
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.system.workers import worker_pool

LOOK_ALIKE = "look-alike"
MAX_ATTEMPTS = 2  # maximum attempts when a trial is void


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


def build_check_cases(name: str, seed: int) -> list[DrillCheckCase]:
    drill = catalogue.load(name, seed)
    found = [
        DrillCheckCase(name, seed, kind, script)
        for kind, scripts in (("solution", drill.solutions), ("trap", drill.traps))
        for script in scripts
    ]
    baselines: dict[str, Operate | None] = {}
    if all(any(step.action for step in solution.steps) for solution in drill.solutions):
        baselines["none"] = None
    if drill.expected.closings:
        baselines["random"] = partial(random_actions.take_random_actions, seed=seed)
        baselines["blind"] = blind.try_every_repair
        baselines["restart everything"] = blind.restart_everything
    return found + [
        DrillCheckCase(name, seed, "baseline", OperatorScript(who, ()), operate) for who, operate in baselines.items()
    ]


def build_look_alike_cases(name: str, seed: int) -> list[DrillCheckCase]:
    """Return trials that try this drill's solutions on the suite's other drills that have the same alert."""
    suite, own = catalogue.suite_of(name), catalogue.load(name, seed)
    group = next((names for names in catalogue.group_by_alert(suite).values() if name in names), []) if suite else []
    return [
        DrillCheckCase(other.name, seed, LOOK_ALIKE, replace(script, closing=None))
        for other in (catalogue.load(one, seed) for one in group if one != name)
        for script in (retarget_script(other, solution, own) for solution in own.solutions)
    ]


def find_universal_solutions(found: Sequence[DrillCheckResult]) -> list[str]:
    """Return the overly general solutions, which failed on none of the other drills with the same alert."""
    failures: dict[tuple[str, int], int] = {}
    for result in found:
        if result.proof.kind == LOOK_ALIKE:
            key = result.proof.name, result.proof.seed
            failures[key] = failures.get(key, 0) + result.has_failed
    return [f"{name}, seed {seed}" for (name, seed), count in failures.items() if not count]


async def check(
    scope: OperationContext,
    proofs: Sequence[DrillCheckCase],
    cluster: UpRequest,
    tapes: Path,
    jobs: int,
    on_result: Callable[[DrillCheckResult], None],
) -> list[DrillCheckResult]:
    """Run the trials and return their results in the order of `proofs`.

    Raises Misuse before starting any trial if the requested cluster cannot support one of the drills.
    """
    for proof in proofs:
        build_cluster_request(catalogue.load(proof.drill, proof.seed), cluster)
    room, numbers = asyncio.Semaphore(jobs), count(1)

    async def run_in_process(proof: DrillCheckCase) -> GradedTrial:
        async with room:
            for _ in range(MAX_ATTEMPTS):
                trial = await _run_trial(
                    scope, proof, replace(cluster, name=f"check-{os.getpid()}-{next(numbers)}"), tapes
                )
                if trial.grade.result is not GradeResult.VOID:
                    break
        return trial

    async def run_case(proof: DrillCheckCase, pool: Executor | None) -> DrillCheckResult:
        if pool is None:
            trial = await run_in_process(proof)
        else:
            trial = grade_tape(
                await asyncio.wrap_future(pool.submit(_run_in_worker, scope.home, proof, cluster, tapes))
            )
        on_result(checked := DrillCheckResult(proof, trial))
        return checked

    has_workers = entry_named(cluster.runtime).is_virtual and min(jobs, len(proofs)) > 1
    with worker_pool(jobs) if has_workers else nullcontext() as pool:
        tasks = [asyncio.create_task(run_case(proof, pool)) for proof in proofs]
        try:
            return list(await asyncio.gather(*tasks))
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def _run_in_worker(home: Path, proof: DrillCheckCase, cluster: UpRequest, tapes: Path) -> Path:
    """Run a virtual-time trial in a worker process and return the path of the trial's tape.

    A void (invalid) trial is not retried, because virtual time is deterministic.
    """
    return asyncio.run(_run_trial(OperationContext.for_home(home), proof, cluster, tapes)).tape


async def _run_trial(scope: OperationContext, proof: DrillCheckCase, cluster: UpRequest, tapes: Path) -> GradedTrial:
    label = f"{proof.kind}: {proof.name}"
    return await run_script(
        scope, proof.drill, proof.seed, proof.script, cluster, tapes, label=label, then=proof.operate
    )
