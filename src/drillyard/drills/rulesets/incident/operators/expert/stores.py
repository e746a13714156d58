"""Expert repairs for network, disk and load problems on running members."""

from __future__ import annotations

import asyncio
from functools import partial

from drillyard.drills.rulesets.incident.operators.expert import hosts, pd
from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.health.findings import metrics
from drillyard.health.findings.disks import PD_SLOW_S
from drillyard.model.drill_expectations import Resolution

FEW_REGIONS = 8


async def _evict_leaders(view: CachedClusterView, store: str) -> Resolution:
    await view.run_action("evict-leaders", member=store)
    await view.wait_until(partial(CachedClusterView.has_no_leaders, store=store))
    return Resolution.HANDED_OVER


async def end_eviction(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    for store in stores:
        await view.run_action(
            "remove-scheduler", scheduler=f"evict-leader-scheduler-{(await view.stores())[store]['id']}"
        )
    return Resolution.REPAIRED


async def avoid_cut_link(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    if (await view.read("ping", member=stores[0]))["clients"]["reachable"]:
        return await pd.move_leader(view, await pd.find_pd_leader(view))
    return await _evict_leaders(view, stores[0])


async def avoid_slow_members(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    """Move leaders away. With two slow stores, every quorum includes one of them, so eviction would not help."""
    if (leader := await pd.find_pd_leader(view)) in members:
        return await pd.move_leader(view, leader)
    is_needed = len(members) == 1 and not await view.has_no_leaders(members[0])
    return await _evict_leaders(view, members[0]) if is_needed else Resolution.HANDED_OVER


async def avoid_slow_disks(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    """A member with a hung disk cannot hand its leadership over, so it has to be killed."""
    member = members[0]
    if member in await view.running_members("pd"):
        syncs = metrics.parse_metrics("\n".join(await view.read("metrics", member=member, match=metrics.WAL_FSYNC)))
        if not metrics.has_slow_samples(syncs, metrics.WAL_FSYNC, PD_SLOW_S):  # the first slow fsync never returned
            await view.run_action("kill", member=member)
            return Resolution.HANDED_OVER
    elif (await view.stores()).get(member, {}).get("state_name") == "Disconnected":
        await view.run_action("kill", member=member)
        await hosts.remove_store_and_wait(view, member)
        return Resolution.REPAIRED
    return await avoid_slow_members(view, members, problems)


async def speed_up_compaction(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    for store in await view.running_members("tikv"):
        for action in ("set-store-config", "edit-config"):
            await view.run_action(action, member=store, setting="rocksdb.rate-bytes-per-sec", value="100MB")
    return Resolution.REPAIRED


async def reset_weight(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    body = '{"leader": 1, "region": 1}'
    await view.run_action("pd-send", method="POST", path=f"/store/<{stores[0]}>/weight", body=body)
    return Resolution.REPAIRED


async def split_hot_region(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    throttled = {store: await view.metric(store, metrics.QUOTA_DELAY) for store in await view.running_members("tikv")}
    hot = (await view.read("pd-get", path="/regions/writeflow?limit=1"))["regions"][0]["id"]
    await view.run_action("split-region", region=hot)
    await asyncio.sleep(5)
    await view.run_action("move-leader", region=hot, member=min(throttled, key=throttled.__getitem__))
    return Resolution.REPAIRED


async def enable_merges(view: CachedClusterView, subjects: tuple[str, ...], problems: Problems) -> Resolution:
    async def has_few_regions(now: CachedClusterView) -> bool:
        return bool((await now.read("pd-get", path="/regions/count"))["count"] <= FEW_REGIONS)

    await view.run_action("set", setting="schedule.max-merge-region-size", value=54)
    await view.run_action("set", setting="schedule.max-merge-region-keys", value=540_000)
    await view.wait_until(has_few_regions)
    return Resolution.REPAIRED
