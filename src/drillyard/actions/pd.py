"""Actions that change PD: leaders, schedulers, settings, stores."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost, loss_of
from drillyard.actions.parameters import Least, OfRole, PdName, StoreName
from drillyard.actions.table import Call, Undo, action
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.quantities import seconds
from drillyard.model.pd_settings import LONG_DOWN_S, weakened_by

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

SECTIONS = ("schedule", "replication")  # with the settings that an operator on call may need
EVICTION = "evict-leader-scheduler"
_WITH_ARGUMENTS = ("scatter-range", "grant-hot-region")  # schedulers that `add-scheduler` cannot make
_MERGING = "random-merge-scheduler"

SchedulerName = Annotated[str, "name of the scheduler"]
Parts = dict[str, dict[str, Any]]  # of schedulers: the name that removes each, and the arguments that add it


# ---- leaders ----


@action(states=("running",))
async def transfer_pd_leader(cluster: ClusterAccess, member: PdName) -> Any:
    """Make another PD member the leader."""
    return await cluster.pd.transfer_leader(member)


@action()
async def move_leader(
    cluster: ClusterAccess, region: Annotated[int, "id of the region", Least(1)], member: StoreName
) -> Any:
    """Move the leader of a region to a store."""
    store_id = (await cluster.store_of(member)).store_id
    found = await cluster.pd.request("GET", f"/region/id/{region}")
    if isinstance(found, dict) and (found.get("leader") or {}).get("store_id") == store_id:
        return f"{member} leads it already."
    return await cluster.pd.move_leader(region, store_id)


# ---- schedulers ----


async def _parts(cluster: ClusterAccess, scheduler: str, member: str | None = None) -> Parts:
    """What PD has of a scheduler; with `member`, only for that store."""
    listed = await cluster.pd.schedulers_named(scheduler)
    names = await cluster.store_names() if any(one.store_id for one in listed) else {}
    return {
        one.full_name: {"scheduler": one.name} | ({"member": names[one.store_id]} if one.store_id else {})
        for one in listed
        if not one.store_id or (one.store_id in names and member in (None, names[one.store_id]))
    }


async def _eviction(cluster: ClusterAccess, member: str) -> Parts:
    return await _parts(cluster, EVICTION, member)


def _restore(before: Parts, after: Parts, **arguments: Any) -> list[Call]:
    removals = [("remove-scheduler", {"scheduler": name}) for name in after if name not in before]
    return [*removals, *(("add-scheduler", part) for name, part in before.items() if name not in after)]


@action(undo=Undo(_eviction, _restore))
async def evict_leaders(cluster: ClusterAccess, member: StoreName) -> dict[str, str]:
    """Move all region leaders away from a store, and keep them away."""
    store_id = (await cluster.store_of(member)).store_id
    await cluster.pd.evict_leaders(store_id)
    return {"scheduler": f"{EVICTION}-{store_id}"}


async def _cost_of_adding(cluster: ClusterAccess, scheduler: str, member: str | None = None) -> ActionCost:
    return ActionCost(is_final=scheduler == _MERGING)


@action(cost=_cost_of_adding, undo=Undo(_parts, _restore))
async def add_scheduler(
    cluster: ClusterAccess,
    scheduler: SchedulerName,
    member: Annotated[str | None, "the TiKV member, for a scheduler that works on one", OfRole("tikv")] = None,
) -> Any:
    """Add one of PD's schedulers."""
    from drillyard.clients.pd_api import OF_STORES

    store_id = (await cluster.store_of(member)).store_id if member and scheduler in OF_STORES else 0
    return await cluster.pd.add_scheduler(scheduler, store_id)


async def _cost_of_removing(cluster: ClusterAccess, scheduler: str) -> ActionCost:
    listed = await cluster.pd.schedulers_named(scheduler)
    return ActionCost(is_final=any(one.has_ranges or one.name.startswith(_WITH_ARGUMENTS) for one in listed))


@action(cost=_cost_of_removing, undo=Undo(_parts, _restore))
async def remove_scheduler(cluster: ClusterAccess, scheduler: SchedulerName) -> Any:
    """Remove a scheduler of PD, or its part for one store: evict-leader-scheduler-4 for the store with the id 4."""
    return await cluster.pd.remove_scheduler(scheduler)


# ---- settings ----


def _as_pd_takes_it(value: object) -> object:
    """A number is no text to PD. Its switches are."""
    with suppress(ValueError):
        number = parse_json(value, "the value") if isinstance(value, str) else value
        if isinstance(number, int | float) and not isinstance(number, bool):
            json.dumps(number, allow_nan=False)
            return number
    return value


async def _setting(cluster: ClusterAccess, setting: str, value: object) -> Any:
    return await cluster.pd.setting(setting)


def _set_again(before: object, after: object, setting: str, value: object) -> list[Call]:
    return [("set", {"setting": setting, "value": before})]


async def _cost_of_setting(cluster: ClusterAccess, setting: str, value: object) -> ActionCost:
    section, _, key = setting.partition(".")
    if section not in SECTIONS or not isinstance((await cluster.pd.config())[section].get(key), str | int | float):
        sections = " and ".join(SECTIONS)
        raise Misuse(f"{setting} is not a setting for operators", f"write SECTION.KEY; `config` shows {sections}")
    number = _as_pd_takes_it(value)
    if setting == "replication.max-replicas" and isinstance(number, int | float):
        return ActionCost(lowers_redundancy=number < await cluster.pd.max_replicas())
    if setting == "schedule.max-store-down-time":
        return ActionCost(lowers_redundancy=seconds(value, setting) > LONG_DOWN_S)
    return ActionCost(lowers_redundancy=bool(weakened_by(setting, value)))


@action(cost=_cost_of_setting, undo=Undo(_setting, _set_again))
async def set_(
    cluster: ClusterAccess,
    setting: Annotated[str, "such as schedule.leader-schedule-limit"],
    value: Annotated[str | int | float, "the new value"],
) -> dict[str, Any]:
    """Change a setting of PD."""
    before = await cluster.pd.setting(setting)
    await cluster.pd.change_setting(setting, _as_pd_takes_it(value))
    return {"before": before}


# ---- stores ----


async def _cost_of_removal(cluster: ClusterAccess, member: str) -> ActionCost:
    return replace(await loss_of(cluster, member), members=(member,), is_final=True)


@action(cost=_cost_of_removal)
async def remove_store(cluster: ClusterAccess, member: StoreName) -> Any:
    """Move all data off a store and remove it from the cluster for good."""
    return await cluster.pd.remove_store((await cluster.store_of(member)).store_id)
