"""Expert repairs for members that are down, paused or still starting while their host is reachable."""

from __future__ import annotations

import asyncio

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.model.drill_expectations import Resolution

BLOCK_CACHE_SETTING = "storage.block-cache.capacity"
CATCH_UP_S = 10.0


async def _start_members(view: CachedClusterView, *members: str) -> Resolution:
    for member in members:
        await view.run_action("start", member=member)
    await asyncio.sleep(CATCH_UP_S)
    return Resolution.REPAIRED


async def resume(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    for member in members:
        await view.run_action("resume", member=member)
    await asyncio.sleep(CATCH_UP_S)
    return Resolution.REPAIRED


async def forget(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    await view.run_action("forget", member=stores[0])
    return Resolution.REPAIRED


async def shrink_block_cache(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    history = await view.read("metric-history", member=stores[0], match="tikv_engine_block_cache_size_bytes")
    held = max(value or 0 for values in history["series"].values() for value in values)
    await view.run_action(
        "edit-config", member=stores[0], setting=BLOCK_CACHE_SETTING, value=f"{int(held) // 2 >> 10}KB"
    )
    return await _start_members(view, stores[0])


async def start_killed(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    """Start the members. If they died together in one failure domain, also make PD spread replicas across domains."""
    await _start_members(view, *members)
    labels = [entry.get("labels") or [] for name, entry in (await view.stores()).items() if name in members]
    shared = [label["key"] for label in labels[0] if label in labels[1]] if len(labels) > 1 else []
    if shared and "labels-ignored" in problems:
        view.diagnose("labels-ignored")
        await view.run_action("set", setting="replication.location-labels", value=shared[0])
        await view.wait_until(lambda now: _have_no_common_region(now, list(members)))
    return Resolution.REPAIRED


async def _have_no_common_region(view: CachedClusterView, stores: list[str]) -> bool:
    regions = (await view.read("regions", limit=1000))["regions"]
    return all(sum(peer.get("member") in stores for peer in region["peers"]) < 2 for region in regions)


async def free_port(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    await view.run_action("end-process", member=members[0])
    return await _start_members(view, members[0])


async def restore_data_dir(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    directories = (await view.read("host", member=stores[0]))["directories"]
    old = next(directory["path"] for directory in directories if not directory["is_data_dir"] and directory["files"])
    await view.run_action("set-data-dir", member=stores[0], path=old)
    return await _start_members(view, stores[0])


async def replace(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    await view.run_action("replace", member=members[0])
    return Resolution.REPAIRED


async def remove_bad_setting(view: CachedClusterView, members: tuple[str, ...], problems: Problems) -> Resolution:
    log_tail = (await view.log(members[0]))[-400:]
    if not (named := [key for key in await view.read("config-file", member=members[0]) if key in log_tail]):
        return Resolution.HANDED_OVER
    await view.run_action("edit-config", member=members[0], setting=named[0])
    return await _start_members(view, members[0])


async def wait_for_start(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    await view.wait_until(CachedClusterView.tolerates_failures)
    return Resolution.NOTHING_WRONG
