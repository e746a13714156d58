"""A trial on virtual time: the same seed and the same calls of the operator give the same tape."""

from __future__ import annotations

from dataclasses import replace

from drillyard.access import Scope
from drillyard.drills.trial import lifecycle
from drillyard.drills.trial.options import OUTSIDE_S
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.drills.trial.turn_taking import Turns
from drillyard.errors import Misuse
from drillyard.runtimes.choice import Runtimes
from drillyard.runtimes.contract import VirtualTime
from drillyard.runtimes.registry import entry_named

NAME = "drill"  # of every cluster: each has a home of its own


def check_sockets(needed_by: str) -> None:
    """Raises Misuse if anything needs them."""
    if needed_by:
        raise Misuse(f"{needed_by} needs real sockets, and a virtual cluster has none", "use --runtime local")


async def run(scope: Scope, plan: lifecycle.TrialPlan, tape: LiveTape, seed: int) -> None:
    """As `trial.lifecycle.run`. An operator that is no client runs on virtual time, too."""
    drill, entry = plan.drill, entry_named(plan.request.runtime)
    time: VirtualTime
    with entry.module("world").create(scope.home, seed) as time:
        turns, tape.clock = Turns(time, plan.operator, max(OUTSIDE_S, drill.limits.restore_s)), time.monotonic
        tape.recorder.hidden_path = str(time.home)
        operator = replace(plan.operator, operate=turns.operate) if plan.operator.is_client else plan.operator
        plan = replace(plan, operator=operator, request=replace(plan.request, name=NAME))
        scope = replace(scope, runtime=Runtimes(time.home, **{entry.name: time.runtime}))
        has_ended = False
        try:
            await time.run(lifecycle.run(scope, plan, tape))
            has_ended = True
        finally:
            await turns.close(is_patient=has_ended)
