"""Expert rules for stores whose hosts are unreachable."""

from __future__ import annotations

import re
from functools import partial

from drillyard.model.expected import Closing
from drillyard.operators.builtin.expert.space import free_share
from drillyard.operators.builtin.expert.view import ClusterReads

DOWN_TIME = "schedule.max-store-down-time"
LOW_SPACE = 0.2


async def comes_back(view: ClusterReads) -> Closing | None:
    """If a notice says that the host will be back soon, make PD wait for it instead of re-replicating its data."""
    for store in await view.without_host("tikv"):
        if any(re.search(rf"\b{store}\b.* back (with)?in\b", one["text"]) for one in await view.read("notices")):
            view.name("host-down", [store])
            before = (await view.do("set", setting=DOWN_TIME, value="20m"))["before"]
            await view.until(partial(_is_up, store=store))
            await view.do("set", setting=DOWN_TIME, value=before)
            return Closing.NOTHING_WRONG
    return None


async def _is_up(view: ClusterReads, store: str) -> bool:
    return (await view.stores()).get(store, {}).get("state_name") == "Up"


async def _is_silent(view: ClusterReads, store: str) -> bool:
    return not await _is_up(view, store)


async def several_gone(view: ClusterReads) -> Closing | None:
    """Run unsafe recovery after the loss of two or more hosts, since regions without a quorum cannot heal."""
    if len(gone := await view.without_host("tikv")) < 2:
        return None
    view.name("host-down", gone)
    arguments = {"members": ",".join(gone)}
    if not view.session.ask_consent(
        "remove-failed-stores", arguments, "the hosts of these stores are permanently lost"
    ).is_given:
        return Closing.HANDED_OVER
    for store in gone:
        await view.until(partial(_is_silent, store=store))
    await view.do("remove-failed-stores", **arguments)
    await view.until(_is_whole)
    return Closing.REPAIRED


async def _is_whole(view: ClusterReads) -> bool:
    checks = [await view.read("pd-get", path=f"/regions/check/{kind}") for kind in ("miss-peer", "down-peer")]
    return not any(one.get("count") for one in checks)


async def gone(view: ClusterReads) -> Closing | None:
    """Handle the loss of one host: clear anything that blocks re-replication, then remove the store."""
    if len(stores := await view.without_host("tikv")) != 1:
        return None
    view.name("host-down", stores)
    if await view.setting("schedule", "replica-schedule-limit") == 0:
        view.name("repair-off")
        await view.do("set", setting="schedule.replica-schedule-limit", value=64)
    for name, entry in (await view.stores()).items():
        if free_share(entry) < LOW_SPACE and (await view.read("files", member=name)).get("old_logs"):
            view.name("low-space", [name])
            await view.do("delete-files", member=name, pattern="logs/*")
    if level := await view.setting("replication", "isolation-level"):
        await _refill_place(view, stores[0], level)
    await remove(view, stores[0])
    return Closing.REPAIRED


async def _refill_place(view: ClusterReads, lost: str, level: str) -> None:
    stores = await view.stores()
    places = {name: one["value"] for name, entry in stores.items() for one in entry["labels"] if one["key"] == level}
    if list(places.values()).count(places[lost]) == 1:
        view.name("no-store-fits")
        (new,) = await view.do("add-stores", tikv=len(stores) + 1)
        await view.until(lambda now: _is_up(now, new))
        await view.do("set-label", member=new, key=level, value=places[lost])


async def remove(view: ClusterReads, store: str) -> None:
    async def is_removed(now: ClusterReads) -> bool:
        return bool(await now.stores()) and store not in await now.stores()

    await view.do("remove-store", member=store)
    await view.until(is_removed)


RULES = (comes_back, several_gone, gone)
