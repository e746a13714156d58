"""How the expert finds out what is wrong with the PD leader, and moves the leadership away."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.clusters import PD_MEMBERS
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.operators.desk import Desk

FSYNC_TIME = "etcd_disk_wal_fsync_duration_seconds"
SLOW_LINK_MS, SLOW_FSYNC_S = 100, 1.0
SCRAPE_GAP_S = 10
SETTLES_S = 45  # the clients' statistics show a change of leader for this long


async def handle_bad_timestamps(desk: Desk, leader: str, failures: int) -> bool:
    """Return True if the leader was faulty."""
    links = await desk.call("ping", member=leader) or {}
    if links.get("clients", {}).get("median_ms", 0) > SLOW_LINK_MS:
        cause, is_stuck = "link-slow", False
    elif (fsync_s := await _last_fsync_s(desk, leader)) is None:  # a working leader saves a timestamp every few seconds
        current = await desk.pd("GET", "/leader")
        if current and current.get("name") != leader:  # its metrics also have a gap if it was cut off for a moment
            await desk.wait(SCRAPE_GAP_S)
            if await _last_fsync_s(desk, leader) is not None:
                return await _explain_past_failures(desk, leader, failures)
        cause, is_stuck = "slow-disk" if current else "link-cut", True
    elif fsync_s > SLOW_FSYNC_S:
        cause, is_stuck = "slow-disk", False
    else:
        return await _explain_past_failures(desk, leader, failures)
    if is_stuck:
        await desk.call("service", member=leader, command="restart")
        desk.pd_settles_at = desk.now + SETTLES_S
    else:
        await transfer_away_from(desk, leader)
    await desk.diagnose(cause, leader)
    return True


async def _last_fsync_s(desk: Desk, member: str) -> float | None:
    return next(reversed((await desk.metric_with_gaps(FSYNC_TIME, 30)).get(member, ())), None)


async def _explain_past_failures(desk: Desk, member: str, failures: int) -> bool:
    """The member is healthy now. If it has lost the leadership, and not by a colleague's hand, it was cut off."""
    is_announced = any(wording.is_worded_as(page, wording.PD_LEADER_MOVED) for page in desk.pages)
    if not failures or is_announced or (await desk.pd("GET", "/leader") or {}).get("name") == member:
        return False
    await desk.diagnose("link-cut", member)
    desk.pd_settles_at = desk.now + SETTLES_S
    return True


async def transfer_away_from(desk: Desk, leader: str) -> None:
    members = (await desk.pd("GET", "/members") or {}).get("members", ())
    if any(one["name"] == leader and one.get("leader_priority") for one in members):
        await desk.pd("POST", f"/members/name/{leader}", {"leader-priority": 0})
    successor = min((name for name in PD_MEMBERS if name != leader), key=desk.was_down_recently)
    await desk.pd("POST", f"/leader/transfer/{successor}")
    desk.pd_settles_at = desk.now + SETTLES_S
