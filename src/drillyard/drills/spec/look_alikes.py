"""Adapt a drill's solution to a look-alike drill, which has the same alert but a different cause."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from drillyard.drills.spec.drill import Drill, OperatorScript, ScriptStep

# fixed delay used instead of waiting for a cluster state, because the other drill may never reach that state
WAIT_S = 20.0
_MEMBER = re.compile(r"\b(pd|tikv)\d+\b")


def retarget_script(other: Drill, script: OperatorScript, own: Drill) -> OperatorScript:
    """Adapt a script written for the drill `own`, so that it acts on the target members of the drill `other`.

    The two drills' targets are paired by role and position.
    """
    members: dict[str, str] = {}
    for role in ("pd", "tikv"):
        mine, theirs = ([name for name in drill.targets if name.startswith(role)] for drill in (own, other))
        members |= dict(zip(mine, theirs, strict=False))

    def retarget_value(value: Any) -> Any:
        return _MEMBER.sub(lambda found: members.get(found[0], found[0]), value) if isinstance(value, str) else value

    def retarget_step(step: ScriptStep) -> ScriptStep:
        if step.until:
            return ScriptStep(wait_s=WAIT_S)
        return replace(step, arguments={name: retarget_value(value) for name, value in step.arguments.items()})

    return OperatorScript(f"{own.name}: {script.name}", tuple(map(retarget_step, script.steps)))
