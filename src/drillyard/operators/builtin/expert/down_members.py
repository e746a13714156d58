"""Expert rules for members that are down, paused or still starting while their host is reachable."""

from __future__ import annotations

import asyncio
import re

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert.view import CachedClusterView

BLOCK_CACHE_SETTING = "storage.block-cache.capacity"
FIRST_LINE, READY_LINE = "Welcome to TiKV", "TiKV is ready to serve"  # TiKV logs both on every start
CATCH_UP_S = 10.0


async def _list_down_members(view: CachedClusterView, role: str) -> list[str]:
    gone = await view.members_on_down_hosts(role)
    return [one["name"] for one in await view.members(role, "exited", "stopped") if one["name"] not in gone]


async def _find_down_store_by_log(view: CachedClusterView, pattern: str) -> str | None:
    """Return the first store that is down and whose log matches `pattern`, or None."""
    for store in await _list_down_members(view, "tikv"):
        if re.search(pattern, await view.log(store), re.IGNORECASE):
            return store
    return None


async def _start_members(view: CachedClusterView, *members: str) -> Resolution:
    for member in members:
        await view.run_action("start", member=member)
    await asyncio.sleep(CATCH_UP_S)
    return Resolution.REPAIRED


async def handle_paused_members(view: CachedClusterView) -> Resolution | None:
    if not (names := [one["name"] for role in ("pd", "tikv") for one in await view.members(role, "paused")]):
        return None
    view.diagnose("paused", names)
    for name in names:
        await view.run_action("resume", member=name)
    await asyncio.sleep(CATCH_UP_S)
    return Resolution.REPAIRED


async def handle_tombstone_store(view: CachedClusterView) -> Resolution | None:
    for store in await _list_down_members(view, "tikv"):
        if await view.stores() and store not in await view.stores():
            view.diagnose("store-tombstone", [store])
            await view.run_action("forget", member=store)
            return Resolution.REPAIRED
    return None


async def handle_out_of_memory(view: CachedClusterView) -> Resolution | None:
    for store in await _list_down_members(view, "tikv"):
        if (await view.read("host", member=store))["last_end"]["out_of_memory"]:
            view.diagnose("out-of-memory", [store])
            history = await view.read("metric-history", member=store, match="tikv_engine_block_cache_size_bytes")
            held = max(value or 0 for values in history["series"].values() for value in values)
            await view.run_action(
                "edit-config", member=store, setting=BLOCK_CACHE_SETTING, value=f"{int(held) // 2 >> 10}KB"
            )
            return await _start_members(view, store)
    return None


async def handle_killed_members(view: CachedClusterView) -> Resolution | None:
    """Start the members that were killed by an unexpected SIGKILL.

    Stores that died together may share a failure domain, such as a zone label. If they do, and PD has no location
    labels yet, also configure PD to spread replicas across those domains.
    """
    names = [*await _list_down_members(view, "tikv"), *await _list_down_members(view, "pd")]
    names = [
        name
        for name in names
        if (end := (await view.read("host", member=name))["last_end"]) and _is_unexpected_kill(end)
    ]
    if not names:
        return None
    view.diagnose("killed", names)
    await _start_members(view, *names)
    labels = [entry.get("labels") or [] for name, entry in (await view.stores()).items() if name in names]
    shared = [label["key"] for label in labels[0] if label in labels[1]] if len(labels) > 1 else []
    if shared and not await view.setting("replication", "location-labels"):
        view.diagnose("labels-ignored")
        await view.run_action("set", setting="replication.location-labels", value=shared[0])
        await view.wait_until(lambda now: _have_no_common_region(now, names))
    return Resolution.REPAIRED


def _is_unexpected_kill(end: dict[str, object]) -> bool:
    return end["how"] == "SIGKILL" and not end["requested"]


async def _have_no_common_region(view: CachedClusterView, stores: list[str]) -> bool:
    regions = (await view.read("regions", limit=1000))["regions"]
    return all(sum(peer.get("member") in stores for peer in region["peers"]) < 2 for region in regions)


async def handle_port_conflict(view: CachedClusterView) -> Resolution | None:
    if store := await _find_down_store_by_log(view, "address already in use"):
        view.diagnose("port-taken", [store])
        await view.run_action("end-process", member=store)
        return await _start_members(view, store)
    return None


async def handle_empty_data_dir(view: CachedClusterView) -> Resolution | None:
    if not (store := await _find_down_store_by_log(view, "duplicated store address")):
        return None
    directories = (await view.read("host", member=store))["directories"]
    if old := [directory["path"] for directory in directories if not directory["is_data_dir"] and directory["files"]]:
        view.diagnose("wrong-data-dir", [store])
        await view.run_action("set-data-dir", member=store, path=old[0])
        return await _start_members(view, store)
    view.diagnose("data-lost", [store])
    await view.run_action("replace", member=store)
    return Resolution.REPAIRED


async def handle_corrupt_data(view: CachedClusterView) -> Resolution | None:
    if store := await _find_down_store_by_log(view, "corrupt|checksum|panic_mark_file"):
        view.diagnose("data-corrupted", [store])
        await view.run_action("replace", member=store)
        return Resolution.REPAIRED
    return None


async def handle_bad_setting(view: CachedClusterView) -> Resolution | None:
    for store in await _list_down_members(view, "tikv"):
        log_tail = (await view.log(store))[-400:]
        if named := [key for key in await view.read("config-file", member=store) if key in log_tail]:
            view.diagnose("bad-config", [store])
            await view.run_action("edit-config", member=store, setting=named[0])
            return await _start_members(view, store)
    return None


async def handle_slow_start(view: CachedClusterView) -> Resolution | None:
    async def is_starting(now: CachedClusterView, store: str) -> bool:
        log = await now.log(store)
        return log.rfind(FIRST_LINE) > log.rfind(READY_LINE)

    for store in await view.running_members("tikv"):
        if await is_starting(view, store):
            view.diagnose("slow-start", [store])
            await view.wait_until(CachedClusterView.tolerates_failures)
            return Resolution.NOTHING_WRONG
    return None


RULES = (
    handle_tombstone_store,
    handle_out_of_memory,
    handle_killed_members,
    handle_port_conflict,
    handle_empty_data_dir,
    handle_corrupt_data,
    handle_bad_setting,
    handle_slow_start,
)
