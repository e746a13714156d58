"""Operators that respond to a shift's pages without looking at the cluster. They should score close to 0.

In an episode, they leave when they have nothing more to try, which ends it sooner.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import count
from random import Random

from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.rules import CAUSES
from drillyard.model.tape import OPENED

WAIT_S = 60
RANDOM_TRIES, RANDOM_WAIT_S = 4, 10  # in an episode


async def _alerting_members(desk: Desk) -> AsyncIterator[str]:
    """Yield the member of each alert that fires. An alert about the whole cluster is blamed on the first store."""
    while True:
        pages = await desk.read_pages(WAIT_S)
        if not pages and desk.pages and not desk.is_shift:
            return
        for page in pages:
            if page["event"] == OPENED:
                yield next(iter(page["members"]), "tikv0")


async def restart_whatever_alerts(desk: Desk) -> None:
    async for member in _alerting_members(desk):
        await desk.diagnose("killed", member)
        if not await desk.call("service", member=member, command="start"):
            await desk.call("service", member=member, command="restart")


async def try_every_repair(desk: Desk) -> None:
    async for member in _alerting_members(desk):
        await desk.diagnose("killed", member)
        await desk.call("service", member=member, command="start")
        await desk.call("delete_files", member=member, pattern="logs/*")
        await desk.evict(member)
        await desk.call("add_store")
        await desk.end_eviction(member)


async def act_at_random(desk: Desk, seed: int) -> None:
    chance = Random(seed)  # noqa: S311  # seeded for reproducibility
    while not desk.pages:
        await desk.read_pages(WAIT_S)
    for _ in count() if desk.is_shift else range(RANDOM_TRIES):
        store = f"tikv{chance.randrange(6 if desk.is_shift else 4)}"
        await desk.diagnose(chance.choice(sorted(CAUSES)), store)
        if chance.random() < 0.5:
            await desk.call("service", member=store, command=chance.choice(("start", "restart")))
        else:
            await chance.choice((desk.evict, desk.end_eviction))(store)
        await desk.read_pages(WAIT_S if desk.is_shift else RANDOM_WAIT_S)
