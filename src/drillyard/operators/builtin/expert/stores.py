"""Expert rules for network, disk and load problems on running stores."""

from __future__ import annotations

import asyncio
from functools import partial

from drillyard.model.expected import Closing
from drillyard.operators.builtin.expert import hosts, pd
from drillyard.operators.builtin.expert.view import ClusterReads

SLOW_MS = 100.0
APPEND = "tikv_raftstore_append_log_duration_seconds"
STALL_FILES = 15
FEW_REGIONS = 8


async def _evict(view: ClusterReads, store: str) -> Closing:
    await view.do("evict-leaders", member=store)
    await view.until(partial(ClusterReads.has_no_leaders, store=store))
    return Closing.HANDED_OVER


async def links(view: ClusterReads) -> Closing | None:
    leader, stores = await pd.leader_of(view), await view.running("tikv")
    for store in stores:
        if not (ping := await view.read("ping", member=store)):
            continue
        if not ping["clients"]["reachable"]:
            view.name("link-cut", [store])
            return await _evict(view, store)
        if leader and not ping[leader]["reachable"]:
            view.name("link-cut", [store])
            return await pd.move_leader(view, leader)
        if all(ping[other].get("median_ms", 0) > SLOW_MS for other in stores if other != store):
            view.name("link-slow", [store])
            return await _evict(view, store)
    return None


async def hung_disk(view: ClusterReads) -> Closing | None:
    for store in await view.running("tikv"):
        is_silent = (await view.stores()).get(store, {}).get("state_name") == "Disconnected"
        if is_silent and await view.mean_ms(store, APPEND, 3) is None:
            view.name("slow-disk", [store])
            await view.do("kill", member=store)
            await hosts.remove(view, store)
            return Closing.REPAIRED
    return None


async def slow_disks(view: ClusterReads) -> Closing | None:
    """Diagnose slow disks, and evict leaders if only one store is slow.

    With two slow stores, every quorum includes one of them, so eviction would not help.
    """
    stores = await view.running("tikv")
    means = await asyncio.gather(*(view.mean_ms(store, APPEND, 3) for store in stores))
    if not (slow := [store for store, mean in zip(stores, means, strict=True) if (mean or 0) > SLOW_MS]):
        return None
    view.name("slow-disk", slow)
    is_needed = len(slow) == 1 and not await view.has_no_leaders(slow[0])
    return await _evict(view, slow[0]) if is_needed else Closing.HANDED_OVER


async def write_stall(view: ClusterReads) -> Closing | None:
    stores = await view.running("tikv")
    if all([await view.metric(one, "tikv_engine_num_files_at_level", 'level="0"') < STALL_FILES for one in stores]):
        return None
    view.name("write-stall")
    for store in stores:
        for action in ("set-store-config", "edit-config"):
            await view.do(action, member=store, setting="rocksdb.rate-bytes-per-sec", value="100MB")
    return Closing.REPAIRED


async def overload(view: ClusterReads) -> Closing | None:
    stores = await view.running("tikv")
    throttled = {store: await view.metric(store, "tikv_txn_command_throttle_time_total") for store in stores}
    if not any(throttled.values()):
        return None
    busy = max(stores, key=throttled.__getitem__)
    if (await view.stores())[busy]["leader_weight"] > 1:
        view.name("leader-weight", [busy])
        await view.do("pd-send", method="POST", path=f"/store/<{busy}>/weight", body='{"leader": 1, "region": 1}')
        return Closing.REPAIRED
    view.name("hot-region")
    hot = (await view.read("pd-get", path="/regions/writeflow?limit=1"))["regions"][0]["id"]
    await view.do("split-region", region=hot)
    await asyncio.sleep(5)
    await view.do("move-leader", region=hot, member=min(stores, key=throttled.__getitem__))
    return Closing.REPAIRED


async def merge_off(view: ClusterReads) -> Closing | None:
    async def are_few(now: ClusterReads) -> bool:
        return bool((await now.read("pd-get", path="/regions/count"))["count"] <= FEW_REGIONS)

    if await view.setting("schedule", "max-merge-region-size") != 0:
        return None
    view.name("merge-off")
    await view.do("set", setting="schedule.max-merge-region-size", value=20)
    await view.do("set", setting="schedule.max-merge-region-keys", value=200_000)
    await view.until(are_few)
    return Closing.REPAIRED


RULES = (links, hung_disk, slow_disks, write_stall, overload, merge_off)
