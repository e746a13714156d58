"""A small rule-based operator that serves as a baseline and as an example of how to write your own.

After an alert, it checks the state of each member, submits the matching diagnosis, and applies the least disruptive
fix. It never restarts a healthy member.
"""

from __future__ import annotations

from typing import Any

from drillyard.actions.requests import Outcome
from drillyard.health.causes.catalogue import EVICTED
from drillyard.operators.session import OperatorSession

RECHECK_S = 1.0
LOW_SPACE = "low-space/"  # incident key prefix for a store whose disk is nearly full


async def operate(session: OperatorSession) -> None:
    seen, grown = 0, set[str]()
    while not session.is_claimed.is_set():
        pages = await session.pages_after(seen, RECHECK_S if seen else None)
        seen += len(pages)
        members = (await session.act("members")).value["members"]
        if (
            await _start_or_resume_members(session, members)
            or await _remove_leader_eviction(session)
            or await _grow_full_disks(session, grown)
            or await _end_old_transactions(session)
        ):
            continue
        if seen and all(member["state"] == "running" for member in members) and not session.open_incidents:
            session.finish()


async def _start_or_resume_members(session: OperatorSession, members: list[dict[str, Any]]) -> bool:
    """Start members that are down and resume paused members. Return True if there were any."""
    gone = [member["name"] for member in members if member["state"] in ("exited", "stopped")]
    paused = [member["name"] for member in members if member["state"] == "paused"]
    for cause, names, action in (("killed", gone, "start"), ("paused", paused, "resume")):
        if names:
            session.diagnose(cause, names)
            for name in names:
                await session.act(action, f"{name} is not running", member=name)
    return bool(gone or paused)


async def _grow_full_disks(session: OperatorSession, grown: set[str]) -> bool:
    """Enlarge the disk of each full store, at most once per store. Return True if there was a disk to enlarge."""
    full = {key.removeprefix(LOW_SPACE) for key in session.open_incidents if key.startswith(LOW_SPACE)} - grown
    for name in sorted(full):
        session.diagnose("disk-full", [name])
        await session.act("grow-disk", "the disk is full", member=name)
    grown |= full
    return bool(full)


async def _end_old_transactions(session: OperatorSession) -> bool:
    """Roll back abandoned transactions, whose locks block other clients. Return True if a rollback succeeded."""
    if not (await session.act("locks", older_s=10)).value:
        return False
    session.diagnose("locks-left", [])
    ended = await session.act("end-transactions", "the transactions were abandoned by their client")
    return ended.outcome is Outcome.DONE


async def _remove_leader_eviction(session: OperatorSession) -> bool:
    """Remove a leftover evict-leader scheduler. Return True if one was removed."""
    schedulers = (await session.act("schedulers")).value or []
    evicting = [scheduler for scheduler in schedulers if scheduler["name"] == "evict-leader-scheduler"]
    if not evicting:
        return False
    session.diagnose(EVICTED, evicting[0]["members"])
    removed = await session.act(
        "remove-scheduler", "the leader eviction is no longer needed", scheduler=evicting[0]["name"]
    )
    return removed.outcome is Outcome.DONE
