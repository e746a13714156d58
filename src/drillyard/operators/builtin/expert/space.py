"""Expert rule for stores that are low on disk space, because of either old MVCC versions or live data."""

from __future__ import annotations

import asyncio
from typing import Any

from drillyard.clients import bodies
from drillyard.model.expected import Closing
from drillyard.operators.builtin.expert.view import ClusterReads

SHORT = 0.35
RENEWAL_S, COLLECTING_S = 8.0, 20.0


def free_share(store: dict[str, Any]) -> float:
    return bodies.size(store["available"]) / (bodies.size(store["capacity"]) or 1)


async def _services(view: ClusterReads) -> dict[str, Any]:
    listed = (await view.read("pd-get", path="/gc/safepoint")).get("service_gc_safe_points") or ()
    return {one["service_id"]: one for one in listed}


async def short_of_space(view: ClusterReads) -> Closing | None:
    if not (stores := [name for name, entry in (await view.stores()).items() if free_share(entry) < SHORT]):
        return None
    services = await _services(view)
    oldest = min(services, key=lambda name: services[name]["safe_point"], default=None)
    if oldest is None:
        view.name("gc-off")
        return await _collect(view, stores)
    if oldest == "gc_worker":
        job = min((one for one in await view.jobs() if one["state"] == "running"), key=lambda o: o["started_ago_s"])
        view.name("bulk-import", [job["name"]])
        await view.do("stop-job", job=job["name"])
        return await _grow(view, stores)
    await asyncio.sleep(RENEWAL_S)
    if (await _services(ClusterReads(view.session)))[oldest]["expired_at"] > services[oldest]["expired_at"]:
        view.name("safe-point-live", [oldest])
        return await _grow(view, stores)
    view.name("safe-point-dead", [oldest])
    await view.do("pd-send", method="DELETE", path=f"/gc/safepoint/{oldest}")
    return await _collect(view, stores)


async def _collect(view: ClusterReads, stores: list[str]) -> Closing:
    await view.do("run-gc")
    await asyncio.sleep(COLLECTING_S)
    for store in stores:
        await view.do("compact", member=store)
    return Closing.REPAIRED


async def _grow(view: ClusterReads, stores: list[str]) -> Closing:
    for store in stores:
        await view.do("grow-disk", member=store)
    return Closing.HANDED_OVER


RULES = (short_of_space,)
