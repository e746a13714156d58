"""Play one variant of a labelled operator on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from drillyard import Yard
from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.rules import CALL_S
from drillyard.drills.scripted import run_script
from drillyard.drills.spec.drill import OperatorScript, ScriptStep
from drillyard.drills.spec.targets import state_keys_in
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest
from tools.labelled_operators.scripts import LabelledOperator

_STEP_FIELDS = ("action", "wait_s", "until", "asks")


def play(operator: LabelledOperator, variant: str, home: Path) -> Path:
    """Return the trial's tape."""
    steps = operator.steps_of(variant)
    if operator.drill in catalogue.GENERATED_DRILLS:

        async def operate(session: OperatorSession) -> None:
            await _work_shift(session, steps)

        return asyncio.run(Yard(home).drill(operator.drill, operate, seed=operator.seed, runtime="virtual")).tape
    script = OperatorScript(f"{operator.name} ({variant})", tuple(map(_build_step, steps)))
    scope, cluster = OperationContext.for_home(home), UpRequest(runtime="virtual")
    return asyncio.run(run_script(scope, operator.drill, operator.seed, script, cluster, home)).tape


def _build_step(table: Mapping[str, Any]) -> ScriptStep:
    arguments = {name: value for name, value in table.items() if name not in _STEP_FIELDS}
    until = {key: str(value) for key, value in table.get("until", {}).items()}
    used_keys = tuple(key for value in arguments.values() for key in state_keys_in(value))
    action, wait_s, asks = table.get("action", ""), table.get("wait_s", 0.0), table.get("asks", False)
    return ScriptStep(action, arguments, wait_s, until, asks, used_keys)


async def _work_shift(session: OperatorSession, calls: Sequence[dict[str, Any]]) -> None:
    """A script cannot know a process ID, so 0 stands for the process that listens on the member's port."""
    desk = Desk.in_process(session)
    for call in calls:
        await asyncio.sleep(max(0.0, call.pop("at_s") - CALL_S - session.clock()))
        if call.get("pid") == 0:
            listeners = (await desk.call("host", member=call["member"]) or {}).get("listeners")
            call["pid"] = listeners[0]["pid"] if listeners else 0
        await desk.call(call.pop("tool"), **call)
