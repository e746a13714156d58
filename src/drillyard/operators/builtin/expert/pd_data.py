"""Expert rules for PD's embedded etcd: an exceeded space quota, and lost data."""

from __future__ import annotations

import asyncio
import re

from drillyard.model.drill_expectations import Resolution
from drillyard.operators.builtin.expert.view import CachedClusterView

START_S = 5.0
ID_MARGIN = 100  # recovery restarts ID allocation at this multiple of the highest logged ID


async def _run_on_members(view: CachedClusterView, action: str, members: list[str]) -> None:
    for member in members:
        await view.run_action(action, member=member)
    await asyncio.sleep(START_S)


async def handle_full_etcd_quota(view: CachedClusterView) -> Resolution | None:
    pds = await view.running_members("pd")
    if not pds or "NOSPACE" not in str((status := await view.read("etcd-status", member=pds[0])).get("errors")):
        return None
    view.diagnose("pd-quota-full")
    for job in await view.jobs():
        if any(job["name"] in key for key in status["versions"]):
            await view.run_action("stop-job", job=job["name"])
    await view.run_action("etcd-compact")
    await _run_on_members(view, "etcd-defragment", pds)
    await view.run_action("etcd-disarm")
    await view.wait_until(CachedClusterView.tolerates_failures)
    return Resolution.REPAIRED


async def handle_majority_data_loss(view: CachedClusterView) -> Resolution | None:
    ended = [one["name"] for one in await view.members("pd", "exited")]
    lost = [pd for pd in ended if re.search("already been (bootstrapped|part of)", await view.log(pd))]
    if len(lost) <= len(survivors := await view.running_members("pd")):
        return None
    view.diagnose("pd-data-lost", lost)
    for action in ("force-new-cluster", "pd-recover", "restart"):
        await _run_on_members(view, action, survivors[:1])
    await _run_on_members(view, "restart", await view.running_members("tikv"))
    await _run_on_members(view, "replace", lost)
    return Resolution.REPAIRED


async def handle_total_data_loss(view: CachedClusterView) -> Resolution | None:
    pds, stores = await view.running_members("pd"), [one["name"] for one in await view.members("tikv", "exited")]
    if not stores or not (found := re.search(r"no longer belongs to cluster (\d+)", await view.log(stores[0]))):
        return None
    view.diagnose("pd-data-lost", pds)
    logs = " ".join([await view.log(pd) for pd in pds])
    highest = max(map(int, re.findall(r"new-end=(\d+)", logs)), default=10**6)
    await view.run_action("pd-recover", member=pds[0], cluster_id=found[1], alloc_id=ID_MARGIN * highest)
    await _run_on_members(view, "restart", pds)
    await _run_on_members(view, "start", stores)
    await view.wait_until(CachedClusterView.tolerates_failures)
    return Resolution.REPAIRED


RULES = (handle_full_etcd_quota, handle_majority_data_loss, handle_total_data_loss)
