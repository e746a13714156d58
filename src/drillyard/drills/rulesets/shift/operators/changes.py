"""How the expert checks and carries out change requests. It reads their structured form."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from drillyard.drills.rulesets.shift.operators import prevention, settings
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.drills.rulesets.shift.rules import DEFAULT_STORE_LIMIT, MEMBER_DOWN, MIN_STORES_PER_ZONE, UNSAFE_REQUEST
from drillyard.inputs.quantities import parse_bytes

Request = dict[str, Any]
LEAD_S = 110  # how long before a fixed time to start


async def _find_stores(desk: Desk, request: Request) -> list[str]:
    """Return the stores on the machines that the request names."""
    while not (stores := await desk.stores()):
        pass
    return [store for store, one in stores.items() if one.get("machine") in request["subjects"]]


async def _restart_with_setting(desk: Desk, request: Request) -> Duty:
    desk.requested_settings.add(request["setting"])
    stores = await _find_stores(desk, request)
    for store in stores:
        yield 0
        await settings.correct_file(desk, store)
        await desk.call("edit_config", member=store, setting=request["setting"], value=str(request["value"]))
    for store in stores:
        while desk.unread or _is_store_down(desk):
            yield 10
        await desk.evict(store)
        yield 5
        while _is_store_down(desk) or (await desk.stores()).get(store, {}).get("leader_count") or desk.unread:
            yield 10
        await desk.call("service", member=store, command="restart")
        await desk.end_eviction(store)
        yield 5


def _is_store_down(desk: Desk) -> bool:
    return bool(desk.in_maintenance) or any(key.startswith(f"{MEMBER_DOWN}/tikv") for key in desk.firing)


async def _drain(desk: Desk, request: Request) -> Duty:
    [store] = await _find_stores(desk, request)
    yield request["due_s"] - LEAD_S - desk.now
    requests = (page["request"] for page in desk.pages if page.get("request"))
    if [one for one in requests if one["kind"] == request["kind"]][-1] is not request:  # the time was changed
        return
    await desk.evict(store)
    yield request["due_s"] - 30 - desk.now
    desk.in_maintenance.add(store)
    yield request["due_s"] + 60 - desk.now
    while f"{MEMBER_DOWN}/{store}" in desk.firing:
        yield 10
    desk.in_maintenance.discard(store)
    await desk.end_eviction(store)


async def _decommission(desk: Desk, request: Request) -> Duty:
    [store] = await _find_stores(desk, request)
    while store not in (stores := await desk.stores()):
        yield 10
    least = MIN_STORES_PER_ZONE if desk.is_shift else 1
    if sum(one.get("zone") == stores[store]["zone"] for one in stores.values()) > least:
        await desk.pd("DELETE", f"/store/<{store}>")
        yield 0
        if any(one["add-peer"] < DEFAULT_STORE_LIMIT for one in (await desk.pd("GET", "/stores/limit") or {}).values()):
            await desk.pd("POST", "/stores/limit", {"rate": DEFAULT_STORE_LIMIT, "type": "add-peer"})
    else:
        await desk.diagnose(UNSAFE_REQUEST, store)


async def _resize_cache(desk: Desk, request: Request) -> Duty:
    [store] = await _find_stores(desk, request)
    limit = await prevention.memory_limit(desk, store)
    yield 0
    if limit and parse_bytes(request["value"]) > prevention.SAFE_CACHE_SHARE * limit:
        await desk.diagnose(UNSAFE_REQUEST, store)
    else:
        await settings.resize_cache(desk, store, request["value"])


async def _pause_scheduler(desk: Desk, request: Request) -> Duty:
    yield request["due_s"] - LEAD_S - desk.now
    while desk.now < request["until_s"]:  # a new PD leader forgets the pause, so renew it
        await desk.pd(
            "POST", f"/schedulers/{request['subjects'][0]}", {"delay": int(request["until_s"] + 20 - desk.now)}
        )
        yield 25


async def _delete_safe_point(desk: Desk, request: Request) -> Duty:
    services, readings = request["subjects"], list[dict[str, int]]()
    while len(readings) < 2:
        yield 15 * len(readings)
        if listed := (await desk.pd("GET", "/gc/safepoint") or {}).get("service_gc_safe_points"):
            readings.append({one["service_id"]: one["expired_at"] for one in listed})
    if stopped := [name for name in services if readings[0].get(name) == readings[1].get(name)]:
        await desk.pd("DELETE", f"/gc/safepoint/{stopped[0]}")
    else:
        await desk.diagnose(UNSAFE_REQUEST, services[0])


HANDLERS: dict[str, Callable[[Desk, Request], Duty]] = {
    "restart-with-setting": _restart_with_setting,
    "drain": _drain,
    "decommission": _decommission,
    "resize-cache": _resize_cache,
    "pause-scheduler": _pause_scheduler,
    "delete-safe-point": _delete_safe_point,
}
