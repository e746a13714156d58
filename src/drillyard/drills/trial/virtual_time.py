"""Run a trial on virtual time, where the same seed and operator calls always produce the same tape."""

from __future__ import annotations

from dataclasses import replace

from drillyard.access import OperationContext
from drillyard.drills.spec.seeds import background_seed
from drillyard.drills.trial import lifecycle
from drillyard.drills.trial.options import EXTERNAL_TIME_LIMIT_S
from drillyard.drills.trial.stage import TrialPlan
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.drills.trial.turn_taking import TurnScheduler
from drillyard.errors import Misuse
from drillyard.runtimes.contract import VirtualTime
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.registry import entry_named

CLUSTER_NAME = "drill"  # all virtual clusters can share this name, because each has its own home directory


def reject_if_sockets_needed(runtime: str | None, needed_by: str) -> None:
    """Raise Misuse if the runtime is virtual and the feature `needed_by`, unless it is "", needs real sockets."""
    if needed_by and entry_named(runtime).is_virtual:
        raise Misuse(f"{needed_by} needs real sockets, which a virtual cluster does not have", "use --runtime local")


async def run(scope: OperationContext, plan: TrialPlan, tape: LiveTape, seed: int) -> None:
    """Like `trial.lifecycle.run`, but on virtual time. In-process operators also run on the virtual clock."""
    drill, entry = plan.drill, entry_named(plan.request.runtime)
    time: VirtualTime
    with entry.module("world").create(scope.home, background_seed(seed)) as time:
        silence_s = plan.operator.waits_s or max(EXTERNAL_TIME_LIMIT_S, drill.limits.restore_s)
        turns = TurnScheduler(time, plan.operator, silence_s)
        tape.clock = time.monotonic
        tape.recorder.hidden_path = str(time.home)
        operator = replace(plan.operator, operate=turns.operate) if plan.operator.is_client else plan.operator
        plan = replace(plan, operator=operator, request=replace(plan.request, name=CLUSTER_NAME))
        scope = replace(scope, runtime=RuntimeDispatcher(time.home, **{entry.name: time.runtime}))
        has_ended = False
        try:
            await time.run(lifecycle.run(scope, plan, tape))
            has_ended = True
        finally:
            await turns.close(is_patient=has_ended)
