"""How the expert finds the member that makes requests fail or slows them down, and sees when a store has recovered."""

from __future__ import annotations

from typing import Any

from drillyard.drills.rulesets.shift.clusters import PD_MEMBERS
from drillyard.drills.rulesets.shift.operators import overload, pd_leader, settings
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.health.metric_scrapes import build_time_series

SLOW_MS, LATE_MS, SLOW_APPEND_S = 70, 190, 0.4
RECHECK_S = 35
APPEND_TIME = "tikv_raftstore_append_log_duration_seconds"
_REJECTIONS = ("raft_entry_too_large", "disk_full")
_OWN_FAILURES = ("timed-out", "no-connection", *_REJECTIONS)  # unlike, say, a leader change

Calls = dict[str, dict[str, Any]]  # the clients' statistics, by member


async def watch_clients(desk: Desk) -> Duty:
    checked_at = dict[str, float]()
    while True:
        jobs = (await desk.call("clients") or {}).get("jobs") or [{}]
        if not desk.has_handled_overload and overload.is_suffering(jobs[1:]):
            desk.has_handled_overload = True
            desk.follow_ups.append(overload.handle_overload(desk, [one["name"] for one in jobs[1:]]))
            yield 60
            continue
        recent = jobs[0].get("last_30_s", {})
        is_repaired = await _check_timestamps(desk, recent.get("timestamp_calls", {}))
        suspects = [
            store
            for store in _find_suspects(recent.get("store_calls", {}))
            if store not in desk.evicted and not desk.was_down_recently(store)
            if desk.now - checked_at.get(store, -60) >= 60
        ]
        if suspects and not is_repaired and not desk.unread:  # the next page may say that the store is down
            await _handle_suspect(desk, suspects[0], recent["store_calls"][suspects[0]].get("failures", {}))
            checked_at[suspects[0]] = desk.now
        yield 5 if suspects else 20


async def _check_timestamps(desk: Desk, calls: Calls) -> bool:
    """Return True if a PD member was to blame."""
    leaders = [name for name in _find_suspects(calls) if name in PD_MEMBERS]
    if not leaders or desk.now < desk.pd_settles_at:
        return False
    return await pd_leader.handle_bad_timestamps(desk, leaders[0], calls[leaders[0]]["failed"])


def _find_suspects(calls: Calls) -> list[str]:
    """Return the members whose calls are slow or fail, the worst first."""

    def badness_ms(name: str) -> float:
        failed = sum(calls[name].get("failures", {}).get(kind, 0) for kind in _OWN_FAILURES)
        return float(500 * failed + (calls[name]["mean_ms"] or 0))

    return sorted((name for name in calls if badness_ms(name) > SLOW_MS), key=badness_ms, reverse=True)


async def _handle_suspect(desk: Desk, store: str, failures: dict[str, int]) -> None:
    if failures.keys().isdisjoint(_REJECTIONS) and (cause := await find_fault(desk, store)):
        await desk.evict(store)
        await desk.diagnose(cause, store)
        await desk.unblock_scheduling()
        desk.follow_ups.append(await_recovery(desk, store, cause))
    elif await settings.correct_running_store(desk, store):
        await desk.diagnose("bad-config", store)


async def find_fault(desk: Desk, store: str, suspicion: str = "") -> str:
    """Return what is wrong with the store's own network or disk, or "". The suspected cause is checked first."""
    first, second = (_check_disk, _check_links) if suspicion == "slow-disk" else (_check_links, _check_disk)
    return await first(desk, store) or await second(desk, store)


async def _check_links(desk: Desk, store: str) -> str:
    if not (links := await desk.call("ping", member=store)):
        return ""
    clients = links["clients"]
    if not clients["reachable"]:
        return "link-cut"
    slow = [name for name, link in links.items() if link.get("median_ms", 0) > SLOW_MS]
    is_lossy = clients["max_ms"] > LATE_MS or not clients["answered"].startswith("5")
    return "link-slow" if is_lossy or "clients" in slow or 2 * len(slow) > len(links) else ""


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


async def await_recovery(desk: Desk, store: str, cause: str) -> Duty:
    """A lossy link can pass one check by chance, so the links are checked twice."""
    yield RECHECK_S
    while cause := await find_fault(desk, store, cause) or await _check_links(desk, store):
        yield RECHECK_S
    await desk.end_eviction(store)
