"""Actions that use PD to transfer leaders, manage schedulers, change settings and remove stores."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost, cost_of_losing_member
from drillyard.actions.effects import ActionCall, sets
from drillyard.actions.parameters import MemberWithRole, MinValue, PdName, StoreName
from drillyard.actions.pd_effects import lowers_redundancy
from drillyard.actions.risks import risk_of_missing_labels, risk_of_setting
from drillyard.actions.table import Call, Undo, action
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.quantities import parse_seconds
from drillyard.model.pd_settings import LONG_DOWN_S, find_weakened_setting
from drillyard.model.state import keys

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

SECTIONS = ("schedule", "replication")  # the PD config sections that the `set` action may change
EVICTION = "evict-leader-scheduler"
_SCHEDULERS_WITH_ARGUMENTS = (
    "scatter-range",
    "grant-hot-region",
)  # these need arguments that `add-scheduler` cannot pass
_RANDOM_MERGE_SCHEDULER = "random-merge-scheduler"
_HEAVY_SCHEDULERS = ("grant-", "shuffle-", "random-merge", "scatter-range")
_COPIES_DATA = "PD may copy much of the data between stores, which can slow clients down."

SchedulerName = Annotated[str, "name of the scheduler"]
SchedulerEntries = dict[
    str, dict[str, Any]
]  # maps a scheduler's full name to the `add-scheduler` arguments that recreate it


# ---- Leaders ----


@action(effects=["move-pd-leader"], states=("running",))
async def transfer_pd_leader(cluster: ClusterAccess, member: PdName) -> Any:
    """Transfer PD leadership to the given member."""
    return await cluster.pd.transfer_leader(member)


@action(effects=["move-region {member}"])
async def move_leader(
    cluster: ClusterAccess, region: Annotated[int, "region ID", MinValue(1)], member: StoreName
) -> Any:
    """Transfer a region's leadership to the given store."""
    store_id = (await cluster.store_of(member)).store_id
    found = await cluster.pd.request("GET", f"/region/id/{region}")
    if isinstance(found, dict) and (found.get("leader") or {}).get("store_id") == store_id:
        return f"{member} leads it already."
    return await cluster.pd.move_leader(region, store_id)


# ---- Schedulers ----


async def _read_scheduler_entries(
    cluster: ClusterAccess, scheduler: str, member: str | None = None
) -> SchedulerEntries:
    """Return PD's entries for a scheduler. If `member` is given, skip the entries for other stores."""
    listed = await cluster.pd.schedulers_named(scheduler)
    names = await cluster.store_names() if any(entry.store_id for entry in listed) else {}
    return {
        entry.full_name: {"scheduler": entry.name} | ({"member": names[entry.store_id]} if entry.store_id else {})
        for entry in listed
        if not entry.store_id or (entry.store_id in names and member in (None, names[entry.store_id]))
    }


async def _read_eviction_entries(cluster: ClusterAccess, member: str) -> SchedulerEntries:
    return await _read_scheduler_entries(cluster, EVICTION, member)


def _undo_scheduler_change(before: SchedulerEntries, after: SchedulerEntries, **arguments: Any) -> list[Call]:
    removals = [("remove-scheduler", {"scheduler": name}) for name in after if name not in before]
    return [*removals, *(("add-scheduler", part) for name, part in before.items() if name not in after)]


@action(effects=["evict {member}"], undo=Undo(_read_eviction_entries, _undo_scheduler_change))
async def evict_leaders(cluster: ClusterAccess, member: StoreName) -> dict[str, str]:
    """Move all region leaders off a store, and prevent them from returning."""
    store_id = (await cluster.store_of(member)).store_id
    await cluster.pd.evict_leaders(store_id)
    return {"scheduler": f"{EVICTION}-{store_id}"}


async def _cost_of_adding_scheduler(cluster: ClusterAccess, scheduler: str, member: str | None = None) -> ActionCost:
    warning = "This scheduler keeps moving leaders or regions until it is removed, which can slow clients down."
    return ActionCost(
        is_final=scheduler == _RANDOM_MERGE_SCHEDULER,
        load_warning=warning if scheduler.startswith(_HEAVY_SCHEDULERS) else "",
    )


def _effects_of_adding_scheduler(call: ActionCall) -> Iterator[str]:
    scheduler = call.text("scheduler")
    yield sets(f"{keys.ANY_SCHEDULER_SETTING}.{scheduler}*")
    if member := call.text("member"):
        yield sets(keys.STORE_SCHEDULER.of(scheduler, member))
    if scheduler.startswith("evict-leader"):
        yield f"evict {call.text('member')}"
    elif scheduler.startswith(_HEAVY_SCHEDULERS):
        yield "shuffle"


