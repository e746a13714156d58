"""The operations on one member that its runtime carries out."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from drillyard.flows.actions import MemberAction

if TYPE_CHECKING:
    from drillyard.access import Scope
    from drillyard.judge.report import MemberRow


async def _operate(operation: str, scope: Scope, deployment: str, member: str) -> MemberRow:
    from drillyard.flows.operate import operate
    from drillyard.model.deployment import Operation

    return await operate(scope, deployment, Operation(operation), member)


def _action(operation: str, about: str, *, is_measurable: bool = True) -> MemberAction:
    run = partial(_operate, operation)
    return MemberAction(operation, about, run, takes_several=True, is_measurable=is_measurable)


ACTIONS = (
    _action("start", "Start members that are not running.", is_measurable=False),
    _action("stop", "Stop members (SIGTERM) and wait until they have ended."),
    _action("restart", "Stop members and start them again."),
    _action("kill", "Kill members (SIGKILL)."),
    _action("pause", "Freeze members (SIGSTOP). They keep their connections and answer nothing."),
    _action("resume", "Let paused members continue (SIGCONT).", is_measurable=False),
)
