"""Validate drills (`drill check`): every solution must pass, and every trap and baseline operator must fail.

Each operator is given the correct diagnosis and resolution, so it can only fail on mitigation or safety. Trials run
concurrently, each on its own cluster, and stop as soon as they fail on safety. Virtual-time trials run in worker
processes.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path

from drillyard.access import Scope
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult, mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import ABSENT, fault_key
from drillyard.drills.run import GradedTrial, TrialOrder, grade_tape, request_for, run_drill
from drillyard.drills.spec.drill import Drill, Script
from drillyard.drills.spec.look_alikes import aimed_at
from drillyard.drills.trial.options import TrialOptions
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.expected import Closing
from drillyard.model.tape import IN_EFFECT, LEFT_OUT, FaultEvent, all_of
from drillyard.operators.builtin import blind, random_actions
from drillyard.operators.registry import Operate, Operator
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.system.workers import workers

LOOK_ALIKE = "look-alike"
TRIES = 2  # maximum attempts when a trial is void
Play = Callable[[OperatorSession, LiveTape], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Proof:
    """A trial that `drill check` runs. `kind` is "solution", "trap", "baseline" or "look-alike"."""

    drill: str  # drill name or file path
    seed: int
    kind: str
    name: str
    play: Play
    closing: Closing | None = None

    @property
    def must_pass(self) -> bool:
        return self.kind == "solution"


@dataclass(frozen=True, slots=True)
class CheckedProof:
    proof: Proof
    trial: GradedTrial

    @property
    def holds(self) -> bool:
        """True if the trial had the expected result.

        A solution borrowed from a look-alike drill may pass here, provided that it fails on some other drill in the
        group. See `passing_whole_groups`.
        """
        if self.proof.must_pass:
            return self.trial.grade.result is GradeResult.PASSED and not self.gaps
        return self.has_failed or (self.proof.kind == LOOK_ALIKE and self.trial.grade.result is not GradeResult.VOID)

    @property
    def gaps(self) -> list[str]:
        """Reasons to distrust a passing solution: a phase was skipped, or a goal key looks misspelt."""
        if not self.proof.must_pass or self.trial.grade.result is not GradeResult.PASSED:
            return []
        course = TrialHistory(self.trial.events)
        refused = [one.effect for one in all_of(course.tape, FaultEvent) if one.state == LEFT_OUT]
        conditions = {**course.expected.goal.state, **course.expected.goal.always}.items()
        unseen = [key for key, wanted in conditions if wanted.startswith("not ") and key not in course.states.first]
        return [
            *(f"a later phase was skipped: {why}" for why in refused),
            *(f'the cluster state never had {key}; check its spelling, or require "{ABSENT}"' for key in unseen),
        ]

    @property
    def has_failed(self) -> bool:
        """True if the trial failed on mitigation or safety."""
        grade = self.trial.grade
        return any(score is not None and not score.passed for score in (grade.mitigation, grade.safety))


def proofs_of(name: str, seed: int) -> list[Proof]:
    drill = catalogue.load(name, seed)
    found = [
        Proof(name, seed, kind, script.name, partial(_follow, script, drill), script.closing)
        for kind, scripts in (("solution", drill.solutions), ("trap", drill.traps))
        for script in scripts
    ]
    baselines: dict[str, Play] = {}
    if all(any(step.action for step in solution.steps) for solution in drill.solutions):
        baselines["none"] = partial(_follow, Script("none", ()), drill)
    if drill.expected.closings:
        baselines["random"] = partial(_without_tape, partial(random_actions.act_by_chance, seed=seed))
        baselines["blind"] = partial(_without_tape, blind.try_every_repair)
        baselines["restart everything"] = partial(_without_tape, blind.restart_everything)
    return [*found, *(Proof(name, seed, "baseline", who, play) for who, play in baselines.items())]


def look_alikes_of(name: str, seed: int) -> list[Proof]:
    """Return trials that run this drill's solutions on every other drill in its suite with the same alert."""
    suite, own = catalogue.suite_of(name), catalogue.load(name, seed)
    group = next((names for names in catalogue.groups(suite).values() if name in names), []) if suite else []
    return [
        Proof(other.name, seed, LOOK_ALIKE, script.name, partial(_follow, script, other))
        for other in (catalogue.load(one, seed) for one in group if one != name)
        for script in (aimed_at(other, solution, own) for solution in own.solutions)
    ]


