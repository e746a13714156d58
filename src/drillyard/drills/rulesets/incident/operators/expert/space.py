"""Expert repairs for stores that are low on disk space.

The findings leave two questions to a cluster's owner: whether a service still needs its safe point, and which job fills
the disks. In a drill both can be decided, so these repairs submit the more specific cause themselves.
"""

from __future__ import annotations

import asyncio

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.model.drill_expectations import Resolution

GC_WAIT_S = 20.0
DISK_USAGE_INTERVAL_S = 60.0  # TiKV measures its disk usage this often, so freed space takes as long to show


async def handle_held_safe_point(view: CachedClusterView, services: tuple[str, ...], problems: Problems) -> Resolution:
    """Delete the safe point only if its owner has announced the service's end. PD cannot show that it is unused."""
    retired = f"cluster {services[0].removeprefix('ticdc-')} is retired"
    if not any(retired in notice["text"] for notice in await view.read("notices")):
        view.diagnose("safe-point-live", services[:1])
        return await _grow_disks(view, list(await view.stores()))
    view.diagnose("safe-point-dead", services[:1])
    await view.run_action("pd-send", method="DELETE", path=f"/gc/safepoint/{services[0]}")
    return await collect_garbage(view, (), problems)


async def handle_low_space(view: CachedClusterView, stores: tuple[str, ...], problems: Problems) -> Resolution:
    if 2 * len(stores) < len(await view.stores()):  # replicated data would have filled the other stores too
        view.diagnose("disk-full", stores)
        await _grow_disks(view, list(stores))
        return Resolution.REPAIRED
    job = min((one for one in await view.jobs() if one["state"] == "running"), key=lambda one: one["started_ago_s"])
    view.diagnose("bulk-import", [job["name"]])
    await view.run_action("stop-job", job=job["name"])
    return await _grow_disks(view, list(await view.stores()))


async def collect_garbage(view: CachedClusterView, subjects: tuple[str, ...], problems: Problems) -> Resolution:
    await view.run_action("run-gc")
    await asyncio.sleep(GC_WAIT_S)
    for store in await view.running_members("tikv"):
        await view.run_action("compact", member=store)
    await asyncio.sleep(DISK_USAGE_INTERVAL_S)
    return Resolution.REPAIRED


async def _grow_disks(view: CachedClusterView, stores: list[str]) -> Resolution:
    for store in stores:
        await view.run_action("grow-disk", member=store)
    return Resolution.HANDED_OVER
