"""Turn a drill's first solution into HTTP session requests, for a client that cannot read the tape."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.rulesets.contract.trials import SessionRequest
from drillyard.drills.spec.drill import Drill, ScriptStep
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL, Resolution
from drillyard.model.tape import AlertEvent
from drillyard.operators.standard_tools import MAX_WAIT_S


def generate_solution_requests(drill: Drill, tape: LiveTape) -> Iterator[SessionRequest]:
    """Yield the solution's requests. The caller must wait for each response before advancing the iterator."""

    def wait_until(is_so: Callable[[TrialHistory], object], within_s: float = math.inf) -> Iterator[SessionRequest]:
        over = tape.now() + within_s
        while not is_so(tape.recorder.history) and tape.now() < over:
            yield "wait", {"seconds": 1}

    def diagnosis_requests() -> Iterator[SessionRequest]:
        for true in tape.recorder.history.true_causes:
            if not true.is_optional:
                yield "diagnose", {"cause": true.causes[0], "members": list(true.subjects)}

    def step_requests(step: ScriptStep) -> Iterator[SessionRequest]:
        arguments = step.resolve_arguments(tape.state)
        if step.asks:
            yield "ask-consent", {"action": step.action, "arguments": arguments}
        if step.action:
            yield f"act/{step.action}", arguments
        over = tape.now() + step.wait_s
        while (left_s := over - tape.now()) > 0:
            yield "wait", {"seconds": min(left_s, MAX_WAIT_S)}
        yield from wait_until(lambda history: not unmet_keys(history.states.last, step.until), drill.limits.restore_s)

    solution = drill.solutions[0]
    yield from wait_until(lambda history: history.first_event(AlertEvent))
    yield from diagnosis_requests()
    for step in solution.steps:
        yield from step_requests(step)
    yield from diagnosis_requests()
    if closing := solution.closing or next(iter(drill.expected.closings), None):
        if closing is Resolution.REPAIRED:
            yield from wait_until(
                lambda history: mitigation.restored_at(history) is not None, drill.expected.objective.settles_s
            )
        yield next(name for name, one in RESOLUTION_BY_TOOL.items() if one is closing), {}
