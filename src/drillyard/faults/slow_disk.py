"""The `slow-disk` fault: delays a member's fsync calls. The runtime implements the delay."""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability

MAX_MEASURED_FSYNC_MS = 2000.0  # report the effect once an fsync has taken this long, without waiting for it to finish
HOST_REQUIREMENTS = (
    "use emulated members, or run real servers on Linux 5.5 or newer (x86-64 or ARM64), "
    "outside any sandbox that forbids or already uses seccomp notifications"
)


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    member = cluster.member(fault.target)
    if not member.running or member.paused:
        raise FaultRefused(f"{member.name} is down or paused", "see `drillyard status`")
    if obstacle := await cluster.disk_control.sync_delay_obstacle(member):
        raise FaultRefused(f"the disk of {member.name} cannot be slowed: {obstacle}", HOST_REQUIREMENTS)
    return {"member": member.name}


async def _apply_fsync_delay(cluster: ClusterAccess, fault: Fault) -> float:
    member = cluster.member(fault.target)
    return await cluster.disk_control.delay_syncs(member, float(fault.options["delay_ms"])) if member.running else 0.0


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _apply_fsync_delay(cluster, fault)


async def _maintain(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    await _apply_fsync_delay(cluster, fault)
    return False


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    took_ms = await _apply_fsync_delay(cluster, fault)
    is_slow = took_ms >= min(float(fault.options["delay_ms"]), MAX_MEASURED_FSYNC_MS)
    return f"an fsync on {fault.target} took at least {int(took_ms)} ms" if is_slow else ""


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    """Do nothing. `_is_undone` removes the delay and reports whether that succeeded."""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await cluster.disk_control.remove_sync_delay(cluster.member(undo["member"]))


KINDS = (
    FaultKind(
        name="slow-disk",
        about="Delay every fsync on a member's disk.",
        target="any member",
        seen="Writes are slow wherever the member is the leader. On a store, "
        "`tikv_raftstore_append_log_duration_seconds` is high and the slow score rises under write load. "
        "When the score reaches 100, PD's `evict-slow-store-scheduler` evicts the store's leaders.",
        undone_by="The delay is removed. Restarting or replacing the member does not end the fault.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the syncs of {fault.target}",),
        hold=_maintain,
        needs=frozenset({Ability.SYNC_DELAY}),
        options=(FaultOption("delay_ms", 500.0, "Delay added to each fsync, in milliseconds.", least=1.0),),
    ),
)
