"""Expert repairs for PD's embedded etcd: an exceeded space quota, and lost data."""

from __future__ import annotations

import asyncio
import re

from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems
from drillyard.model.drill_expectations import Resolution

START_S = 5.0
ID_MARGIN = 100  # recovery restarts ID allocation at this multiple of the highest logged ID


async def _run_on_members(view: CachedClusterView, action: str, members: list[str]) -> None:
    for member in members:
        await view.run_action(action, member=member)
    await asyncio.sleep(START_S)


async def free_etcd_quota(view: CachedClusterView, subjects: tuple[str, ...], problems: Problems) -> Resolution:
    pds = await view.running_members("pd")
    status = await view.read("etcd-status", member=pds[0])
    for job in await view.jobs():
        if any(job["name"] in key for key in status["versions"]):
            await view.run_action("stop-job", job=job["name"])
    await view.run_action("etcd-compact")
    await _run_on_members(view, "etcd-defragment", pds)
    await view.run_action("etcd-disarm")
    await view.wait_until(CachedClusterView.tolerates_failures)
    return Resolution.REPAIRED


async def recover(view: CachedClusterView, lost: tuple[str, ...], problems: Problems) -> Resolution:
    """`lost` is empty if all of PD has started again without its data."""
    if not lost:
        return await _rebuild_from_logs(view)
    if len(lost) > len(survivors := await view.running_members("pd")):
        await _rebuild_from_survivor(view, survivors[0])
    await _run_on_members(view, "replace", list(lost))
    return Resolution.REPAIRED


async def _rebuild_from_survivor(view: CachedClusterView, survivor: str) -> None:
    for action in ("force-new-cluster", "pd-recover", "restart"):
        await _run_on_members(view, action, [survivor])
    await _run_on_members(view, "restart", await view.running_members("tikv"))


async def _rebuild_from_logs(view: CachedClusterView) -> Resolution:
    pds, stores = await view.running_members("pd"), [one["name"] for one in await view.members("tikv", "exited")]
    if not stores or not (found := re.search(r"no longer belongs to cluster (\d+)", await view.log(stores[0]))):
        return Resolution.HANDED_OVER
    logs = " ".join([await view.log(pd) for pd in pds])
    highest = max(map(int, re.findall(r"new-end=(\d+)", logs)), default=10**6)
    await view.run_action("pd-recover", member=pds[0], cluster_id=found[1], alloc_id=ID_MARGIN * highest)
    await _run_on_members(view, "restart", pds)
    await _run_on_members(view, "start", stores)
    await view.wait_until(CachedClusterView.tolerates_failures)
    return Resolution.REPAIRED
