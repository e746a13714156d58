"""`cluster()`, the context manager that starts a cluster and cleans it up afterwards."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import (
    asynccontextmanager,
    nullcontext,
)
from dataclasses import dataclass
from typing import Unpack

from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterKwargs, ClusterOptions, unique_name
from drillyard.api.yard import Yard
from drillyard.errors import DrillyardError, EvidenceLost, RuntimeRefusal
from drillyard.health.report import DownReport, ProgressListener, Report, ReportOutcome
from drillyard.operations import status
from drillyard.system.waiting import run_shielded


class NotReady(DrillyardError):
    """The cluster did not become healthy. The attribute `report` has the details."""

    def __init__(self, report: Report) -> None:
        problem = report.trouble
        super().__init__(f"{problem.text}; evidence: {problem.evidence}" if problem else report.ending.value)
        self.fix = f"`{problem.next_command}`" if problem else ""
        self.report = report


@asynccontextmanager
async def cluster(
    name: str | None = None,
    *,
    keep: bool = False,
    home: str | os.PathLike[str] | None = None,
    listener: ProgressListener | None = None,
    **wanted: Unpack[ClusterKwargs],
) -> AsyncIterator[Cluster]:
    """Start a cluster, wait until it is healthy, and remove it when the `async with` block exits.

    The keyword arguments are the fields of `ClusterOptions`. A new cluster is removed with its data, even if this
    program is killed. Pass `keep=True` to keep the cluster instead. An existing cluster called `name` keeps its data,
    and stays running if it was running before. If the block raises an exception, an evidence bundle is saved before
    anything is removed.

    Raises `NotReady` if the cluster does not become healthy, and `RuntimeRefusal` if it cannot be started.
    """
    yard, options = Yard(home, listener), ClusterOptions(**wanted)
    async with lease_cluster(yard, name or unique_name("cluster"), options, keep) as lease:
        try:
            yield lease.cluster
        except BaseException as error:
            if lease.stops_cluster:
                lease.keeps_data |= not await run_shielded(_save_evidence_for(lease.cluster, error))
            raise


@dataclass(slots=True)
class ClusterLease:
    """The temporary use of a cluster, and what happens to the cluster afterwards."""

    cluster: Cluster
    stops_cluster: bool
    keeps_data: bool  # set this if the logs are the only evidence of a failure
    down_report: DownReport | None = None


@asynccontextmanager
async def lease_cluster(yard: Yard, name: str, options: ClusterOptions, keep: bool) -> AsyncIterator[ClusterLease]:
    """Provide a healthy cluster during the block, by the rules of `cluster`, but leave evidence to the caller."""
    await yard.recover()
    await yard.down_orphans()
    existed = yard.exists(name)
    was_up = existed and (await status.runtime_status(yard._scope.open_cluster(name))).is_up
    lease = ClusterLease(yard.cluster(name), stops_cluster=not (keep or was_up), keeps_data=existed)
    with nullcontext() if keep or existed else yard._scope.runtime.own_cluster(name):
        try:
            report = await yard.up(options, name)
            if report.ending is not ReportOutcome.OK:
                lease.keeps_data |= not report.may_be_removed
                raise NotReady(report)
            lease.cluster.report = report
            yield lease
        finally:
            if lease.stops_cluster and yard.exists(name):
                lease.down_report = await run_shielded(lease.cluster.down(delete_data=not lease.keeps_data))


async def _save_evidence_for(handle: Cluster, error: BaseException) -> bool:
    """Save an evidence bundle and add its path to `error` as a note. Return True if it was saved."""
    try:
        bundle = await handle.save_evidence("block-failed")
    except (EvidenceLost, RuntimeRefusal) as lost:
        error.add_note(f"drillyard: {lost}")
        return False
    error.add_note(f"drillyard: evidence saved in {bundle}")
    return True
