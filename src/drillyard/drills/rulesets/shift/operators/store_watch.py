"""The expert's regular look at PD's list of stores, for disks that fill and leaders that are unevenly spread."""

from __future__ import annotations

from typing import Any

from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.events.uneven_leaders import BALANCER, REJECT_LEADER
from drillyard.drills.rulesets.shift.operators import bad_requests, settings
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.inputs.quantities import parse_bytes

EVERY_S = 30
EVICTION_TAKES_S = 30
WORRYING_FREE_SHARE = 0.6
GRANT = "grant-leader-scheduler"

Stores = dict[str, dict[str, Any]]


async def take_over(desk: Desk) -> None:
    """Note what a store's file looks like, and adopt the evictions of the previous shift."""
    desk.usual_settings = await settings.read_file(desk, "tikv0") or {}
    for store in await desk.evicted_stores():
        _adopt_eviction(desk, store, "slow-disk")


def _adopt_eviction(desk: Desk, store: str, cause: str) -> None:
    desk.evicted[store] = desk.now
    desk.follow_ups.append(bad_requests.await_recovery(desk, store, cause))


async def watch_stores(desk: Desk) -> Duty:
    cleaned = set[str]()
    while True:
        stores = {
            store: status
            for store, status in (await desk.stores()).items()
            if store and status["state_name"] == "Up" and not desk.was_down_recently(store)
        }
        if not desk.unread:  # the news may be of a failure that explains the counts
            await _check_evictions(desk, stores)
            await _check_balance(desk, {store: one for store, one in stores.items() if store not in desk.evicted})
        for store, status in stores.items():
            free = parse_bytes(status["available"]) / max(1, parse_bytes(status["capacity"]))
            if rules.MIN_FREE_PERCENT / 100 < free < WORRYING_FREE_SHARE and store not in cleaned:
                cleaned.add(store)
                if await desk.running_setting(store, "log.level") == "debug":
                    await desk.call("delete_files", member=store, pattern="logs/*")
                    await desk.set_online(store, "log.level", "info")
        yield EVERY_S


async def handle_space_alert(desk: Desk, store: str) -> Duty:
    logs = (await desk.call("host", member=store, show="files") or {}).get("old_logs", {})
    if sum(logs.values()) > 1 << 30:
        await desk.call("delete_files", member=store, pattern="logs/*")
        await desk.diagnose("low-space", store)
    elif await settings.correct_running_store(desk, store):
        await desk.diagnose("bad-config", store)
    elif not desk.was_diagnosed_recently(store):  # the alert may lag behind the repair
        await desk.diagnose(rules.FALSE_ALARM, store)
    yield 0


async def _check_evictions(desk: Desk, stores: Stores) -> None:
    """Make sure that the stores that we evicted have no leaders."""
    for store, since in list(desk.evicted.items()):
        if stores.get(store, {}).get("leader_count") and desk.now - since >= EVICTION_TAKES_S:
            await desk.unblock_scheduling()
            await desk.evict(store)


async def _check_balance(desk: Desk, stores: Stores) -> None:
    counts = {store: one.get("leader_count", 0) for store, one in stores.items()}
    for store in (store for store, one in stores.items() if one["leader_weight"] != 1):
        await desk.pd("POST", f"/store/<{store}>/weight", {"leader": 1, "region": 1})
        return await desk.diagnose(rules.BAD_SCHEDULING, store)
    if not counts or (min(counts.values()) and max(counts.values()) * len(counts) < 1.6 * sum(counts.values())):
        return None
    schedulers = await desk.pd("GET", "/schedulers") or []
    if GRANT in schedulers:
        store = max(counts, key=counts.__getitem__)
        await desk.pd("DELETE", f"/schedulers/{GRANT}")
        return await desk.diagnose(rules.BAD_SCHEDULING, store)
    for store in [store for store, count in counts.items() if not count and "machine" in stores[store]][:1]:
        if cause := await _bring_leaders_back(desk, store, stores[store], schedulers):
            await desk.diagnose(cause, store)
    return None


async def _bring_leaders_back(desk: Desk, store: str, status: dict[str, Any], schedulers: list[str]) -> str:
    """Undo whatever keeps leaders off the store, unless the store is faulty. Return the cause, if there is one."""
    if store in await desk.evicted_stores({store: status}):
        if cause := await bad_requests.find_fault(desk, store):
            _adopt_eviction(desk, store, cause)
            return cause
        await desk.end_eviction(store)
    elif labels := (await desk.pd("GET", "/config/label-property") or {}).get(REJECT_LEADER):
        label = {"label-key": labels[0]["key"], "label-value": labels[0]["value"]}
        await desk.pd("POST", "/config/label-property", {"type": REJECT_LEADER, "action": "delete", **label})
    elif schedulers and BALANCER not in schedulers:
        await desk.pd("POST", "/schedulers", {"name": BALANCER})
    elif BALANCER in (await desk.pd("GET", "/schedulers?status=paused") or ()):
        await desk.pd("POST", f"/schedulers/{BALANCER}", {"delay": 0})
    elif not await desk.unblock_scheduling():
        return ""
    return rules.BAD_SCHEDULING
