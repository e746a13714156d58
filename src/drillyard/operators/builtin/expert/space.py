"""Expert rule for stores that are low on disk space, because of old MVCC versions, live data or other files."""

from __future__ import annotations

import asyncio
from statistics import median
from typing import Any

from drillyard.clients import response_parsing
from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert.view import CachedClusterView

LOW_FREE_FRACTION, AMPLE_FREE_FRACTION = 0.35, 0.6
RENEWAL_S, GC_WAIT_S = 8.0, 20.0


def free_space_fraction(store: dict[str, Any]) -> float:
    return response_parsing.parse_size(store["available"]) / (response_parsing.parse_size(store["capacity"]) or 1)


async def _read_service_safe_points(view: CachedClusterView) -> dict[str, Any]:
    listed = (await view.read("pd-get", path="/gc/safepoint")).get("service_gc_safe_points") or ()
    return {one["service_id"]: one for one in listed}


async def handle_low_space(view: CachedClusterView) -> Resolution | None:
    free = {name: free_space_fraction(entry) for name, entry in (await view.stores()).items()}
    if not (stores := [name for name in free if free[name] < LOW_FREE_FRACTION]):
        return None
    if median(free.values()) > AMPLE_FREE_FRACTION:  # replicated data would have filled the other stores too
        view.diagnose("disk-full", stores)
        await _grow_disks(view, stores)
        return Resolution.REPAIRED
    services = await _read_service_safe_points(view)
    oldest = min(services, key=lambda name: services[name]["safe_point"], default=None)
    if oldest is None:
        view.diagnose("gc-off")
        return await _run_gc_and_compact(view, stores)
    if oldest == "gc_worker":
        job = min((one for one in await view.jobs() if one["state"] == "running"), key=lambda o: o["started_ago_s"])
        view.diagnose("bulk-import", [job["name"]])
        await view.run_action("stop-job", job=job["name"])
        return await _grow_disks(view, stores)
    await asyncio.sleep(RENEWAL_S)
    if (await _read_service_safe_points(CachedClusterView(view.session)))[oldest]["expired_at"] > services[oldest][
        "expired_at"
    ]:
        view.diagnose("safe-point-live", [oldest])
        return await _grow_disks(view, stores)
    view.diagnose("safe-point-dead", [oldest])
    await view.run_action("pd-send", method="DELETE", path=f"/gc/safepoint/{oldest}")
    return await _run_gc_and_compact(view, stores)


async def _run_gc_and_compact(view: CachedClusterView, stores: list[str]) -> Resolution:
    await view.run_action("run-gc")
    await asyncio.sleep(GC_WAIT_S)
    for store in stores:
        await view.run_action("compact", member=store)
    return Resolution.REPAIRED


async def _grow_disks(view: CachedClusterView, stores: list[str]) -> Resolution:
    for store in stores:
        await view.run_action("grow-disk", member=store)
    return Resolution.HANDED_OVER


RULES = (handle_low_space,)
