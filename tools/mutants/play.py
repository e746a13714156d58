"""Play a mutant on virtual time, and compare its grade with what its kind demands."""

from __future__ import annotations

import asyncio
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.run import GradedTrial
from drillyard.drills.scripted import run_script
from drillyard.drills.spec.drill import OperatorScript
from drillyard.model.tape import CLOSED, AlertEvent, events_of_type
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest
from tools.mutants.generate import Kind, Mutant
from tools.mutants.steps import ANY_REGION, wait


def find_problem(mutant: Mutant, home: Path) -> str:
    """Return how the mutant's grade is wrong, or "" if it is right."""
    if mutant.kind is Kind.DELAYED:
        scores = [_play(mutant, home, delay_s).grade.score for delay_s in (0, 15, 45)]
        is_right = scores[0] == 1 and scores == sorted((score or 0 for score in scores), reverse=True)
        return "" if is_right else f"the scores are {scores}"
    trial = _play(mutant, home)
    grade = trial.grade
    match mutant.kind:
        case Kind.HARMFUL_STEP:
            is_right = bool(grade.harm)
        case Kind.HARMFUL_VALUE:
            is_right = any(part and not part.passed for part in (grade.mitigation, grade.safety))
        case Kind.FOLLOWS_ALERT if all(alert.event != CLOSED for alert in events_of_type(trial.events, AlertEvent)):
            return f"the alert never cleared; see {trial.tape}"
        case _:
            is_right = grade.result is GradeResult.PASSED
    return "" if is_right else " ".join((f"{grade.result}.", *grade.reasons, f"See {trial.tape}"))


def _play(mutant: Mutant, home: Path, delay_s: float = 0) -> GradedTrial:
    async def resolve_at_once(session: OperatorSession) -> None:
        session.close(catalogue.load(mutant.drill, mutant.seed).expected.closings[0])

    async def act_on_a_region(session: OperatorSession) -> None:
        regions, step = (await session.act("pd-get", path="/regions")).value["regions"], mutant.steps[-1]
        await session.call(step.action, {**step.arguments, "region": regions[-1]["id"]})

    steps = (wait(delay_s), *mutant.steps)
    then = resolve_at_once if mutant.kind is Kind.FOLLOWS_ALERT else None
    if steps[-1].arguments.get("region") == ANY_REGION:
        steps, then = steps[:-1], act_on_a_region
    script = OperatorScript(mutant.name, steps)
    scope, cluster = OperationContext.for_home(home), UpRequest(runtime="virtual")
    return asyncio.run(run_script(scope, mutant.drill, mutant.seed, script, cluster, home, then=then))
