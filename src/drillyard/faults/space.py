"""A store whose disk is nearly full, without filling the user's. How that is done is up to the runtime."""

from __future__ import annotations

import re
from collections import Counter

from drillyard.access import ClusterAccess
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability, DeployedMember
from drillyard.model.topology import Role

LOW_SPACE = "low-space"
MIB = 1 << 20
SLACK_BYTES = MIB // 2  # a store's files also shrink
METRICS_S = 10.0
_SIZE = re.compile(rb'^tikv_store_size_bytes\{type="(\w+)"\} (\d+(?:\.\d+)?(?:e\+?\d\d?)?)$', re.MULTILINE)


def running_store(cluster: ClusterAccess, fault: Fault) -> DeployedMember:
    """The target. Raises FaultRefused."""
    member = cluster.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(f"{member.name} is a PD", f"{fault.kind} is for stores: name a TiKV member")
    if not member.running or member.paused:
        raise FaultRefused(f"{member.name} does not run, or is paused", "see `drillyard status`")
    return member


async def plan_limit(cluster: ClusterAccess, fault: Fault) -> Undo:
    member = running_store(cluster, fault)
    metrics = (await cluster.ask(member, "GET", "/metrics", timeout_s=METRICS_S)).body
    sizes = Counter({name.decode(): int(float(size)) for name, size in _SIZE.findall(metrics)})
    if not sizes["capacity"]:
        raise FaultRefused(f"{member.name} has not measured its disk yet", "wait for it: `drillyard verify --wait`")
    # A real store's figures are one heartbeat old. Among its snapshots they may count a placeholder that is gone.
    used, available = sizes["used"] - sizes["snap_size"], sizes["available"] + sizes["snap_size"]
    left = int(float(fault.options["left_mb"]) * MIB)
    if available <= left:
        there = f"{available // MIB} MiB"
        raise FaultRefused(f"{member.name} has no more than {there} left already", "leave it less (left_mb)")
    return {"member": member.name, "limit_bytes": used + left, "capacity_bytes": sizes["capacity"]}


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await cluster.disks.limit(cluster.member(undo["member"]), undo["limit_bytes"], undo.get("capacity_bytes", 0))


async def _hold(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    return not await cluster.disks.renew(cluster.member(undo["member"]), undo["limit_bytes"])


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """As reported to PD."""
    store = await cluster.store_of(undo["member"])
    if not store.capacity or store.available > float(fault.options["left_mb"]) * MIB + SLACK_BYTES:
        return ""
    return f"PD reports {store.available // MIB} MiB of {store.capacity // MIB} MiB available"


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    """`_is_undone` does it, and learns whether it arrived."""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await cluster.disks.free(cluster.member(undo["member"]))


KINDS = (
    FaultKind(
        name=LOW_SPACE,
        about="Leave a store only a little space on its disk.",
        target="a TiKV member",
        seen="PD reports the store as low on space and moves replicas away; within its reserve it refuses writes.",
        undone_by="The store has the whole disk again. The action `grow-disk` does that, too. A restart does not help.",
        plan=plan_limit,
        inject=_inject,
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the disk of {fault.target}",),
        hold=_hold,
        hold_every_s=1.0,
        needs=frozenset({Ability.SPACE_LIMIT}),
        options=(FaultOption("left_mb", 512.0, "How much the store finds free, in MiB."),),
        effect_within_s=25.0,
        store_config={"raftstore.capacity": "1280MB", "storage.reserve-space": "64MB"},  # it reserves at least 5 %
    ),
)
