"""A PD whose clock is ahead."""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.faults import processes
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability
from drillyard.model.topology import Role

MOST_S = 365 * 86_400


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    if cluster.member(fault.target).role is not Role.PD:
        raise FaultRefused(f"{fault.target} is a store", "only PD gives timestamps: name a PD member")
    if float(fault.options["ahead_s"]) > MOST_S:
        raise FaultRefused("a clock is at most a year ahead", "give less")
    return await processes.plan_run(cluster, fault)


async def _shift(cluster: ClusterAccess, name: str, offset_s: float) -> bool:
    """Whether it runs, and has taken it."""
    if (member := cluster.member(name)).running and not member.paused:
        await cluster.runtime.clocks(cluster.name).shift(member, offset_s)
    return member.running and not member.paused


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _shift(cluster, fault.target, float(fault.options["ahead_s"]))


async def _hold(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    await _inject(cluster, fault, undo)
    return False


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    ahead_s = float(fault.options["ahead_s"])
    return (
        f"the clock of {fault.target} is {ahead_s:.0f} s ahead" if await _shift(cluster, fault.target, ahead_s) else ""
    )


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    await _shift(cluster, undo["member"], 0.0)


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    """A member that was not reached has lost the offset by the time that it runs again."""
    return True


KINDS = (
    FaultKind(
        name="clock-ahead",
        about="Set the clock of a PD ahead.",
        target="a PD member",
        seen='If it leads, timestamps jump ahead, and it logs "clock offset". `pd-members` shows how far.',
        undone_by="The clock is right again. Timestamps never go back: they stand still until it has reached them.",
        plan=_plan,
        inject=_inject,
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the clock of {fault.target}",),
        hold=_hold,
        needs=frozenset({Ability.CLOCK}),
        options=(FaultOption("ahead_s", 3600.0, "How far.", least=0.001),),
    ),
)
