"""Expert rules for stores whose hosts are unreachable."""

from __future__ import annotations

import re
from functools import partial

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert.space import free_space_fraction
from drillyard.operators.builtin.expert.view import CachedClusterView

DOWN_TIME_SETTING = "schedule.max-store-down-time"
LOW_SPACE = 0.2


async def handle_temporary_host_outage(view: CachedClusterView) -> Resolution | None:
    """If a notice says that an unreachable host will be back soon, make PD postpone re-replicating the host's data."""
    for store in await view.members_on_down_hosts("tikv"):
        if any(re.search(rf"\b{store}\b.* back (with)?in\b", one["text"]) for one in await view.read("notices")):
            view.diagnose("host-down", [store])
            before = (await view.run_action("set", setting=DOWN_TIME_SETTING, value="20m"))["before"]
            await view.wait_until(partial(_is_up, store=store))
            await view.run_action("set", setting=DOWN_TIME_SETTING, value=before)
            return Resolution.NOTHING_WRONG
    return None


async def _is_up(view: CachedClusterView, store: str) -> bool:
    return (await view.stores()).get(store, {}).get("state_name") == "Up"


async def _is_disconnected(view: CachedClusterView, store: str) -> bool:
    return not await _is_up(view, store)


async def handle_multiple_lost_hosts(view: CachedClusterView) -> Resolution | None:
    """Run unsafe recovery after the loss of two or more hosts, since regions without a quorum cannot heal."""
    if len(gone := await view.members_on_down_hosts("tikv")) < 2:
        return None
    view.diagnose("host-down", gone)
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


async def handle_lost_host(view: CachedClusterView) -> Resolution | None:
    """Handle the loss of one host: clear anything that blocks re-replication, then remove the store."""
    if len(stores := await view.members_on_down_hosts("tikv")) != 1:
        return None
    view.diagnose("host-down", stores)
    if await view.setting("schedule", "replica-schedule-limit") == 0:
        view.diagnose("repair-off")
        await view.run_action("set", setting="schedule.replica-schedule-limit", value=64)
    for name, entry in (await view.stores()).items():
        if free_space_fraction(entry) < LOW_SPACE and (await view.read("files", member=name)).get("old_logs"):
            view.diagnose("low-space", [name])
            await view.run_action("delete-files", member=name, pattern="logs/*")
    if level := await view.setting("replication", "isolation-level"):
        await _add_store_to_failure_domain(view, stores[0], level)
    await remove_store_and_wait(view, stores[0])
    return Resolution.REPAIRED


async def _add_store_to_failure_domain(view: CachedClusterView, lost: str, level: str) -> None:
    stores = await view.stores()
    places = {name: one["value"] for name, entry in stores.items() for one in entry["labels"] if one["key"] == level}
    if list(places.values()).count(places[lost]) == 1:
        view.diagnose("no-store-fits")
        (new,) = await view.run_action("add-stores", tikv=len(stores) + 1)
        await view.wait_until(lambda now: _is_up(now, new))
        await view.run_action("set-label", member=new, key=level, value=places[lost])


async def remove_store_and_wait(view: CachedClusterView, store: str) -> None:
    async def is_removed(now: CachedClusterView) -> bool:
        return bool(await now.stores()) and store not in await now.stores()

    await view.run_action("remove-store", member=store)
    await view.wait_until(is_removed)


RULES = (handle_temporary_host_outage, handle_multiple_lost_hosts, handle_lost_host)
