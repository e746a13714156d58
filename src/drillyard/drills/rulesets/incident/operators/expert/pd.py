"""Expert repairs for network and disk problems on PD members."""

from __future__ import annotations

from collections import Counter

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.model.drill_expectations import Resolution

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


async def stop_silent_member(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    await view.run_action("stop", member=members[0])
    return Resolution.HANDED_OVER


async def had_election(view: CachedClusterView) -> bool:
    """True if PD elected a leader recently and clients saw slow or failed timestamp requests."""
    return (
        await view.have_timestamps_failed()
        and ((await view.read("pd-members"))["leads_for_s"] or 0) < RECENT_ELECTION_S
    )
