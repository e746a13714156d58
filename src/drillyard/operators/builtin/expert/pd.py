"""Expert rules for network and disk problems on PD members."""

from __future__ import annotations

from collections import Counter

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert.view import CachedClusterView

SLOW_MS = 100.0
# the PD leader persists its timestamp limit every 3 s
FSYNC, FSYNC_WINDOW_S = "etcd_disk_wal_fsync_duration_seconds", 9.0
RECENT_ELECTION_S = 60


async def find_pd_leader(view: CachedClusterView) -> str:
    """Return the PD leader according to most PD members, or "" if they report none. The leader may be unhealthy."""
    named = Counter(one.get("names_leader") for one in (await view.read("pd-members")).get("members", ()))
    return next((name for name, _ in named.most_common() if name), "")


async def move_leader(view: CachedClusterView, leader: str) -> Resolution:
    async def has_moved(now: CachedClusterView) -> bool:
        return (await now.read("pd-members")).get("leader") not in (None, leader)

    await view.run_action(
        "transfer-pd-leader", member=next(one for one in await view.running_members("pd") if one != leader)
    )
    await view.wait_until(has_moved)
    return Resolution.HANDED_OVER


async def _timestamps_failed(view: CachedClusterView) -> bool:
    calls = [one for job in await view.jobs() for one in job["last_30_s"].get("timestamp_calls", {}).values()]
    return any(call["failed"] or (call["max_ms"] or 0) > SLOW_MS for call in calls)


async def handle_unhealthy_leader(view: CachedClusterView) -> Resolution | None:
    if not await _timestamps_failed(view):
        return None
    group, leader = await view.read("pd-members"), await find_pd_leader(view)
    if silent := [one["name"] for one in group["members"] if one["state"] == "running" and "names_leader" not in one]:
        view.diagnose("not-serving", silent[:1])
        await view.run_action("stop", member=silent[0])
        return Resolution.HANDED_OVER
    if not leader:
        return None
    if all(
        one.get("median_ms", 0) > SLOW_MS
        for one in (await view.read("ping", member=leader)).values()
        if one["reachable"]
    ):
        view.diagnose("link-slow", [leader])
        return await move_leader(view, leader)
    if (took_ms := await view.mean_ms(leader, FSYNC, FSYNC_WINDOW_S)) is None:
        view.diagnose("slow-disk", [leader])
        await view.run_action("kill", member=leader)
        return Resolution.HANDED_OVER
    if took_ms > SLOW_MS:
        view.diagnose("slow-disk", [leader])
        return await move_leader(view, leader)
    return None


async def had_election(view: CachedClusterView) -> bool:
    """True if PD elected a leader recently and clients saw slow or failed timestamp requests."""
    return await _timestamps_failed(view) and ((await view.read("pd-members"))["leads_for_s"] or 0) < RECENT_ELECTION_S


RULES = (handle_unhealthy_leader,)
