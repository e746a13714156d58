"""Run a trial in which a script, such as a drill's solution or trap, takes the operator's place.

The correct diagnosis and the resolution are submitted for the script, so only its actions decide the grade.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.drills.grading import mitigation
from drillyard.drills.run import GradedTrial, TrialRequest, load_for_cluster, run_drill
from drillyard.drills.spec.drill import Drill, OperatorScript
from drillyard.drills.trial.options import TrialOptions
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.drill_expectations import Resolution
from drillyard.model.state import keys
from drillyard.model.tape import IN_EFFECT
from drillyard.operators.registry import Operate, Operator
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest


async def run_script(
    scope: OperationContext,
    drill_name: str,
    seed: int,
    script: OperatorScript,
    cluster: UpRequest,
    tapes: Path,
    *,
    ends_at_harm: bool = True,
    label: str = "",
    then: Operate | None = None,
) -> GradedTrial:
    """Run one trial of the script, write its tape to the folder `tapes`, and grade it.

    With `ends_at_harm`, the trial stops at the first safety violation. `label` is the operator's name on the tape, and
    defaults to the script's name. `then` is an operator function that runs after the script's steps.
    """
    drill, live = load_for_cluster(drill_name, seed, cluster), list[LiveTape]()

    async def operate(session: OperatorSession) -> None:
        await respond_with_script(session, drill, script, live[0], then)

    operator = Operator(label or script.name, operate, is_built_in=True)
    order = TrialRequest(drill_name, operator, seed, cluster, tapes, TrialOptions(ends_at_harm=ends_at_harm))
    return await run_drill(scope, order, on_tape=live.append)


async def respond_with_script(
    session: OperatorSession, drill: Drill, script: OperatorScript, tape: LiveTape, then: Operate | None = None
) -> None:
    """Wait for the alert, submit the true causes, run the script and `then`, and resolve the incident."""
    await session.pages_after(0)
    _submit_true_causes(session, tape)
    await _play_script(script, drill, session, tape)
    if then is not None:
        await then(session)
    _submit_true_causes(session, tape)  # again, to cover faults injected since the first diagnosis
    if closing := script.closing or next(iter(drill.expected.closings), None):
        if closing is Resolution.REPAIRED:
            await _wait_until_restored(drill, tape)
        session.close(closing)


async def _wait_until_restored(drill: Drill, tape: LiveTape) -> None:
    """Wait for all timed faults to expire, and then for the service to recover."""
    timed = [keys.FAULT.of(fault.kind, fault.target) for fault in drill.faults if fault.for_s and not fault.is_noise]
    await tape.wait_for_state(dict.fromkeys(timed, f"not {IN_EFFECT}"), drill.limits.restore_s)
    await tape.wait_until(
        lambda history: mitigation.restored_at(history) is not None, drill.expected.objective.settles_s
    )


def _submit_true_causes(session: OperatorSession, tape: LiveTape) -> None:
    for true in tape.recorder.history.true_causes:
        if not true.is_optional:
            session.diagnose(true.causes[0], true.subjects)


async def _play_script(script: OperatorScript, drill: Drill, session: OperatorSession, tape: LiveTape) -> None:
    """Run the script's steps. Stop early if a step times out while waiting for a cluster state."""
    for step in script.steps:
        arguments = step.resolve_arguments(tape.state)
        if step.asks:
            session.ask_consent(step.action, arguments, script.name)
        if step.action:
            await session.call(step.action, arguments, script.name)
        await asyncio.sleep(step.wait_s)
        if not await tape.wait_for_state(step.until, drill.limits.restore_s):
            return
