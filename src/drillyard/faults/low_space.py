"""The `low-space` fault: makes a store's disk appear nearly full. The runtime does this without using real space."""

from __future__ import annotations

import re
from collections import Counter

from drillyard.access import ClusterAccess
from drillyard.faults.fault import IS_REPAIR, Fault, FaultKind, FaultOption, FaultRefused, Undo, faults_in_effect
from drillyard.model.member import EMULATED, Ability, DeployedMember
from drillyard.model.topology import Role

LOW_SPACE = "low-space"
MIB = 1 << 20
SLACK_BYTES = MIB // 2  # tolerance when checking the free space, since a store's files can also shrink
METRICS_TIMEOUT_S = 10.0
NOTICED_WITHIN_S = 80.0  # a store measures its disk once a minute, and reports to PD every 10 s
_SIZE = re.compile(rb'^tikv_store_size_bytes\{type="(\w+)"\} (\d+(?:\.\d+)?(?:e\+?\d\d?)?)$', re.MULTILINE)


def require_running_store(cluster: ClusterAccess, fault: Fault) -> DeployedMember:
    """Return the fault's target, or raise FaultRefused unless it is a running, unpaused store."""
    member = cluster.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(
            f"{member.name} is a PD member", f"{fault.kind} only applies to stores, so choose a TiKV member"
        )
    if not member.running or member.paused:
        raise FaultRefused(f"{member.name} is down or paused", "see `drillyard status`")
    return member


async def plan_space_limit(cluster: ClusterAccess, fault: Fault) -> Undo:
    member = require_running_store(cluster, fault)
    if member.kind == EMULATED and all(other.target != member.name for other in faults_in_effect(cluster)):
        await cluster.disk_control.remove_space_limit(member)  # there is none, but the store measures its disk afresh
    metrics = (await cluster.ask(member, "GET", "/metrics", timeout_s=METRICS_TIMEOUT_S)).body
    sizes = Counter({name.decode(): int(float(size)) for name, size in _SIZE.findall(metrics)})
    if not sizes["capacity"]:
        raise FaultRefused(
            f"{member.name} has not reported its disk capacity yet", "run `drillyard verify --wait` and try again"
        )
    # Count the reported snapshot size as free space. A real TiKV's metrics lag by up to a minute, so that size may
    # still include the placeholder file of a previous low-space fault, although the file has been deleted.
    used, available = sizes["used"] - sizes["snap_size"], sizes["available"] + sizes["snap_size"]
    left = int(float(fault.options["left_mb"]) * MIB)
    if available <= left:
        there = f"{available // MIB} MiB"
        raise FaultRefused(f"{member.name} already has only {there} free", "use a smaller left_mb")
    return {"member": member.name, "limit_bytes": used + left, "capacity_bytes": sizes["capacity"]}


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await cluster.disk_control.limit_space(
        cluster.member(undo["member"]), undo["limit_bytes"], undo.get("capacity_bytes", 0)
    )


async def _maintain(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    return not await cluster.disk_control.renew_space_limit(cluster.member(undo["member"]), undo["limit_bytes"])


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """Describe the store's free space once PD reports that it has dropped to the fault's limit."""
    store = await cluster.store_of(undo["member"])
    if not store.capacity or store.available > float(fault.options["left_mb"]) * MIB + SLACK_BYTES:
        return ""
    return f"PD reports {store.available // MIB} MiB of {store.capacity // MIB} MiB available"


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    """Do nothing. `_is_undone` removes the space limit and reports whether that succeeded."""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    member = cluster.member(undo["member"])
    return await cluster.disk_control.remove_space_limit(member, is_repair=undo.get(IS_REPAIR, False))


KINDS = (
    FaultKind(
        name=LOW_SPACE,
        about="Make a store's disk appear nearly full. No real disk space is used.",
        target="a TiKV member",
        seen="PD reports that the store is low on space and moves replicas off it. The store rejects writes once "
        "its free space drops below `storage.reserve-space`.",
        undone_by="The free space is restored. The `grow-disk` action has the same effect, but the store notices it "
        "only when it next measures its disk, within a minute. Restarting the store does not end the fault.",
        plan=plan_space_limit,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the disk of {fault.target}",),
        hold=_maintain,
        hold_every_s=1.0,
        needs=frozenset({Ability.SPACE_LIMIT}),
        options=(FaultOption("left_mb", 512.0, "Free space to leave on the store's disk, in MiB."),),
        effect_within_s=NOTICED_WITHIN_S,
        recovers_within_s=NOTICED_WITHIN_S,
        # Keep the capacity small, because real TiKV reserves at least 5 % of it.
        store_config={"raftstore.capacity": "1280MB", "storage.reserve-space": "64MB"},
    ),
)
