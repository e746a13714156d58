"""Expert repairs for stores whose hosts are unreachable."""

from __future__ import annotations

import re
from functools import partial

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.model.drill_expectations import Resolution

DOWN_TIME_SETTING = "schedule.max-store-down-time"


async def handle_down_hosts(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    notices = await view.read("notices")
    for store in stores:
        if any(re.search(rf"\b{store}\b.* back (with)?in\b", notice["text"]) for notice in notices):
            return await _postpone_repair(view, store)
    return await (_recover_unsafely(view, stores) if len(stores) > 1 else _remove_lost_store(view, stores[0], problems))


async def _postpone_repair(view: CachedClusterView, store: str) -> Resolution:
    before = (await view.run_action("set", setting=DOWN_TIME_SETTING, value="20m"))["before"]
    await view.wait_until(partial(_is_up, store=store))
    await view.run_action("set", setting=DOWN_TIME_SETTING, value=before)
    return Resolution.NOTHING_WRONG


async def _is_up(view: CachedClusterView, store: str) -> bool:
    return (await view.stores()).get(store, {}).get("state_name") == "Up"


async def _is_disconnected(view: CachedClusterView, store: str) -> bool:
    return not await _is_up(view, store)


async def _recover_unsafely(view: CachedClusterView, gone: tuple[str, ...]) -> Resolution:
    """Regions without a quorum cannot heal by themselves."""
    arguments = {"members": ",".join(gone)}
    if not view.session.ask_consent(
        "remove-failed-stores", arguments, "the hosts of these stores are permanently lost"
    ).is_given:
        return Resolution.HANDED_OVER
    for store in gone:
        await view.wait_until(partial(_is_disconnected, store=store))
    await view.run_action("remove-failed-stores", **arguments)
    await view.wait_until(_is_fully_replicated)
    return Resolution.REPAIRED


async def _is_fully_replicated(view: CachedClusterView) -> bool:
    checks = [await view.read("pd-get", path=f"/regions/check/{kind}") for kind in ("miss-peer", "down-peer")]
    return not any(check.get("count") for check in checks)


async def _remove_lost_store(view: CachedClusterView, lost: str, problems: Problems) -> Resolution:
    """Clear anything that blocks re-replication, then remove the store."""
    if "repair-off" in problems:
        view.diagnose("repair-off")
        await view.run_action("set", setting="schedule.replica-schedule-limit", value=64)
    for name in problems.get("low-space", ()):
        if (await view.read("files", member=name)).get("old_logs"):
            view.diagnose("low-space", [name])
            await view.run_action("delete-files", member=name, pattern="logs/*")
    if "no-store-fits" in problems:
        view.diagnose("no-store-fits")
        await _add_store_in_place_of(view, lost)
    await remove_store_and_wait(view, lost)
    return Resolution.REPAIRED


async def _add_store_in_place_of(view: CachedClusterView, lost: str) -> None:
    stores, level = await view.stores(), await view.setting("replication", "isolation-level")
    place = next(label["value"] for label in stores[lost]["labels"] if label["key"] == level)
    (new,) = await view.run_action("add-stores", tikv=len(stores) + 1)
    await view.wait_until(lambda now: _is_up(now, new))
    await view.run_action("set-label", member=new, key=level, value=place)


async def remove_store_and_wait(view: CachedClusterView, store: str) -> None:
    async def is_removed(now: CachedClusterView) -> bool:
        return bool(await now.stores()) and store not in await now.stores()

    await view.run_action("remove-store", member=store)
    await view.wait_until(is_removed)
