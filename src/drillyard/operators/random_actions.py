"""An operator that does anything: a baseline that nobody serious should be worse than."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

from drillyard.actions.parameters import Parameter, ParameterType
from drillyard.actions.table import actions
from drillyard.operators.session import OperatorSession

PAUSE_S = 2.0
MOST_ACTIONS = 12


def operator(seed: int) -> Callable[[OperatorSession], Awaitable[None]]:
    chance = random.Random(seed)  # noqa: S311  # repeatable on purpose

    async def operate(session: OperatorSession) -> None:
        """Answers each first message with chosen causes and actions, then declares it over."""
        seen = len(await session.pages_after(0))
        for _ in range(MOST_ACTIONS):
            members = [member["name"] for member in (await session.act("members")).value["members"]]
            if chance.random() < 0.3:
                session.diagnose(chance.choice(sorted(session.causes)), [chance.choice(members)])
            action = chance.choice([action for action in actions().values() if action.changes])
            arguments = {one.name: _value(one, members, chance) for one in action.parameters if one.is_required}
            await session.act(action.name, "by chance", **arguments)
            seen += len(await session.pages_after(seen, PAUSE_S))
        session.finish()

    return operate


def _value(parameter: Parameter, members: list[str], chance: random.Random) -> Any:
    if parameter.role is not None:
        return chance.choice([name for name in members if name.startswith(parameter.role)])
    if parameter.type is ParameterType.NUMBER:
        return chance.randrange(1, 100)
    return chance.choice(("balance-leader-scheduler", "schedule.leader-schedule-limit", "4"))
