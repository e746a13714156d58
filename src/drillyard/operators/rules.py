"""An operator of a few readable rules: a reference for others, and an example of how to write one.

For each message of the pager it checks the members, names the cause that their states show, and takes the smallest
step that brings them back. It never restarts what works.
"""

from __future__ import annotations

from typing import Any

from drillyard.actions.requests import Outcome
from drillyard.judge.causes.catalogue import EVICTED
from drillyard.operators.session import OperatorSession

RECHECK_S = 1.0
LOW_SPACE = "low-space/"  # the keys of incidents of stores that are nearly full


async def operate(session: OperatorSession) -> None:
    seen = 0
    while not session.is_claimed.is_set():
        pages = await session.pages_after(seen, RECHECK_S if seen else None)
        seen += len(pages)
        members = (await session.act("members")).value["members"]
        if (
            await _bring_back(session, members)
            or await _let_leaders_return(session)
            or await _leave_full_stores(session, members)
            or await _end_old_transactions(session)
        ):
            continue
        if seen and all(member["state"] == "running" for member in members):
            if not session.open_incidents:
                session.finish()
            elif all(key.startswith(LOW_SPACE) for key in session.open_incidents):
                return  # clients are served; whoever owns the machine has to make room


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


async def _leave_full_stores(session: OperatorSession, members: list[dict[str, Any]]) -> bool:
    """A store without space takes no writes for the regions that it leads. Another one can lead them."""
    full = [key.removeprefix(LOW_SPACE) for key in session.open_incidents if key.startswith(LOW_SPACE)]
    if not full or "writes-fail" not in session.open_incidents:
        return False
    session.diagnose("disk-full", full)
    ids = {member["store_id"] for member in members if member["name"] in full}
    others = [member["name"] for member in members if member["role"] == "tikv" and member["name"] not in full]
    regions = ((await session.act("regions")).value or {}).get("regions", [])
    led = [region["id"] for region in regions if region["leader"].get("store_id") in ids]
    for region in led if others else ():
        await session.act("move-leader", f"{full[0]} is full", region=region, member=others[0])
    return bool(led)


async def _end_old_transactions(session: OperatorSession) -> bool:
    """Transactions of clients that are gone keep others from their keys."""
    if not (await session.act("locks")).value:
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
