"""An operator that takes random actions. Any useful operator should beat this baseline."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

from drillyard.actions.parameters import Parameter, ParameterType
from drillyard.actions.table import actions
from drillyard.operators.session import OperatorSession

PAUSE_S = 1.0
ACTION_COUNT = 30


def make_operator(seed: int) -> Callable[[OperatorSession], Awaitable[None]]:
    async def operate(session: OperatorSession) -> None:
        """On the first alert, submit a random diagnosis, take random actions, and report the incident as repaired."""
        chance = random.Random(f"{seed} diagnosis")  # noqa: S311  # seeded for reproducibility
        await session.pages_after(0)
        session.diagnose(chance.choice(sorted(session.causes)), [chance.choice(list(session.members))])
        await take_random_actions(session, seed)
        session.finish()

    return operate


async def take_random_actions(session: OperatorSession, seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311  # seeded for reproducibility
    for _ in range(ACTION_COUNT):
        action = chance.choice([action for action in actions().values() if action.changes])
        members = list(session.members)
        arguments = {
            parameter.name: _random_argument(parameter, members, chance)
            for parameter in action.parameters
            if parameter.is_required
        }
        await session.act(action.name, "chosen at random", **arguments)
        await asyncio.sleep(PAUSE_S)


def _random_argument(parameter: Parameter, members: list[str], chance: random.Random) -> Any:
    if parameter.role is not None:
        return chance.choice([name for name in members if name.startswith(parameter.role)])
    if parameter.type is ParameterType.NUMBER:
        return chance.randrange(1, 100)
    return chance.choice(("balance-leader-scheduler", "schedule.leader-schedule-limit", "4"))
