"""Expert rules for members that are down or still starting while their host is reachable."""

from __future__ import annotations

import asyncio
import re

from drillyard.model.expected import Closing
from drillyard.operators.builtin.expert.view import ClusterReads

CACHE = "storage.block-cache.capacity"
FIRST_LINE, READY_LINE = "Welcome to TiKV", "TiKV is ready to serve"  # TiKV logs both on every start
REFILL_S = 10.0


async def _ended(view: ClusterReads, role: str) -> list[str]:
    gone = await view.without_host(role)
    return [one["name"] for one in await view.members(role, "exited", "stopped") if one["name"] not in gone]


async def _saying(view: ClusterReads, pattern: str) -> str | None:
    """Return the first store that is down and whose log matches `pattern`, or None."""
    for store in await _ended(view, "tikv"):
        if re.search(pattern, await view.log(store), re.IGNORECASE):
            return store
    return None


async def _start(view: ClusterReads, *members: str) -> Closing:
    for member in members:
        await view.do("start", member=member)
    await asyncio.sleep(REFILL_S)
    return Closing.REPAIRED


async def retired(view: ClusterReads) -> Closing | None:
    for store in await _ended(view, "tikv"):
        if await view.stores() and store not in await view.stores():
            view.name("store-tombstone", [store])
            await view.do("forget", member=store)
            return Closing.REPAIRED
    return None


async def out_of_memory(view: ClusterReads) -> Closing | None:
    for store in await _ended(view, "tikv"):
        if (await view.read("host", member=store))["last_end"]["out_of_memory"]:
            view.name("out-of-memory", [store])
            history = await view.read("metric-history", member=store, match="tikv_engine_block_cache_size_bytes")
            held = max(value or 0 for values in history["series"].values() for value in values)
            await view.do("edit-config", member=store, setting=CACHE, value=f"{int(held) // 2 >> 10}KB")
            return await _start(view, store)
    return None


async def killed(view: ClusterReads) -> Closing | None:
    """Start the members that were killed by an unexpected SIGKILL.

    If stores that died together share a label and PD has no location labels, also configure PD to spread replicas
    across that label.
    """
    names = [*await _ended(view, "tikv"), *await _ended(view, "pd")]
    names = [one for one in names if (end := (await view.read("host", member=one))["last_end"]) and _is_kill(end)]
    if not names:
        return None
    view.name("killed", names)
    await _start(view, *names)
    labels = [entry.get("labels") or [] for name, entry in (await view.stores()).items() if name in names]
    shared = [label["key"] for label in labels[0] if label in labels[1]] if len(labels) > 1 else []
    if shared and not await view.setting("replication", "location-labels"):
        view.name("labels-ignored")
        await view.do("set", setting="replication.location-labels", value=shared[0])
        await view.until(lambda now: _are_apart(now, names))
    return Closing.REPAIRED


def _is_kill(end: dict[str, object]) -> bool:
    return end["how"] == "SIGKILL" and not end["requested"]


async def _are_apart(view: ClusterReads, stores: list[str]) -> bool:
    regions = (await view.read("regions", limit=1000))["regions"]
    return all(sum(peer.get("member") in stores for peer in region["peers"]) < 2 for region in regions)


async def port_taken(view: ClusterReads) -> Closing | None:
    if store := await _saying(view, "address already in use"):
        view.name("port-taken", [store])
        await view.do("end-process", member=store)
        return await _start(view, store)
    return None


async def empty_directory(view: ClusterReads) -> Closing | None:
    if not (store := await _saying(view, "duplicated store address")):
        return None
    directories = (await view.read("host", member=store))["directories"]
    if old := [one["path"] for one in directories if not one["is_data_dir"] and one["files"]]:
        view.name("wrong-data-dir", [store])
        await view.do("set-data-dir", member=store, path=old[0])
        return await _start(view, store)
    view.name("data-lost", [store])
    await view.do("replace", member=store)
    return Closing.REPAIRED


async def corrupted(view: ClusterReads) -> Closing | None:
    if store := await _saying(view, "corrupt|checksum|panic_mark_file"):
        view.name("data-corrupted", [store])
        await view.do("replace", member=store)
        return Closing.REPAIRED
    return None


async def bad_setting(view: ClusterReads) -> Closing | None:
    for store in await _ended(view, "tikv"):
        last_words = (await view.log(store))[-400:]
        if named := [key for key in await view.read("config-file", member=store) if key in last_words]:
            view.name("bad-config", [store])
            await view.do("edit-config", member=store, setting=named[0])
            return await _start(view, store)
    return None


async def still_starting(view: ClusterReads) -> Closing | None:
    async def is_starting(now: ClusterReads, store: str) -> bool:
        log = await now.log(store)
        return log.rfind(FIRST_LINE) > log.rfind(READY_LINE)

    for store in await view.running("tikv"):
        if await is_starting(view, store):
            view.name("slow-start", [store])
            await view.until(ClusterReads.tolerates_failures)
            return Closing.NOTHING_WRONG
    return None


RULES = (retired, out_of_memory, killed, port_taken, empty_directory, corrupted, bad_setting, still_starting)
