"""The `evict-leaders` fault: simulates a PD evict-leader scheduler that was forgotten after maintenance.

The scheduler is added and removed through PD's HTTP API, so the fault works on every runtime and survives a full
cluster restart.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.clients.pd_api import EVICTION
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, Undo
from drillyard.model.topology import Role


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    member = cluster.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(
            f"{member.name} is a PD member", "choose a TiKV member, because only stores have region leaders"
        )
    store = await cluster.store_of(member.name)
    if await cluster.pd.is_evicted(store.store_id):
        raise FaultRefused(
            f"PD is already evicting leaders from {member.name}", f"remove {EVICTION}-{store.store_id} first"
        )
    return {
        "member": member.name,
        "store_id": store.store_id,
        "cluster_id": await cluster.pd.cluster_id(),
        "leaders": store.leader_count,
    }


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await cluster.pd.evict_leaders(undo["store_id"])


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    led, leads = undo["leaders"], (await cluster.store_of(undo["member"])).leader_count
    return f"{undo['member']}'s leader count dropped from {led} to {leads}" if leads < led else ""


async def _undo(cluster: ClusterAccess, undo: Undo) -> None:
    if await cluster.pd.cluster_id() == undo["cluster_id"]:
        await cluster.pd.stop_evicting_leaders(undo["store_id"])


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return await cluster.pd.cluster_id() != undo["cluster_id"] or not await cluster.pd.is_evicted(undo["store_id"])


KINDS = (
    FaultKind(
        name="evict-leaders",
        about="Add a PD scheduler that moves all region leaders off a store.",
        target="a TiKV member",
        seen="The store is healthy but has no region leaders, so the other stores serve all requests.",
        undone_by="The scheduler is removed and leaders move back. Removing it yourself also ends the fault.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=_undo,
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the leaders of {fault.target}",),
        effect_within_s=10.0,
        is_in_data=True,
    ),
)
