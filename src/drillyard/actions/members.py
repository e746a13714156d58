"""Actions that start, stop, replace, add and remove members."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost, cost_of_losing_member, observe_survivability
from drillyard.actions.effects import STOPS_MEMBERS, on_members_taken_down, sets
from drillyard.actions.parameters import MemberName, StoreName
from drillyard.actions.table import Call, TopLevelCommand, Undo, action
from drillyard.errors import WrongState
from drillyard.model.state import keys

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess
    from drillyard.health.report import MemberRow, Report

DOWN_STATES, ALIVE_STATES = ("stopped", "exited", "not started"), ("running", "paused")
RESTORING_COMMAND = TopLevelCommand(takes_several=True)
DISRUPTIVE_COMMAND = TopLevelCommand(takes_several=True, is_measurable=True)


async def _run_member_operation(cluster: ClusterAccess, operation: str, member: str) -> MemberRow:
    from drillyard.model.deployment import Operation
    from drillyard.operations.operate import operate

    return await operate(cluster, Operation(operation), member)


async def _read_process_state(cluster: ClusterAccess, member: str) -> tuple[bool, bool, int]:
    one = (await cluster.refresh()).member(member)
    return one.running, one.paused, one.starts


def _undo_with_action(name: str) -> Undo:
    def build_undo_calls(before: object, after: object, member: str) -> list[Call]:
        return [(name, {"member": member})]

    return Undo(_read_process_state, build_undo_calls)


def _named_member(arguments: Mapping[str, Any], members: Sequence[str]) -> list[str]:
    return [str(arguments.get("member"))]


@action(effects=["start {member}"], states=DOWN_STATES, is_repair=True, is_additive=True, command=RESTORING_COMMAND)
async def start(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Start a member that is not running.

    Does not wait for the member to be ready to serve requests.
    """
    return await _run_member_operation(cluster, "start", member)


