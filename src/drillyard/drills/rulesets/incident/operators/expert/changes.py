"""Expert procedures for requested changes, chosen by the fields of `Alert.request`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from drillyard.actions.requests import Outcome
from drillyard.drills.rulesets.incident.operators.expert import down_members
from drillyard.drills.rulesets.incident.operators.expert.diagnosis import find_problems
from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView
from drillyard.model.drill_expectations import Resolution

DRAIN_RATE = 600  # replica moves per minute


async def carry_out(view: CachedClusterView, request: Mapping[str, Any]) -> Resolution:
    """Make the requested change. Hand it over if it is unsafe, fails, or is of an unknown kind."""
    match request:
        case {"kind": "set-config", "members": members, "setting": setting, "value": value}:
            is_done = await _roll_out_setting(view, members, setting, value)
        case {"kind": "replace-stores", "members": members}:
            is_done = await _replace_stores(view, members)
        case {"kind": "remove-stores", "members": members}:
            is_done = await _remove_stores(view, members)
        case _:
            is_done = False
    return Resolution.REPAIRED if is_done else Resolution.HANDED_OVER


async def _roll_out_setting(view: CachedClusterView, members: Sequence[str], setting: str, value: object) -> bool:
    """Change one member at a time. At the first member that fails, restore its old value and give up."""
    for member in members:
        if not (edited := await view.run_action("edit-config", member=member, setting=setting, value=value)):
            return False
        if not await _restart_gracefully(view, member):
            await view.run_action("edit-config", member=member, setting=setting, value=edited["before"])
            await view.run_action("start", member=member)
            return False
    return await view.wait_until(_restore_fault_tolerance)


async def _restart_gracefully(view: CachedClusterView, member: str) -> bool:
    """Restart a member once it leads no region and the cluster can spare it. Return True if it came back."""
    if not await view.wait_until(_restore_fault_tolerance):
        return False
    eviction = await view.run_action("evict-leaders", member=member) if member in await view.stores() else None
    await view.wait_until(partial(CachedClusterView.has_no_leaders, store=member))
    is_restarted = await view.wait_until(_restore_fault_tolerance) and await view.run_action("restart", member=member)
    if eviction:
        await view.run_action("remove-scheduler", scheduler=eviction["scheduler"])
    await asyncio.sleep(down_members.CATCH_UP_S)
    await _start_killed_members(CachedClusterView(view.session))
    host = await CachedClusterView(view.session).read("host", member=member)
    return bool(is_restarted) and host.get("state") == "running"


async def _restore_fault_tolerance(view: CachedClusterView) -> bool:
    """Start members that were killed during the change. Return True if there are none and a member may be stopped."""
    return not await _start_killed_members(view) and await view.tolerates_failures()


async def _start_killed_members(view: CachedClusterView) -> bool:
    """Return True if any member had been killed."""
    has_exits = await view.members("tikv", "exited") or await view.members("pd", "exited")
    problems = await find_problems(view) if has_exits else {}
    if killed := problems.get("killed"):
        view.diagnose("killed", killed)
        await down_members.start_killed(view, killed, problems)
    return bool(killed)


async def _replace_stores(view: CachedClusterView, old: Sequence[str]) -> bool:
    added = await view.session.act("scale", tikv=len(await view.stores()) + len(old))
    return added.outcome is Outcome.DONE and await _remove_stores(CachedClusterView(view.session), old)


async def _remove_stores(view: CachedClusterView, old: Sequence[str]) -> bool:
    """Drain the stores at a raised store limit and stop them, unless too few would remain for the replicas."""

    async def are_removed(now: CachedClusterView) -> bool:
        return bool(stores := await now.stores()) and stores.keys().isdisjoint(old)

    remaining = [
        name for name, store in (await view.stores()).items() if name not in old and store["state_name"] == "Up"
    ]
    if len(remaining) < await view.setting("replication", "max-replicas"):
        view.diagnose("too-few-stores")
        return False
    # Raise the limits first, because PD is slow to apply a new limit to a store that has used up its old one.
    raised = [await view.session.act("set-store-limit", rate=DRAIN_RATE, member=store) for store in remaining]
    for store in old:
        await view.run_action("remove-store", member=store)
    is_drained = await view.wait_until(are_removed)
    for change in raised:
        await view.run_action("undo", number=change.request.number)
    if is_drained:
        for store in old:
            await view.run_action("stop", member=store)
    return is_drained
