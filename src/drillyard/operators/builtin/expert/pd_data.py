"""Expert rules for PD's embedded etcd: an exceeded space quota, and lost data."""

from __future__ import annotations

import asyncio
import re

from drillyard.model.expected import Closing
from drillyard.operators.builtin.expert.view import ClusterReads

START_S = 5.0
ID_MARGIN = 100  # recovery restarts ID allocation at this multiple of the highest logged ID


async def _each(view: ClusterReads, action: str, members: list[str]) -> None:
    for member in members:
        await view.do(action, member=member)
    await asyncio.sleep(START_S)


async def quota(view: ClusterReads) -> Closing | None:
    pds = await view.running("pd")
    if not pds or "NOSPACE" not in str((status := await view.read("etcd-status", member=pds[0])).get("errors")):
        return None
    view.name("pd-quota-full")
    for job in await view.jobs():
        if any(job["name"] in key for key in status["versions"]):
            await view.do("stop-job", job=job["name"])
    await view.do("etcd-compact")
    await _each(view, "etcd-defragment", pds)
    await view.do("etcd-disarm")
    await view.until(ClusterReads.tolerates_failures)
    return Closing.REPAIRED


async def majority_lost(view: ClusterReads) -> Closing | None:
    ended = [one["name"] for one in await view.members("pd", "exited")]
    lost = [pd for pd in ended if re.search("already been (bootstrapped|part of)", await view.log(pd))]
    if len(lost) <= len(survivors := await view.running("pd")):
        return None
    view.name("pd-data-lost", lost)
    for action in ("force-new-cluster", "pd-recover", "restart"):
        await _each(view, action, survivors[:1])
    await _each(view, "restart", await view.running("tikv"))
    await _each(view, "replace", lost)
    return Closing.REPAIRED


async def all_lost(view: ClusterReads) -> Closing | None:
    pds, stores = await view.running("pd"), [one["name"] for one in await view.members("tikv", "exited")]
    if not stores or not (found := re.search(r"no longer belongs to cluster (\d+)", await view.log(stores[0]))):
        return None
    view.name("pd-data-lost", pds)
    logs = " ".join([await view.log(pd) for pd in pds])
    highest = max(map(int, re.findall(r"new-end=(\d+)", logs)), default=10**6)
    await view.do("pd-recover", member=pds[0], cluster_id=found[1], alloc_id=ID_MARGIN * highest)
    await _each(view, "restart", pds)
    await _each(view, "start", stores)
    await view.until(ClusterReads.tolerates_failures)
    return Closing.REPAIRED


RULES = (quota, majority_lost, all_lost)
