"""Leaders are kept away from a store by a scheduler that somebody left behind in PD, as after maintenance.

It is a setting of PD, made and removed through its HTTP API: so it works on every runtime, and outlives a restart of
the whole cluster.
"""

from __future__ import annotations

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_elections import EVICTION, evicted_stores, with_leader
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, Undo
from drillyard.faults.site import Site, as_json
from drillyard.model.topology import Role
from drillyard.system.waiting import Clock


async def _is_evicted(site: Site, store_id: int) -> bool:
    return store_id in await evicted_stores(site.get_from_pd)


async def _cluster_id(site: Site) -> int:
    return int((await site.get_from_pd("/cluster"))["id"])


async def _plan(site: Site, fault: Fault) -> Undo:
    member = site.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(f"{member.name} is a PD", "regions are led by stores: name a TiKV member")
    store = await site.store_of(member.name)
    if await _is_evicted(site, store.store_id):
        raise FaultRefused(f"PD evicts the leaders of {member.name} already", f"remove {EVICTION}-{store.store_id}")
    return {
        "member": member.name,
        "store_id": store.store_id,
        "cluster_id": await _cluster_id(site),
        "leaders": store.leader_count,
    }


async def _inject(site: Site, fault: Fault, undo: Undo) -> None:
    if not await _is_evicted(site, undo["store_id"]):
        as_json(await site.ask_pd("POST", "/schedulers", {"name": EVICTION, "store_id": undo["store_id"]}))


async def _effect(site: Site, fault: Fault, undo: Undo) -> str:
    led, leads = undo["leaders"], (await site.store_of(undo["member"])).leader_count
    return f"{undo['member']} leads {leads} regions ({led} before)" if leads < led else ""


async def _undo(site: Site, undo: Undo) -> None:
    if await _cluster_id(site) != undo["cluster_id"] or not await _is_evicted(site, undo["store_id"]):
        return
    answer = await site.ask_pd("DELETE", f"/schedulers/{EVICTION}-{undo['store_id']}")
    if answer.status not in (200, 404):
        raise CallFailed(calls.STATUS, f"PD answered HTTP {answer.status}: {answer.text}")


async def _is_undone(site: Site, undo: Undo) -> bool:
    return await _cluster_id(site) != undo["cluster_id"] or not await _is_evicted(site, undo["store_id"])


KINDS = (
    FaultKind(
        name="evict-leaders",
        about="Leave a scheduler behind in PD that moves every region's leader away from a store.",
        target="a TiKV member",
        seen="The store is healthy, but leads nothing: the others do its work.",
        undone_by="The scheduler is removed, by the undo or by whoever finds it, and leaders come back.",
        plan=lambda site, fault: with_leader(lambda: _plan(site, fault), Clock()),
        inject=lambda site, fault, undo: with_leader(lambda: _inject(site, fault, undo), Clock()),
        effect=_effect,
        undo=_undo,
        is_undone=_is_undone,
        things=lambda site, fault: (f"the leaders of {fault.target}",),
        effect_within_s=10.0,
        is_in_data=True,
    ),
)
