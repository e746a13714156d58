"""A service, such as a change feed, whose safe point in PD keeps old versions from being collected. It lives and renews
that safe point, or it is gone. Nothing else tells the two apart."""

from __future__ import annotations

from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import bodies
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.locks import job_name

SAFE_POINT = "safe-point"


async def _plan(cluster: ClusterAccess, fault: Fault) -> Undo:
    from drillyard.clients.collecting import COLLECTOR, timestamp_before

    if job_name(fault.target) == COLLECTOR:
        raise FaultRefused(f"{COLLECTOR} is the collector itself", "give the service another name")
    if await _entry(cluster, {"service": fault.target}):
        raise FaultRefused(f"{fault.target} has a safe point already", "give the service another name")
    async with cluster.transactions() as client:
        at = await timestamp_before(client, float(fault.options["behind_s"]))
    return {"service": fault.target, "at": at, "cluster_id": await cluster.pd.cluster_id()}


async def _send(cluster: ClusterAccess, undo: Undo, ttl_s: float) -> None:
    from drillyard.clients.collecting import hold

    if cluster.cluster_id == undo["cluster_id"]:
        async with cluster.transactions() as client:
            await hold(client, undo["service"], undo["at"], int(ttl_s))


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _send(cluster, undo, float(fault.options["ttl_s"]))


async def _entry(cluster: ClusterAccess, undo: Undo) -> Any:
    listed = bodies.field(await cluster.pd.request("GET", "/gc/safepoint"), "service_gc_safe_points")
    return next((one for one in bodies.items(listed or []) if one["service_id"] == undo["service"]), None)


async def _effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    return f"PD keeps the versions from {undo['at']} on" if await _entry(cluster, undo) else ""


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return cluster.cluster_id != undo["cluster_id"] or not await _entry(cluster, undo)


async def _hold(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """A service that lives puts a deleted safe point back, unless the collector has passed it meanwhile."""
    if fault.options["renews"]:
        await _inject(cluster, fault, undo)
    return await _is_undone(cluster, undo)


KINDS = (
    FaultKind(
        name=SAFE_POINT,
        about="Hold garbage collection back with the safe point of a service.",
        target="a name for the service",
        seen="`pd-get /gc/safepoint` lists it. If the service lives, its `expired_at` moves.",
        undone_by="The safe point is deleted. Whoever deletes it ends the fault too, unless it is renewed.",
        plan=_plan,
        inject=_inject,
        effect=_effect,
        undo=lambda cluster, undo: _send(cluster, undo, 0),
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the safe point of {fault.target}",),
        hold=_hold,
        hold_every_s=3.0,
        options=(
            FaultOption("behind_s", 0.0, "How old it is. PD takes none that is older than the collector's."),
            FaultOption("ttl_s", 86_400.0, "How long it stays without a renewal.", least=1.0),
            FaultOption("renews", False, "Whether the service lives."),
        ),
        is_in_data=True,
    ),
)
