"""How the expert relieves an overloaded store, and corrects the scheduled jobs that would undo that."""

from __future__ import annotations

from typing import Any

from drillyard.drills.rulesets.shift.clusters import PD_MEMBERS
from drillyard.drills.rulesets.shift.jobs.plan import CORES, RUN_EVERY_S, THREADS
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.model.jobs import EVICT, RATE_LIMIT, RETRIES, STORES

SLOW_MS = 900
SETTLE_S, MAX_CHECKS = 15, 5
HEADROOM = 1.1  # a batch application gets this much more than it needs
Summary = dict[str, Any]  # an entry of `clients`
Settings = dict[str, Any]  # named as in a scheduled job


def is_suffering(applications: list[Summary]) -> bool:
    recent = [one["last_30_s"] for one in applications if one["state"] == "running"]
    return any(one["failed"] > 3 or (one["worst_p99_ms"] or 0) > SLOW_MS for one in recent)


async def handle_overload(desk: Desk, names: list[str], *, corrects_jobs: bool = True) -> Duty:
    """Without `corrects_jobs`, this is the obvious repair, which does not last."""
    began_at, stores = desk.now, sorted(await desk.stores())
    applications = {name: await desk.call("job", job=name) for name in names}
    if desk.is_shift and not any(map(_is_greedy, applications.values())):  # another incident hurts them
        desk.has_handled_overload = False
        return
    wanted = await _relieve(desk, applications, stores)
    has_pinned_leaders = False
    for host in (*PD_MEMBERS, *stores):
        yield 0
        for job in (await desk.call("host", member=host, show="cron") or {}).get("jobs", ()):
            settings = (await desk.call("job", job=job["name"]))["settings"]
            has_pinned_leaders |= EVICT in settings
            if corrects_jobs:
                await _correct_job(desk, job["name"], settings, wanted)
    if corrects_jobs and desk.now - began_at > RUN_EVERY_S / 2:  # a job may have run meanwhile
        await _relieve(desk, {name: await desk.call("job", job=name) for name in names}, stores)
    if not desk.is_shift:
        for store in await desk.evicted_stores() if has_pinned_leaders else ():
            await desk.end_eviction(store)
        await _separate_leaders(desk, [one["terms"]["reads-regions"].split(",") for one in applications.values()])
        await desk.attempt("done")


def _is_greedy(application: dict[str, Any]) -> bool:
    settings, least = application["settings"], application["terms"].get("least-scans-per-second")
    return not 0 < settings[RATE_LIMIT] < 2 * least if least else bool(settings[RETRIES] > 1)


async def _relieve(desk: Desk, applications: dict[str, Any], stores: list[str]) -> Settings:
    """Correct the settings that are unsound for a busy store, and return their new values."""
    wanted: Settings = {}
    for name, application in applications.items():
        settings, least = application["settings"], application["terms"].get("least-scans-per-second")
        if least and _is_greedy(application):
            wanted[f"{name}.{RATE_LIMIT}"] = round(HEADROOM * least, 2)
        elif settings[RETRIES]:
            wanted[f"{name}.{RETRIES}"] = 0
    for key, value in wanted.items():
        name, _, setting = key.partition(".")
        await desk.call("edit_job", job=name, setting=setting, value=str(value))
    sizes = await desk.metric("tikv_unified_read_pool_thread_count", 30)
    for store in (one for one in stores if sizes.get(one, [CORES])[-1] < CORES):
        wanted[f"{STORES}.{THREADS}"] = CORES
        await desk.set_online(store, THREADS, str(CORES))
        await desk.call("edit_config", member=store, setting=THREADS, value=str(CORES))
    return wanted


async def _correct_job(desk: Desk, name: str, settings: Settings, wanted: Settings) -> None:
    for setting, value in settings.items():
        if setting == EVICT:
            await desk.call("edit_job", job=name, setting=setting)
        elif wanted.get(setting, value) != value:
            await desk.call("edit_job", job=name, setting=setting, value=str(wanted[setting]))


async def _separate_leaders(desk: Desk, regions_by_application: list[list[str]]) -> None:
    """Give each scanned region a store of its own. PD balances the number of leaders, so it may move one back."""
    regions = sorted({region for regions in regions_by_application for region in regions})
    if all(len(one) == 1 for one in regions_by_application) or await desk.evicted_stores():
        return
    for _ in range(MAX_CHECKS):
        await desk.wait(SETTLE_S)
        leaders = {one: (await desk.pd("GET", f"/region/id/{one}"))["leader"]["store_id"] for one in regions}
        stores = [one["id"] for one in (await desk.stores()).values()]
        crowded = [region for region, store in leaders.items() if list(leaders.values()).count(store) > 1]
        if not crowded:
            return
        idle = next(store for store in stores if store not in leaders.values())
        await desk.pd(
            "POST", "/operators", {"name": "transfer-leader", "region_id": int(crowded[0]), "to_store_id": idle}
        )
