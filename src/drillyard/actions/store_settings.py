"""Actions on a running store's live settings. The actions on its configuration file are in files.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.effects import ActionCall, sets
from drillyard.actions.files import check_setting
from drillyard.actions.parameters import StoreName
from drillyard.actions.table import Call, Undo, action
from drillyard.actions.truncation import describe_cut, with_note
from drillyard.errors import RuntimeRefusal
from drillyard.model.state import keys

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

MAX_SETTINGS = 200
REQUEST_TIMEOUT_S = 10.0  # generous, because a loaded store responds slowly and these requests are not retried


async def read_store_settings(cluster: ClusterAccess, member: str) -> dict[str, Any]:
    from drillyard.inputs.documents import dotted_items

    return dict(
        dotted_items(
            (await cluster.ask(cluster.member(member), "GET", "/config", timeout_s=REQUEST_TIMEOUT_S)).json_or_raise()
        )
    )


@action(changes=False, states=("running",))
async def store_config(
    cluster: ClusterAccess, member: StoreName, match: Annotated[str, "substring of the setting name"]
) -> dict[str, Any]:
    """Show the settings currently in effect on a store, filtered by name."""
    found = [one for one in (await read_store_settings(cluster, member)).items() if match in one[0]]
    return with_note(dict(found[:MAX_SETTINGS]), describe_cut(len(found), MAX_SETTINGS, "settings"))


async def _read_setting(cluster: ClusterAccess, member: str, setting: str, value: object) -> Any:
    return (await read_store_settings(cluster, member)).get(setting)


def _undo_set_store_config(before: object, after: object, member: str, setting: str, value: object) -> list[Call]:
    value = str(before).lower() if isinstance(before, bool) else before
    return [("set-store-config", {"member": member, "setting": setting, "value": value})]


async def _cost_of_setting(cluster: ClusterAccess, member: str, setting: str, value: object) -> ActionCost:
    check_setting(setting)
    return ActionCost(may_stop_writes=True)


def _effects_of_setting(call: ActionCall) -> list[str]:
    setting = call.text("setting").replace("_", "-").replace("raft-store.", "raftstore.")  # TiKV accepts both spellings
    return [sets(keys.MEMBER_CONFIG.of(call.text("member"), setting))]


@action(
    effects=[_effects_of_setting],
    states=("running",),
    cost=_cost_of_setting,
    undo=Undo(_read_setting, _undo_set_store_config),
)
async def set_store_config(
    cluster: ClusterAccess,
    member: StoreName,
    setting: Annotated[str, "setting name, such as storage.block-cache.capacity"],
    value: Annotated[str | int | float, "the new value"],
) -> dict[str, Any]:
    """Change a setting on a running store until it restarts. Use `edit-config` to make the change permanent."""
    before = await _read_setting(cluster, member, setting, value)
    answer = await cluster.ask(
        cluster.member(member), "POST", "/config?persist=false", {setting: value}, REQUEST_TIMEOUT_S
    )
    if answer.status != 200:
        raise RuntimeRefusal(f"{member} rejected the change: {answer.body.decode(errors='replace'):.300}")
    return {"before": before}
