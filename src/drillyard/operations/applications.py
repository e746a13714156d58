"""Report the applications that use a cluster: load generators, and the batch jobs that lock faults simulate.

This module reads only files in the Drillyard home directory, so it works while the cluster is unavailable. The result
never reveals that a job is an injected fault.
"""

from __future__ import annotations

import asyncio
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients.timestamps import physical_ms
from drillyard.faults import ledger as ledgers
from drillyard.faults.ledger import FaultEntry, FaultState, UndoneBy
from drillyard.faults.locks import BATCH, DEFAULT_JOB_NAME, LOCK_LEFT
from drillyard.load import progress_files
from drillyard.load.summary import MINUTES, job_summary, summarise_load


async def list_jobs(cluster: ClusterAccess) -> list[dict[str, Any]]:
    deployment, cluster_id = await cluster.refresh(), cluster.cluster_id
    names = {member.address: member.name for member in deployment.members}
    loads = await asyncio.to_thread(
        progress_files.read_loads, progress_files.loads_dir(cluster.home), cluster.name, cluster_id
    )
    now = cluster.clock.now()
    found = [summary for load in loads if (summary := summarise_load(load, names, now))]
    if ledgers.exists(cluster.home):
        with ledgers.opened(cluster.home) as ledger:
            entries = ledger.faults_since(cluster.name, now - 60 * MINUTES)
        locking = (entry for entry in entries if entry.intent.kind in (BATCH, LOCK_LEFT) and entry.since is not None)
        found += [_job_from_fault(entry, now) for entry in locking if entry.intent.undo["cluster_id"] == cluster_id]
    return found


def _job_from_fault(entry: FaultEntry, now: float) -> dict[str, Any]:
    intent = entry.intent
    if intent.kind == LOCK_LEFT:
        state, ended_at = "gone", entry.since
    elif entry.state is not FaultState.UNDONE:
        state, ended_at = "running", None
    else:
        state, ended_at = "gone" if entry.by == UndoneBy.HANDLED else "finished", entry.changed_at
    name, start = str(intent.options.get("job", DEFAULT_JOB_NAME)), intent.undo["start"]
    return job_summary(name, state, physical_ms(start) / 1000, ended_at, now) | {"transaction": start}
