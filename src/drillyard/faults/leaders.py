"""Leaders are kept away from a store by a scheduler that somebody left behind in PD, as after maintenance.

It is a setting of PD, made and removed through its HTTP API: so it works on every runtime, and outlives a restart of
the whole cluster.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.clients.pd_api import EVICTION
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, Undo
from drillyard.model.topology import Role


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    member = cluster.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(f"{member.name} is a PD", "regions are led by stores: name a TiKV member")
    store = await cluster.store_of(member.name)
    if await cluster.pd.is_evicted(store.store_id):
        raise FaultRefused(f"PD evicts the leaders of {member.name} already", f"remove {EVICTION}-{store.store_id}")
    return {
        "member": member.name,
        "store_id": store.store_id,
        "cluster_id": await cluster.pd.cluster_id(),
        "leaders": store.leader_count,
    }


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await cluster.pd.evict_leaders(undo["store_id"])


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    led, leads = undo["leaders"], (await cluster.store_of(undo["member"])).leader_count
    return f"{undo['member']} leads {leads} regions ({led} before)" if leads < led else ""


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    if await cluster.pd.cluster_id() == undo["cluster_id"]:
        await cluster.pd.allow_leaders(undo["store_id"])


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await cluster.pd.cluster_id() != undo["cluster_id"] or not await cluster.pd.is_evicted(undo["store_id"])


KINDS = (
    FaultKind(
        name="evict-leaders",
        about="Leave a scheduler behind in PD that moves every region's leader away from a store.",
        target="a TiKV member",
        seen="The store is healthy, but leads nothing: the others do its work.",
        undone_by="The scheduler is removed, by the undo or by whoever finds it, and leaders come back.",
        plan=_plan,
        inject=_inject,
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the leaders of {fault.target}",),
        effect_within_s=10.0,
        is_in_data=True,
    ),
)