@action(
    effects=[STOPS_MEMBERS, "start {member}"],
    takes_down=_named_member,
    states=ALIVE_STATES,
    is_repair=True,
    cost=cost_of_losing_member,
    command=DISRUPTIVE_COMMAND,
)
async def restart(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Stop a member and start it again."""
    return await _run_member_operation(cluster, "restart", member)


@action(effects=["maintain"], states=("paused",), is_repair=True, is_additive=True, command=RESTORING_COMMAND)
async def resume(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Resume a paused member (SIGCONT)."""
    return await _run_member_operation(cluster, "resume", member)


@action(
    effects=[STOPS_MEMBERS],
    takes_down=_named_member,
    states=ALIVE_STATES,
    cost=cost_of_losing_member,
    undo=_undo_with_action("start"),
    command=DISRUPTIVE_COMMAND,
)
async def stop(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Stop a member (SIGTERM) and wait for it to exit."""
    return await _run_member_operation(cluster, "stop", member)


@action(
    effects=[STOPS_MEMBERS],
    takes_down=_named_member,
    states=ALIVE_STATES,
    cost=cost_of_losing_member,
    undo=_undo_with_action("start"),
    command=DISRUPTIVE_COMMAND,
)
async def kill(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Kill a member immediately (SIGKILL)."""
    return await _run_member_operation(cluster, "kill", member)


@action(
    effects=[STOPS_MEMBERS],
    takes_down=_named_member,
    states=("running",),
    cost=cost_of_losing_member,
    undo=_undo_with_action("resume"),
    command=DISRUPTIVE_COMMAND,
)
async def pause(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Freeze a member (SIGSTOP). Its connections stay open, but it stops responding."""
    return await _run_member_operation(cluster, "pause", member)


async def _cost_of_replacing(cluster: ClusterAccess, member: str) -> ActionCost:
    from drillyard.operations.replace import check_replacement

    await check_replacement(cluster, member)
    one = cluster.member(member)
    return ActionCost((member,) if one.running and not one.paused else (), is_final=True)


@action(
    effects=["remove {member}", STOPS_MEMBERS, "start {member}"], cost=_cost_of_replacing, command=TopLevelCommand()
)
async def replace(cluster: ClusterAccess, member: MemberName) -> Report:
    """Replace a member with a new, empty one.

    The old member is permanently removed from PD, and the new one receives its data from the other members.
    """
    from drillyard.operations.replace import replace_member

    return await replace_member(cluster, member)


async def _cost_of_restarting_all(cluster: ClusterAccess) -> ActionCost:
    from drillyard.model.topology import Role

    for member in cluster.deployment.members:
        if not member.running or member.paused:
            raise WrongState(
                f"cannot do a rolling restart while {member.name} is down or paused", "start or resume it first"
            )
    _, found = await observe_survivability(cluster, *Role)
    if critical := [loss.member for role in Role for loss in found.of(role).critical]:
        raise WrongState(
            f"restarting {critical[0]} would cause a loss of quorum",
            "if that is acceptable, restart the members by name",
        )
    names = tuple(member.name for member in cluster.deployment.members)
    return ActionCost(names, is_unknown=not all(map(found.is_known, Role)), is_in_turn=True)


@action(
    effects=[STOPS_MEMBERS, on_members_taken_down("start")],
    takes_down=lambda arguments, members: members,
    cost=_cost_of_restarting_all,
    command=TopLevelCommand(option_of="restart"),
)
async def rolling_restart(cluster: ClusterAccess) -> Report:
    """Restart all members, one at a time."""
    from drillyard.operations.rolling_restart import restart_all

    return await restart_all(cluster)


async def _cost_of_scaling(
    cluster: ClusterAccess, timeout_s: float, pd: int | None = None, tikv: int | None = None
) -> ActionCost:
    from drillyard.model.resize import ClusterSize, members_to_remove
    from drillyard.model.topology import DEFAULT_REPLICAS, Role

    size, topology = ClusterSize(pd, tikv), cluster.deployment.topology
    pds, stores = members_to_remove(topology, Role.PD, size.pd), members_to_remove(topology, Role.TIKV, size.tikv)
    has_fewer = bool(pds) or (bool(stores) and (tikv or 0) < DEFAULT_REPLICAS)
    names = tuple(member.name for member in (*stores, *pds))
    return ActionCost(names, is_final=bool(names), lowers_redundancy=has_fewer)


def _surplus_members(arguments: Mapping[str, Any], members: Sequence[str]) -> list[str]:
    wanted = {role: count for role in ("pd", "tikv") if isinstance(count := arguments.get(role), int)}
    return [name for role, count in wanted.items() for name in [m for m in members if m.startswith(role)][count:]]


@action(
    effects=["add-store", on_members_taken_down("remove")],
    takes_down=_surplus_members,
    cost=_cost_of_scaling,
    command=TopLevelCommand(),
)
async def scale(
    cluster: ClusterAccess,
    *,
    pd: Annotated[int | None, "target number of PD members"] = None,
    tikv: Annotated[int | None, "target number of TiKV members"] = None,
    timeout_s: Annotated[float, "seconds that a step may run without making progress"] = 120.0,
) -> Report:
    """Add or remove members of a running cluster.

    The cluster keeps its data and stays available.
    """
    from drillyard.model.resize import ClusterSize
    from drillyard.operations.scale import scale

    return await scale(cluster, ClusterSize(pd, tikv), timeout_s)


@action(effects=["add-store"], operates=True, is_additive=True)
async def add_stores(
    cluster: ClusterAccess, tikv: Annotated[int, "target number of TiKV members, including the existing ones"]
) -> list[str]:
    """Add stores until the cluster has the given number, even if the cluster is unhealthy.

    Does not wait for the new stores to be ready. `scale` does wait, but requires a healthy cluster.
    """
    from drillyard.model.resize import ClusterSize
    from drillyard.model.topology import Role
    from drillyard.runtimes.release_check import check_release

    ClusterSize(tikv=tikv)
    before = await cluster.require_running()
    check_release(before)
    resizing = cluster.runtime.resizer(cluster.name)
    with resizing.exclusive():
        await resizing.add(Role.TIKV, tikv)
    known = {member.name for member in before.members}
    return [member.name for member in (await cluster.refresh()).members if member.name not in known]


async def _cost_of_forgetting(cluster: ClusterAccess, member: str) -> ActionCost:
    if any(store.address == cluster.member(member).address for store in await cluster.pd.stores()):
        raise WrongState(
            f"{member} is still registered as a store in PD",
            "run `remove-store` first, and wait until the store is empty",
        )
    return ActionCost(is_final=True)


@action(effects=[sets(keys.MEMBER.of("{member}"))], cost=_cost_of_forgetting, operates=True)
async def forget(cluster: ClusterAccess, member: StoreName) -> str:
    """Drop a store from the member list and delete its files, after PD has removed the store."""
    # Check again that PD has removed the store. The executor checked earlier, but continues if PD does not respond.
    await _cost_of_forgetting(cluster, member)
    resizing = cluster.runtime.resizer(cluster.name)
    with resizing.exclusive():
        await resizing.remove(member)
    await cluster.pd.remove_tombstones()
    return f"{member} is no member any more."
