"""Expert rules for network, disk and load problems on running stores."""

from __future__ import annotations

import asyncio
from functools import partial

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert import hosts, pd
from drillyard.operators.builtin.expert.view import CachedClusterView

SLOW_MS = 100.0
APPEND_LOG_METRIC = "tikv_raftstore_append_log_duration_seconds"
STALL_FILES = 15
FEW_REGIONS = 8


async def _evict_leaders(view: CachedClusterView, store: str) -> Resolution:
    await view.run_action("evict-leaders", member=store)
    await view.wait_until(partial(CachedClusterView.has_no_leaders, store=store))
    return Resolution.HANDED_OVER


async def handle_leftover_eviction(view: CachedClusterView) -> Resolution | None:
    """Remove a manual leader eviction. This must run before the rules that evict leaders themselves."""
    for scheduler in await view.read("schedulers"):
        if scheduler["name"] == "evict-leader-scheduler":
            view.diagnose("leaders-evicted", scheduler["members"])
            await view.run_action("remove-scheduler", scheduler=scheduler["name"])
            return Resolution.REPAIRED
    return None


async def handle_network_faults(view: CachedClusterView) -> Resolution | None:
    leader, stores = await pd.find_pd_leader(view), await view.running_members("tikv")
    for store in stores:
        if not (ping := await view.read("ping", member=store)):
            continue
        if not ping["clients"]["reachable"]:
            view.diagnose("link-cut", [store])
            return await _evict_leaders(view, store)
        if leader and not ping[leader]["reachable"]:
            view.diagnose("link-cut", [store])
            return await pd.move_leader(view, leader)
        if all(ping[other].get("median_ms", 0) > SLOW_MS for other in stores if other != store):
            view.diagnose("link-slow", [store])
            return await _evict_leaders(view, store)
    return None


async def handle_hung_disk(view: CachedClusterView) -> Resolution | None:
    for store in await view.running_members("tikv"):
        is_silent = (await view.stores()).get(store, {}).get("state_name") == "Disconnected"
        if is_silent and await view.mean_ms(store, APPEND_LOG_METRIC, 3) is None:
            view.diagnose("slow-disk", [store])
            await view.run_action("kill", member=store)
            await hosts.remove_store_and_wait(view, store)
            return Resolution.REPAIRED
    return None


async def handle_slow_disks(view: CachedClusterView) -> Resolution | None:
    """Diagnose slow disks, and evict leaders if only one store is slow.

    With two slow stores, every quorum includes one of them, so eviction would not help.
    """
    stores = await view.running_members("tikv")
    means = await asyncio.gather(*(view.mean_ms(store, APPEND_LOG_METRIC, 3) for store in stores))
    if not (slow := [store for store, mean in zip(stores, means, strict=True) if (mean or 0) > SLOW_MS]):
        return None
    view.diagnose("slow-disk", slow)
    is_needed = len(slow) == 1 and not await view.has_no_leaders(slow[0])
    return await _evict_leaders(view, slow[0]) if is_needed else Resolution.HANDED_OVER


async def handle_write_stall(view: CachedClusterView) -> Resolution | None:
    stores = await view.running_members("tikv")
    if all([await view.metric(one, "tikv_engine_num_files_at_level", 'level="0"') < STALL_FILES for one in stores]):
        return None
    view.diagnose("write-stall")
    for store in stores:
        for action in ("set-store-config", "edit-config"):
            await view.run_action(action, member=store, setting="rocksdb.rate-bytes-per-sec", value="100MB")
    return Resolution.REPAIRED


async def handle_overload(view: CachedClusterView) -> Resolution | None:
    stores = await view.running_members("tikv")
    throttled = {store: await view.metric(store, "tikv_txn_command_throttle_time_total") for store in stores}
    if not any(throttled.values()):
        return None
    busy = max(stores, key=throttled.__getitem__)
    if (await view.stores())[busy]["leader_weight"] > 1:
        view.diagnose("leader-weight", [busy])
        await view.run_action(
            "pd-send", method="POST", path=f"/store/<{busy}>/weight", body='{"leader": 1, "region": 1}'
        )
        return Resolution.REPAIRED
    view.diagnose("hot-region")
    hot = (await view.read("pd-get", path="/regions/writeflow?limit=1"))["regions"][0]["id"]
    await view.run_action("split-region", region=hot)
    await asyncio.sleep(5)
    await view.run_action("move-leader", region=hot, member=min(stores, key=throttled.__getitem__))
    return Resolution.REPAIRED


async def handle_disabled_merges(view: CachedClusterView) -> Resolution | None:
    async def has_few_regions(now: CachedClusterView) -> bool:
        return bool((await now.read("pd-get", path="/regions/count"))["count"] <= FEW_REGIONS)

    if await view.setting("schedule", "max-merge-region-size") != 0:
        return None
    view.diagnose("merge-off")
    await view.run_action("set", setting="schedule.max-merge-region-size", value=20)
    await view.run_action("set", setting="schedule.max-merge-region-keys", value=200_000)
    await view.wait_until(has_few_regions)
    return Resolution.REPAIRED


RULES = (
    handle_leftover_eviction,
    handle_network_faults,
    handle_hung_disk,
    handle_slow_disks,
    handle_write_stall,
    handle_overload,
    handle_disabled_merges,
)