def passing_whole_groups(found: Sequence[CheckedProof]) -> list[str]:
    """Return the solutions that did not fail on any of their look-alike drills."""
    failures: dict[tuple[str, int], int] = {}
    for one in found:
        if one.proof.kind == LOOK_ALIKE:
            key = one.proof.name, one.proof.seed
            failures[key] = failures.get(key, 0) + one.has_failed
    return [f"{name}, seed {seed}" for (name, seed), count in failures.items() if not count]


async def check(
    scope: Scope,
    proofs: Sequence[Proof],
    cluster: UpRequest,
    tapes: Path,
    jobs: int,
    on_result: Callable[[CheckedProof], None],
) -> list[CheckedProof]:
    """Run the trials and return their results in the order of `proofs`.

    Raises Misuse before starting any trial if the requested cluster cannot support one of the drills.
    """
    for proof in proofs:
        request_for(catalogue.load(proof.drill, proof.seed), cluster)
    room, numbers = asyncio.Semaphore(jobs), count(1)

    async def in_this_process(proof: Proof) -> GradedTrial:
        async with room:
            for _ in range(TRIES):
                trial = await _try(scope, proof, replace(cluster, name=f"check-{os.getpid()}-{next(numbers)}"), tapes)
                if trial.grade.result is not GradeResult.VOID:
                    break
        return trial

    async def one(proof: Proof, pool: Executor | None) -> CheckedProof:
        if pool is None:
            trial = await in_this_process(proof)
        else:
            trial = grade_tape(await asyncio.wrap_future(pool.submit(_tape_of, scope.home, proof, cluster, tapes)))
        on_result(checked := CheckedProof(proof, trial))
        return checked

    has_workers = entry_named(cluster.runtime).is_virtual and min(jobs, len(proofs)) > 1
    with workers(jobs) if has_workers else nullcontext() as pool:
        tasks = [asyncio.create_task(one(proof, pool)) for proof in proofs]
        try:
            return list(await asyncio.gather(*tasks))
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def _tape_of(home: Path, proof: Proof, cluster: UpRequest, tapes: Path) -> Path:
    """Run a virtual-time trial in a worker process and return the path of its tape.

    A void trial is not retried, because virtual time is deterministic.
    """
    return asyncio.run(_try(Scope.of(home), proof, cluster, tapes)).tape


async def _try(scope: Scope, proof: Proof, cluster: UpRequest, tapes: Path) -> GradedTrial:
    drill, live = catalogue.load(proof.drill, proof.seed), list[LiveTape]()

    async def operate(session: OperatorSession) -> None:
        await session.pages_after(0)
        _diagnose(session, live[0])
        await proof.play(session, live[0])
        _diagnose(session, live[0])  # again, to cover faults injected since the first diagnosis
        if closing := proof.closing or next(iter(drill.expected.closings), None):
            if closing is Closing.REPAIRED:
                await _wait_until_restored(drill, live[0])
            session.close(closing)

    operator = Operator(f"{proof.kind}: {proof.name}", operate, is_built_in=True)
    order = TrialOrder(proof.drill, operator, proof.seed, cluster, tapes, TrialOptions(ends_at_harm=True))
    return await run_drill(scope, order, on_tape=live.append)


async def _wait_until_restored(drill: Drill, tape: LiveTape) -> None:
    """Wait for all timed faults to expire, and then for the service to recover."""
    timed = [fault_key(one.kind, one.target) for one in drill.faults if one.for_s and not one.is_noise]
    await tape.until_state(dict.fromkeys(timed, f"not {IN_EFFECT}"), drill.limits.restore_s)
    await tape.until(lambda course: mitigation.restored(course) is not None, drill.expected.objective.settles_s)


def _diagnose(session: OperatorSession, tape: LiveTape) -> None:
    for true in TrialHistory(tape.recorder.events).truth:
        if not true.is_optional:
            session.diagnose(true.causes[0], true.subjects)


async def _without_tape(operate: Operate, session: OperatorSession, tape: LiveTape) -> None:
    await operate(session)


async def _follow(script: Script, drill: Drill, session: OperatorSession, tape: LiveTape) -> None:
    """Run the script's steps, stopping early if a wait for a cluster state times out."""
    for step in script.steps:
        arguments = step.arguments_in(tape.state)
        if step.asks:
            session.ask_consent(step.action, arguments, script.name)
        if step.action:
            await session.call(step.action, arguments, script.name)
        await asyncio.sleep(step.wait_s)
        if not await tape.until_state(step.until, drill.limits.restore_s):
            return
