"""The `clock-ahead` fault: moves a PD member's clock forward."""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.faults import processes
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability
from drillyard.model.topology import Role

MAX_OFFSET_S = 365 * 86_400


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    if cluster.member(fault.target).role is not Role.PD:
        raise FaultRefused(
            f"{fault.target} is a TiKV store", "choose a PD member, because only PD allocates timestamps"
        )
    if float(fault.options["ahead_s"]) > MAX_OFFSET_S:
        raise FaultRefused("the clock cannot be moved forward by more than a year", "use a smaller ahead_s")
    return await processes.plan_process_fault(cluster, fault)


async def _set_clock_offset(cluster: ClusterAccess, name: str, offset_s: float) -> bool:
    """Set the member's clock offset. Return False, and do nothing, if the member is down or paused."""
    if (member := cluster.member(name)).running and not member.paused:
        await cluster.runtime.clock_control(cluster.name).shift(member, offset_s)
    return member.running and not member.paused


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _set_clock_offset(cluster, fault.target, float(fault.options["ahead_s"]))


async def _maintain(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    await _inject(cluster, fault, undo)
    return False


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    ahead_s = float(fault.options["ahead_s"])
    return (
        f"{fault.target}'s clock is {ahead_s:.0f} s ahead"
        if await _set_clock_offset(cluster, fault.target, ahead_s)
        else ""
    )


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    await _set_clock_offset(cluster, undo["member"], 0.0)


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    """Always return True. Even if the member's clock could not be reset, the offset is gone when it runs again."""
    return True


KINDS = (
    FaultKind(
        name="clock-ahead",
        about="Move a PD member's clock forward.",
        target="a PD member",
        seen='If the member is the PD leader, timestamps jump forward and it logs "clock offset". The '
        "`pd-members` action shows the offset.",
        undone_by="The clock is corrected. Timestamps never go backwards, so their physical part stops advancing "
        "until the clock catches up.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the clock of {fault.target}",),
        hold=_maintain,
        needs=frozenset({Ability.CLOCK}),
        options=(
            FaultOption(
                "ahead_s", 3600.0, "How far to move the clock forward, in seconds (at most one year).", least=0.001
            ),
        ),
    ),
)
