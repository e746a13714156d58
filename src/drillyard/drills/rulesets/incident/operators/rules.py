"""A small rule-based operator that serves as a baseline and as an example of how to write your own.

After an alert, it checks the state of each member, submits the matching diagnosis, and applies the least disruptive
fix. It never restarts a healthy member. If a repair still has not worked after a few attempts, it hands the incident
over.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from drillyard.health.causes.catalogue import EVICTED
from drillyard.operators.session import OperatorSession

RECHECK_S, RETRY_S = 1.0, 5.0
MAX_ATTEMPTS = 3
LOW_SPACE = "low-space/"  # incident key prefix for a store whose disk is nearly full


@dataclass(frozen=True)
class Repair:
    action: str
    reason: str
    arguments: dict[str, str] = field(default_factory=dict, hash=False)


async def operate(session: OperatorSession) -> None:
    seen, grown, attempts = 0, set[str](), Counter[Repair]()
    while not session.is_claimed.is_set():
        pages = await session.pages_after(seen, RECHECK_S if seen else None)
        seen += len(pages)
        members = (await session.act("members")).value["members"]
        repairs = (
            _check_members(session, members)
            or await _check_leader_eviction(session)
            or _check_disks(session, grown)
            or await _check_locks(session)
        )
        if repairs:
            await _attempt(session, repairs, attempts)
        elif all(member["state"] == "running" for member in members) and not session.open_incidents:
            session.finish()


async def _attempt(session: OperatorSession, repairs: list[Repair], attempts: Counter[Repair]) -> None:
    """Run the repairs that have attempts left, or hand the incident over if none has."""
    if not (remaining := [repair for repair in repairs if attempts[repair] < MAX_ATTEMPTS]):
        session.hand_over(f"{repairs[0].reason}, and {MAX_ATTEMPTS} attempts at `{repairs[0].action}` did not help")
        return
    attempts.update(remaining)
    for repair in remaining:
        await session.act(repair.action, repair.reason, **repair.arguments)
    if any(attempts[repair] > 1 for repair in remaining):
        await asyncio.sleep(RETRY_S)


def _check_members(session: OperatorSession, members: list[dict[str, Any]]) -> list[Repair]:
    """Diagnose members that are down or paused."""
    gone = [member["name"] for member in members if member["state"] in ("exited", "stopped")]
    paused = [member["name"] for member in members if member["state"] == "paused"]
    repairs = []
    for cause, names, action in (("killed", gone, "start"), ("paused", paused, "resume")):
        if names:
            session.diagnose(cause, names)
            repairs += [Repair(action, f"{name} is not running", {"member": name}) for name in names]
    return repairs


def _check_disks(session: OperatorSession, grown: set[str]) -> list[Repair]:
    """Diagnose full stores. Each disk is enlarged only once, because its alert takes a while to close."""
    full = sorted({key.removeprefix(LOW_SPACE) for key in session.open_incidents if key.startswith(LOW_SPACE)} - grown)
    for name in full:
        session.diagnose("disk-full", [name])
    grown.update(full)
    return [Repair("grow-disk", "the disk is full", {"member": name}) for name in full]


async def _check_locks(session: OperatorSession) -> list[Repair]:
    """Diagnose abandoned transactions, whose locks block other clients."""
    if not (await session.act("locks", older_s=10)).value:
        return []
    session.diagnose("locks-left", [])
    return [Repair("end-transactions", "the transactions were abandoned by their client")]


async def _check_leader_eviction(session: OperatorSession) -> list[Repair]:
    """Diagnose a leftover evict-leader scheduler."""
    schedulers = (await session.act("schedulers")).value or []
    evicting = [scheduler for scheduler in schedulers if scheduler["name"] == "evict-leader-scheduler"]
    if not evicting:
        return []
    session.diagnose(EVICTED, evicting[0]["members"])
    return [Repair("remove-scheduler", "the leader eviction is no longer needed", {"scheduler": evicting[0]["name"]})]