@action(
    effects=[_effects_of_adding_scheduler],
    cost=_cost_of_adding_scheduler,
    undo=Undo(_read_scheduler_entries, _undo_scheduler_change),
)
async def add_scheduler(
    cluster: ClusterAccess,
    scheduler: SchedulerName,
    member: Annotated[
        str | None, "name of the TiKV member, if the scheduler targets a store", MemberWithRole("tikv")
    ] = None,
) -> Any:
    """Add a PD scheduler."""
    from drillyard.clients.pd_api import PER_STORE_SCHEDULERS

    store_id = (await cluster.store_of(member)).store_id if member and scheduler in PER_STORE_SCHEDULERS else 0
    return await cluster.pd.add_scheduler(scheduler, store_id)


async def _cost_of_removing_scheduler(cluster: ClusterAccess, scheduler: str) -> ActionCost:
    listed = await cluster.pd.schedulers_named(scheduler)
    return ActionCost(
        is_final=any(entry.has_ranges or entry.name.startswith(_SCHEDULERS_WITH_ARGUMENTS) for entry in listed)
    )


@action(
    effects=[sets(keys.ANY_SCHEDULER_SETTING)],
    cost=_cost_of_removing_scheduler,
    undo=Undo(_read_scheduler_entries, _undo_scheduler_change),
)
async def remove_scheduler(cluster: ClusterAccess, scheduler: SchedulerName) -> Any:
    """Remove a PD scheduler. To remove it for one store only, append the store ID: evict-leader-scheduler-4."""
    return await cluster.pd.remove_scheduler(scheduler)


# ---- Settings ----


def _to_pd_value(value: object) -> object:
    """Convert a numeric string to a number. PD expects numbers as JSON numbers, but booleans as strings."""
    with suppress(ValueError):
        number = parse_json(value, "the value") if isinstance(value, str) else value
        if isinstance(number, int | float) and not isinstance(number, bool):
            json.dumps(number, allow_nan=False)
            return number
    return value


async def _read_setting(cluster: ClusterAccess, setting: str, value: object) -> Any:
    return await cluster.pd.setting(setting)


def _undo_set(before: object, after: object, setting: str, value: object) -> list[Call]:
    return [("set", {"setting": setting, "value": before})]


async def _cost_of_setting(cluster: ClusterAccess, setting: str, value: object) -> ActionCost:
    section, _, key = setting.partition(".")
    before = (await cluster.pd.config())[section].get(key) if section in SECTIONS else None
    if not isinstance(before, str | int | float):
        sections = " and ".join(SECTIONS)
        raise Misuse(
            f"{setting} is not a setting that this action can change",
            f"use SECTION.KEY, with a key from the {sections} sections shown by `config`",
        )
    number = _to_pd_value(value)
    if setting == "replication.max-replicas" and isinstance(number, int | float):
        replicas = await cluster.pd.max_replicas()
        return ActionCost(lowers_redundancy=number < replicas, load_warning=_COPIES_DATA if number > replicas else "")
    if setting == "schedule.max-store-down-time":
        return ActionCost(lowers_redundancy=parse_seconds(value, setting) > LONG_DOWN_S)
    if find_weakened_setting(setting, value):
        return ActionCost(lowers_redundancy=True)
    risk = risk_of_setting(setting, value, before)
    if setting == "replication.location-labels" and value != before:
        risk = risk or risk_of_missing_labels(value, await _read_label_keys(cluster))
        return ActionCost(risk=risk, load_warning=_COPIES_DATA)
    return ActionCost(risk=risk)


async def _read_label_keys(cluster: ClusterAccess) -> list[set[str]]:
    """Return the label keys of each TiKV store."""
    from drillyard.clients.response_parsing import parse_store

    return [
        {label["key"].lower() for label in entry["store"].get("labels") or ()}
        for entry in (await cluster.pd.request("GET", "/stores"))["stores"]
        if not parse_store(entry).is_tiflash
    ]


def _effects_of_setting(call: ActionCall) -> Iterator[str]:
    setting = call.text("setting")
    for entry in (keys.PD_CONFIG, keys.TEMPORARY_CONFIG):
        yield sets(f"{entry.prefix}*.{setting}")  # PD accepts a name without its section
    if lowers_redundancy(setting, call.arguments.get("value"), call.initial_state):
        yield "lower-redundancy"


@action(effects=[_effects_of_setting], cost=_cost_of_setting, undo=Undo(_read_setting, _undo_set))
async def set_(
    cluster: ClusterAccess,
    setting: Annotated[str, "setting name, such as schedule.leader-schedule-limit"],
    value: Annotated[str | int | float, "the new value"],
) -> dict[str, Any]:
    """Change a PD setting."""
    before = await cluster.pd.setting(setting)
    await cluster.pd.change_setting(setting, _to_pd_value(value))
    return {"before": before}


# ---- Stores ----


async def _cost_of_removing_store(cluster: ClusterAccess, member: str) -> ActionCost:
    return replace(await cost_of_losing_member(cluster, member), members=(member,), is_final=True)


@action(effects=["remove {member}"], cost=_cost_of_removing_store)
async def remove_store(cluster: ClusterAccess, member: StoreName) -> Any:
    """Move all data off a store and permanently remove it from the cluster."""
    return await cluster.pd.remove_store((await cluster.store_of(member)).store_id)
