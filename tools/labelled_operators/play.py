"""Play one variant of a labelled operator on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from drillyard.access import OperationContext
from drillyard.drills.scripted import run_script
from drillyard.drills.spec.drill import OperatorScript, ScriptStep
from drillyard.drills.spec.targets import state_keys_in
from drillyard.runtimes.contract import UpRequest
from tools.labelled_operators.scripts import LabelledOperator

_STEP_FIELDS = ("action", "wait_s", "until", "asks")


def play(operator: LabelledOperator, variant: str, home: Path) -> Path:
    """Return the trial's tape."""
    steps = operator.steps_of(variant)
    script = OperatorScript(f"{operator.name} ({variant})", tuple(map(_build_step, steps)))
    scope, cluster = OperationContext.for_home(home), UpRequest(runtime="virtual")
    return asyncio.run(run_script(scope, operator.drill, operator.seed, script, cluster, home)).tape


def _build_step(table: Mapping[str, Any]) -> ScriptStep:
    arguments = {name: value for name, value in table.items() if name not in _STEP_FIELDS}
    until = {key: str(value) for key, value in table.get("until", {}).items()}
    used_keys = tuple(key for value in arguments.values() for key in state_keys_in(value))
    action, wait_s, asks = table.get("action", ""), table.get("wait_s", 0.0), table.get("asks", False)
    return ScriptStep(action, arguments, wait_s, until, asks, used_keys)
