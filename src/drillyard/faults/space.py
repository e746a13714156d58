"""A store whose disk is nearly full, without filling the user's.

An emulated store takes a limit over HTTP (emulator/space.py), which ends by itself unless it is sent again: so it is
also there after a restart, and gone when nobody sends it any more.
"""

from __future__ import annotations

from drillyard.access import ANSWER_S, ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.member import Ability
from drillyard.model.topology import Role

PATH = "/drillyard/space"
TTL_S = 6.0
MIB = 1 << 20

_silent_since: dict[tuple[int | None, str], float] = {}  # by pid and identity


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    member = cluster.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(f"{member.name} is a PD", "only stores report their space: name a TiKV member")
    if not member.running or member.paused:
        raise FaultRefused(f"{member.name} does not run, or is paused", "see `drillyard status`")
    space, left = (await cluster.ask(member, "GET", PATH)).success(), int(float(fault.options["left_mb"]) * MIB)
    if space["available_bytes"] <= left:
        there = f"{space['available_bytes'] // MIB} MiB"
        raise FaultRefused(f"{member.name} has no more than {there} left already", "leave it less (left_mb)")
    return {"member": member.name, "limit_bytes": space["used_bytes"] + left, "before_bytes": space["available_bytes"]}


async def _limit(cluster: ClusterAccess, name: str, limit: int | None) -> None:
    orders = {"limit_bytes": limit, "ttl_s": TTL_S, "not_after": cluster.clock.now() + ANSWER_S}
    (await cluster.ask(cluster.member(name), "PUT", PATH, orders)).success()


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _limit(cluster, undo["member"], undo["limit_bytes"])


async def _hold(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    if cluster.member(undo["member"]).running:
        await _inject(cluster, fault, undo)
    return False


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """As reported to PD."""
    store = await cluster.store_of(undo["member"])
    if not store.capacity or store.available > float(fault.options["left_mb"]) * MIB:
        return ""
    return f"PD reports {store.available // MIB} MiB of {store.capacity // MIB} MiB available"


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    """`_is_undone` does it, and learns whether it arrived."""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    member = cluster.member(undo["member"])
    if not member.running:
        return True
    try:
        await _limit(cluster, member.name, None)
    except CallFailed:
        now = cluster.clock.monotonic()
        return now - _silent_since.setdefault((member.pid, member.identity), now) > TTL_S + ANSWER_S
    return True


KINDS = (
    FaultKind(
        name="low-space",
        about="Leave a store only a little space on its disk.",
        target="a TiKV member",
        seen="PD reports the store as low on space and moves replicas away; below 64 MiB the store refuses writes.",
        undone_by="The store has the whole disk again. A restart does not help.",
        plan=_plan,
        inject=_inject,
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the disk of {fault.target}",),
        hold=_hold,
        hold_every_s=1.0,
        needs=frozenset({Ability.SPACE_LIMIT}),
        options=(FaultOption("left_mb", 512.0, "How much the store finds free, in MiB."),),
        effect_within_s=15.0,
    ),
)
