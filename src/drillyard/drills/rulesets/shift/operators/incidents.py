"""How the expert responds to a shift's alerts."""

from __future__ import annotations

from typing import Any

from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.drills.rulesets.shift.operators.prevention import shrink_cache
from drillyard.drills.rulesets.shift.rules import FALSE_ALARM
from drillyard.health.metric_scrapes import build_time_series

SLOW_MS, SLOW_APPEND_S = 110, 0.25
RECHECK_S = 35
APPEND_TIME = "tikv_raftstore_append_log_duration_seconds"
RECENT_START_S = 60


async def handle_member_alert(desk: Desk, member: str) -> Duty:
    if member in desk.in_maintenance:
        return
    host = await desk.call("host", member=member)
    if host is None:
        await desk.diagnose("host-down", member)
        async for delay in _await_hardware_verdict(desk, member):
            yield delay
    elif host["state"] != "running":
        cause = await _remove_obstacle(desk, member, host)
        await desk.call("service", member=member, command="start")
        await desk.diagnose(cause, member)
    elif host["started_ago_s"] > RECENT_START_S:
        await _check_link_to_pd(desk, member)


async def _remove_obstacle(desk: Desk, member: str, host: dict[str, Any]) -> str:
    """Remove whatever would keep the member from running, and return the cause of its exit."""
    for setting in (member.startswith("tikv") and await desk.call("host", member=member, show="config")) or ():
        if setting not in desk.usual_settings:
            await desk.call("edit_config", member=member, setting=setting)
    if host["listeners"]:
        await desk.call("kill_process", member=member, pid=host["listeners"][0]["pid"])
        return "port-taken"
    if host["last_end"]["out_of_memory"]:
        await shrink_cache(desk, member, host["memory_limit_bytes"])
        return "out-of-memory"
    return "killed" if host["last_end"]["how"].startswith("SIG") else "bad-config"


async def _check_link_to_pd(desk: Desk, store: str) -> None:
    links = await desk.call("ping", member=store) or {}
    pds = [name for name in links if name.startswith("pd")]
    reachable = [name for name in pds if links[name]["reachable"]]
    if reachable and reachable != pds:
        for one in (await desk.pd("GET", "/members") or {}).get("members", ()):
            if one.get("leader_priority") and one["name"] not in reachable:
                await desk.pd("POST", f"/members/name/{one['name']}", {"leader-priority": 0})
        await desk.pd("POST", f"/leader/transfer/{reachable[0]}")
    await desk.diagnose(FALSE_ALARM if reachable == pds else "link-cut", store)


async def _await_hardware_verdict(desk: Desk, store: str) -> Duty:
    while not any(store in page["members"] and "scrapped" in page["text"] for page in desk.pages):
        if f"member-down/{store}" not in desk.firing:
            return
        yield 10
    await desk.pd("DELETE", f"/store/<{store}>")
    spares = await desk.call("add_store") or ()
    yield 0
    await desk.unblock_scheduling()
    while not (lost := await desk.pd("GET", f"/store/<{store}>")):
        yield 10
    labels = {label["key"]: label["value"] for label in lost["store"]["labels"]}
    for spare in spares:
        while not await desk.pd("POST", f"/store/<{spare}>/label", labels | {"host": spare}):
            yield 10


def _count_unanswered(calls: dict[str, Any]) -> int:
    return sum(calls.get("failures", {}).get(kind, 0) for kind in ("timed-out", "no-connection"))


async def find_degraded_stores(desk: Desk) -> list[str]:
    """Evict the leaders from the stores that are to blame for bad requests, and return those stores."""
    jobs = (await desk.call("clients") or {}).get("jobs", ())
    calls = {name: one for job in jobs for name, one in job["last_30_s"].get("store_calls", {}).items()}
    badness = {name: 1000 * _count_unanswered(one) + (one["mean_ms"] or 0) for name, one in calls.items()}
    suspects = [
        name
        for name in sorted(calls, key=lambda name: -badness[name])
        if ((calls[name]["max_ms"] or 0) > 3 * SLOW_MS or badness[name] > SLOW_MS)
        and name not in desk.evicted
        and not desk.was_down_recently(name)
    ]
    found = list[str]()
    for store in suspects[:2]:
        may_be_down = desk.unread and "no-connection" in calls[store].get("failures", ())  # the next page will say
        if may_be_down or (found and badness[store] <= SLOW_MS):  # the first fault explains a few slow calls
            continue
        if cause := await _find_fault(desk, store):
            await desk.evict(store)
            await desk.diagnose(cause, store)
            found.append(store)
    if found:
        await desk.unblock_scheduling()
    return found


async def _find_fault(desk: Desk, store: str, suspicion: str = "") -> str:
    """Return what is wrong with the store's own network or disk, or "". The suspected cause is checked first."""
    first, second = (_check_disk, _check_links) if suspicion == "slow-disk" else (_check_links, _check_disk)
    return await first(desk, store) or await second(desk, store)


async def _check_links(desk: Desk, store: str) -> str:
    if not (links := await desk.call("ping", member=store)):
        return ""
    if not links["clients"]["reachable"]:
        return "link-cut"
    slow = [name for name, link in links.items() if link.get("median_ms", 0) > SLOW_MS]
    return "link-slow" if "clients" in slow or 2 * len(slow) > len(links) else ""


async def _check_disk(desk: Desk, store: str) -> str:
    """Without a recent sample, as just after a network fault, read the store's metrics twice."""
    appends = (await desk.metric(APPEND_TIME, 30)).get(store) or [await _measure_appends(desk, store)]
    return "slow-disk" if appends[-1] > SLOW_APPEND_S else ""


async def _measure_appends(desk: Desk, store: str) -> float:
    pages = [
        "\n".join(await desk.call("store_api", member=store, path="/metrics", match=APPEND_TIME) or ())
        for _ in range(2)
    ]
    return next((means[-1] for means in build_time_series(pages, APPEND_TIME).values()), None) or 0.0


async def await_recovery(desk: Desk, store: str) -> Duty:
    cause = ""
    while found := await _find_fault(desk, store, cause):
        cause = found
        yield RECHECK_S
    await desk.end_eviction(store)
