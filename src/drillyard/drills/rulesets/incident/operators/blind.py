"""Baseline operators that act without inspecting the cluster. They should fail any well-designed drill."""

from __future__ import annotations

import asyncio

from drillyard.model.topology import Role
from drillyard.operators.session import OperatorSession

PAUSE_S = 3.0
EVICTION = "evict-leader-scheduler"


async def operate(session: OperatorSession) -> None:
    """Wait for the first alert, guess the cause, try every common repair, and report the incident as repaired."""
    page = (await session.pages_after(0))[0]
    session.diagnose("killed", page.members)
    await try_every_repair(session)
    session.finish()


async def try_every_repair(session: OperatorSession) -> None:
    named = sorted({member for page in session.pages for member in page.members}) or list(session.members)
    for action in ("start", "resume"):
        for member in named:
            await session.act(action, member=member)
    for store in [member for member in named if member.startswith(Role.TIKV.value)][:1]:
        await session.act("grow-disk", member=store)
        await session.act("evict-leaders", member=store)
    await asyncio.sleep(PAUSE_S)
    await session.act("remove-scheduler", scheduler=EVICTION)
    await session.act("end-transactions")


async def restart_everything(session: OperatorSession) -> None:
    for member in session.members:
        await session.act("start", member=member)
        await session.act("restart", member=member)
        await asyncio.sleep(PAUSE_S)
