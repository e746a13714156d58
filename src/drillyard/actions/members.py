"""Actions that start, stop, replace, add and remove members."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from drillyard.actions.cost import ActionCost, loss_of, observe
from drillyard.actions.parameters import MemberName, StoreName
from drillyard.actions.table import Call, OwnCommand, Undo, action
from drillyard.errors import WrongState

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess
    from drillyard.health.report import MemberRow, Report

DOWN, ALIVE = ("stopped", "exited", "not started"), ("running", "paused")
RETURNS = OwnCommand(takes_several=True)
LEAVES = OwnCommand(takes_several=True, is_measurable=True)


async def _operate(cluster: ClusterAccess, operation: str, member: str) -> MemberRow:
    from drillyard.model.deployment import Operation
    from drillyard.operations.operate import operate

    return await operate(cluster, Operation(operation), member)


async def _run_of(cluster: ClusterAccess, member: str) -> tuple[bool, bool, int]:
    one = (await cluster.refresh()).member(member)
    return one.running, one.paused, one.starts


def _undone_by(name: str) -> Undo:
    def calls(before: object, after: object, member: str) -> list[Call]:
        return [(name, {"member": member})]

    return Undo(_run_of, calls)


@action(states=DOWN, is_repair=True, command=RETURNS)
async def start(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Start a member that does not run.

    It is not waited for until it serves."""
    return await _operate(cluster, "start", member)


@action(states=ALIVE, is_repair=True, cost=loss_of, command=LEAVES)
async def restart(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Stop a member and start it again."""
    return await _operate(cluster, "restart", member)


@action(states=("paused",), is_repair=True, command=RETURNS)
async def resume(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Let a paused member continue (SIGCONT)."""
    return await _operate(cluster, "resume", member)


@action(states=ALIVE, cost=loss_of, undo=_undone_by("start"), command=LEAVES)
async def stop(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Stop a member (SIGTERM) and wait until it has ended."""
    return await _operate(cluster, "stop", member)


@action(states=ALIVE, cost=loss_of, undo=_undone_by("start"), command=LEAVES)
async def kill(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """End a member at once (SIGKILL)."""
    return await _operate(cluster, "kill", member)


@action(states=("running",), cost=loss_of, undo=_undone_by("resume"), command=LEAVES)
async def pause(cluster: ClusterAccess, member: MemberName) -> MemberRow:
    """Freeze a member (SIGSTOP). It keeps its connections and answers nothing."""
    return await _operate(cluster, "pause", member)


async def _cost_of_replacing(cluster: ClusterAccess, member: str) -> ActionCost:
    from drillyard.operations.replace import check_replacement

    await check_replacement(cluster, member)
    one = cluster.member(member)
    return ActionCost((member,) if one.running and not one.paused else (), is_final=True)


@action(cost=_cost_of_replacing, command=OwnCommand())
async def replace(cluster: ClusterAccess, member: MemberName) -> Report:
    """Start a member anew, without its old data.

    PD is told that the old member is gone for good, and the new one is filled from the others."""
    from drillyard.operations.replace import replace_member

    return await replace_member(cluster, member)


async def _cost_of_restarting_all(cluster: ClusterAccess) -> ActionCost:
    from drillyard.model.topology import Role

    for one in cluster.deployment.members:
        if not one.running or one.paused:
            raise WrongState(f"{one.name} does not serve, so no other member can be restarted", "bring it back first")
    _, found = await observe(cluster, *Role)
    if critical := [loss.member for role in Role for loss in found.of(role).critical]:
        raise WrongState(f"a restart of {critical[0]} would cost a quorum", "restart members by name, if that may be")
    names = tuple(member.name for member in cluster.deployment.members)
    return ActionCost(names, is_unknown=not all(map(found.is_known, Role)), is_in_turn=True)


@action(cost=_cost_of_restarting_all, command=OwnCommand(option_of="restart"))
async def rolling_restart(cluster: ClusterAccess) -> Report:
    """Restart all members, one after the other."""
    from drillyard.operations.rolling_restart import restart_all

    return await restart_all(cluster)


async def _cost_of_scaling(
    cluster: ClusterAccess, timeout_s: float, pd: int | None = None, tikv: int | None = None
) -> ActionCost:
    from drillyard.model.resize import Size, leaving
    from drillyard.model.topology import FULL_REPLICAS, Role

    size, topology = Size(pd, tikv), cluster.deployment.topology
    pds, stores = leaving(topology, Role.PD, size.pd), leaving(topology, Role.TIKV, size.tikv)
    has_fewer = bool(pds) or (bool(stores) and (tikv or 0) < FULL_REPLICAS)
    names = tuple(member.name for member in (*stores, *pds))
    return ActionCost(names, is_final=bool(names), lowers_redundancy=has_fewer)


@action(cost=_cost_of_scaling, command=OwnCommand())
async def scale(
    cluster: ClusterAccess,
    *,
    pd: Annotated[int | None, "number of PD members wanted"] = None,
    tikv: Annotated[int | None, "number of TiKV members wanted"] = None,
    timeout_s: Annotated[float, "how long a step may go on without progress"] = 120.0,
) -> Report:
    """Add members to a running cluster, or remove them.

    The cluster keeps its data and continues to serve."""
    from drillyard.model.resize import Size
    from drillyard.operations.scale import scale

    return await scale(cluster, Size(pd, tikv), timeout_s)


@action(operates=True)
async def add_stores(cluster: ClusterAccess, tikv: Annotated[int, "number of TiKV members wanted"]) -> list[str]:
    """Start new stores until there are so many, in whatever state the cluster is.

    They are not waited for. `scale` does that, and needs a cluster that is ready."""
    from drillyard.model.resize import Size
    from drillyard.model.topology import Role
    from drillyard.runtimes.releases import check_release

    Size(tikv=tikv)
    before = await cluster.running()
    check_release(before)
    resizing = cluster.runtime.resizing(cluster.name)
    with resizing.alone():
        await resizing.add(Role.TIKV, tikv)
    known = {member.name for member in before.members}
    return [member.name for member in (await cluster.refresh()).members if member.name not in known]


async def _cost_of_forgetting(cluster: ClusterAccess, member: str) -> ActionCost:
    if any(store.address == cluster.member(member).address for store in await cluster.pd.stores()):
        raise WrongState(f"PD still has the store of {member}", "remove it (remove-store), and wait until it is empty")
    return ActionCost(is_final=True)


@action(cost=_cost_of_forgetting, operates=True)
async def forget(cluster: ClusterAccess, member: StoreName) -> str:
    """Drop a store that PD has removed from the list of members, and delete its files."""
    await _cost_of_forgetting(cluster, member)  # a cost that is unknown does not stop an action
    resizing = cluster.runtime.resizing(cluster.name)
    with resizing.alone():
        await resizing.remove(member)
    await cluster.pd.remove_tombstones()
    return f"{member} is no member any more."
