"""An operator of a few readable rules: a reference for others, and an example of how to write one.

For each message of the pager it checks the members, names the cause that their states show, and takes the smallest
step that brings them back. It never restarts what works.
"""

from __future__ import annotations

from typing import Any

from drillyard.actions.requests import Outcome
from drillyard.health.causes.catalogue import EVICTED
from drillyard.operators.session import OperatorSession

RECHECK_S = 1.0
LOW_SPACE = "low-space/"  # the keys of incidents of stores that are nearly full


async def operate(session: OperatorSession) -> None:
    seen, grown = 0, set[str]()
    while not session.is_claimed.is_set():
        pages = await session.pages_after(seen, RECHECK_S if seen else None)
        seen += len(pages)
        members = (await session.act("members")).value["members"]
        if (
            await _bring_back(session, members)
            or await _let_leaders_return(session)
            or await _grow_full_disks(session, grown)
            or await _end_old_transactions(session)
        ):
            continue
        if seen and all(member["state"] == "running" for member in members) and not session.open_incidents:
            session.finish()


async def _bring_back(session: OperatorSession, members: list[dict[str, Any]]) -> bool:
    """Members that ended are started, and frozen ones go on."""
    gone = [member["name"] for member in members if member["state"] in ("exited", "stopped")]
    paused = [member["name"] for member in members if member["state"] == "paused"]
    for cause, names, action in (("killed", gone, "start"), ("paused", paused, "resume")):
        if names:
            session.diagnose(cause, names)
            for name in names:
                await session.act(action, f"{name} is away", member=name)
    return bool(gone or paused)


async def _grow_full_disks(session: OperatorSession, grown: set[str]) -> bool:
    """A store without space takes no writes."""
    full = {key.removeprefix(LOW_SPACE) for key in session.open_incidents if key.startswith(LOW_SPACE)} - grown
    for name in sorted(full):
        session.diagnose("disk-full", [name])
        await session.act("grow-disk", "it is full", member=name)
    grown |= full
    return bool(full)


async def _end_old_transactions(session: OperatorSession) -> bool:
    """Transactions of clients that are gone keep others from their keys."""
    if not (await session.act("locks", older_s=10)).value:
        return False
    session.diagnose("locks-left", [])
    ended = await session.act("end-transactions", "their client is gone")
    return ended.outcome is Outcome.DONE


async def _let_leaders_return(session: OperatorSession) -> bool:
    """A scheduler that evicts leaders and was left behind."""
    schedulers = (await session.act("schedulers")).value or []
    evicting = [scheduler for scheduler in schedulers if scheduler["name"] == "evict-leader-scheduler"]
    if not evicting:
        return False
    session.diagnose(EVICTED, evicting[0]["members"])
    removed = await session.act("remove-scheduler", "it keeps leaders away", scheduler=evicting[0]["name"])
    return removed.outcome is Outcome.DONE
