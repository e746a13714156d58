"""The `safe-point` fault: a service safe point in PD blocks the garbage collection of old MVCC versions.

The fault simulates a service such as a TiCDC cluster. A running service renews its safe point. One that does not may be
gone for good or only paused, and PD cannot tell which.
"""

from __future__ import annotations

from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients import response_parsing
from drillyard.faults.fault import Fault, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.locks import validate_job_name

SAFE_POINT = "safe-point"


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> Undo:
    from drillyard.clients.garbage_collection import GC_WORKER_SERVICE, timestamp_before

    if validate_job_name(fault.target) == GC_WORKER_SERVICE:
        raise FaultRefused(
            f"the name {GC_WORKER_SERVICE} is reserved for the garbage collector", "use a different service name"
        )
    if await _find_safe_point(cluster, {"service": fault.target}):
        raise FaultRefused(f"{fault.target} already has a safe point", "use a different service name")
    async with cluster.txn_client() as client:
        at = await timestamp_before(client, float(fault.options["behind_s"]))
    return {"service": fault.target, "at": at, "cluster_id": await cluster.pd.cluster_id()}


async def _update_safe_point(cluster: ClusterAccess, undo: Undo, ttl_s: float) -> None:
    from drillyard.clients.garbage_collection import set_service_safe_point

    if cluster.cluster_id == undo["cluster_id"]:
        async with cluster.txn_client() as client:
            await set_service_safe_point(client, undo["service"], undo["at"], int(ttl_s))


async def _inject(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _update_safe_point(cluster, undo, float(fault.options["ttl_s"]))


async def _find_safe_point(cluster: ClusterAccess, undo: Undo) -> Any:
    listed = response_parsing.required_field(await cluster.pd.request("GET", "/gc/safepoint"), "service_gc_safe_points")
    return next((one for one in response_parsing.as_list(listed or []) if one["service_id"] == undo["service"]), None)


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    return (
        f"garbage collection cannot advance past timestamp {undo['at']}"
        if await _find_safe_point(cluster, undo)
        else ""
    )


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    return cluster.cluster_id != undo["cluster_id"] or not await _find_safe_point(cluster, undo)


async def _maintain(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Renew the safe point if the fault simulates a live service. Return True if the safe point no longer exists.

    Renewing also recreates a deleted safe point, unless garbage collection has already advanced past it.
    """
    if fault.options["renews"]:
        await _inject(cluster, fault, undo)
    return await _is_undone(cluster, undo)


KINDS = (
    FaultKind(
        name=SAFE_POINT,
        about="Block garbage collection by registering a service safe point in PD.",
        target="a name for the service",
        seen="The action `pd-get /gc/safepoint` lists the service. If the safe point is being renewed, its "
        "`expired_at` time keeps advancing.",
        undone_by="The safe point is deleted. Deleting it yourself also ends the fault, unless the service renews it.",
        plan=_plan_undo,
        inject=_inject,
        effect=_measure_effect,
        undo=lambda cluster, undo: _update_safe_point(cluster, undo, 0),
        is_undone=_is_undone,
        resources=lambda cluster, fault: (f"the safe point of {fault.target}",),
        hold=_maintain,
        hold_every_s=3.0,
        options=(
            FaultOption(
                "behind_s",
                0.0,
                "Age of the safe point, in seconds. PD rejects a safe point older than the garbage collector's own.",
            ),
            FaultOption("ttl_s", 86_400.0, "Seconds until the safe point expires if it is not renewed.", least=1.0),
            FaultOption(
                "renews", False, "Whether to keep renewing the safe point, as a live service would (true or false)."
            ),
        ),
        is_in_data=True,
    ),
)
