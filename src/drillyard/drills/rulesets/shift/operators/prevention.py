"""The expert's regular look at the stores' memory, disks and leaders."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.inputs.quantities import parse_bytes

CACHE = "storage.block-cache.capacity"
MEMORY_EVERY_S, STORES_EVERY_S = 100, 40
EVICTION_TAKES_S = 30
SAFE_CACHE_SHARE = 0.75  # of the memory limit
WORRYING_FREE_SHARE = 0.6


async def watch_memory(desk: Desk) -> Duty:
    checked = set[str]()
    while True:
        yield MEMORY_EVERY_S
        sizes = {name: values[-1] for name, values in (await desk.metric("block_cache_size_bytes", 30)).items()}
        usual = sorted(sizes.values())[len(sizes) // 2] if sizes else 0
        for store in (name for name, size in sizes.items() if size > 1.2 * usual and name not in checked):
            if (capacity := await desk.running_setting(store, CACHE)) and (limit := await memory_limit(desk, store)):
                checked.add(store)
                if parse_bytes(capacity) > SAFE_CACHE_SHARE * limit:
                    await shrink_cache(desk, store, limit)


async def memory_limit(desk: Desk, store: str) -> int | None:
    limit: int | None = (await desk.call("host", member=store) or {}).get("memory_limit_bytes")
    return limit


async def shrink_cache(desk: Desk, store: str, limit_bytes: int) -> None:
    await resize_cache(desk, store, f"{limit_bytes // 2 >> 20}MiB")


async def resize_cache(desk: Desk, store: str, size: str) -> None:
    await desk.set_online(store, CACHE, size)
    await desk.call("edit_config", member=store, setting=CACHE, value=size)


async def watch_stores(desk: Desk) -> Duty:
    cleaned = set[str]()
    while True:
        for store, status in (await desk.stores()).items():
            if status["state_name"] != "Up" or desk.was_down_recently(store):
                continue
            if not desk.unread:  # the news may be of a failure that explains the counts
                await _check_leaders(desk, store, status.get("leader_count", 0))
            is_filling = parse_bytes(status["available"]) < WORRYING_FREE_SHARE * parse_bytes(status["capacity"])
            if is_filling and store not in cleaned:
                cleaned.add(store)
                await desk.call("delete_files", member=store, pattern="logs/*")
                await desk.set_online(store, "log.level", "info")
        yield STORES_EVERY_S


async def _check_leaders(desk: Desk, store: str, leaders: int) -> None:
    """Make sure that exactly the stores that we evicted have no leaders."""
    if leaders and desk.now - desk.evicted.get(store, desk.now) >= EVICTION_TAKES_S:
        await desk.unblock_scheduling()
        await desk.evict(store)
    elif not leaders and store not in desk.evicted:
        await desk.end_eviction(store)
        await desk.unblock_scheduling()
