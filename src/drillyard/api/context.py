"""`cluster()`, the context manager that starts a cluster and cleans it up afterwards."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import (
    asynccontextmanager,
    nullcontext,
)
from typing import Unpack

from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterKwargs, ClusterOptions, unique_name
from drillyard.api.yard import Yard
from drillyard.errors import DrillyardError, EvidenceLost, RuntimeRefusal
from drillyard.health.report import ProgressListener, Report, ReportOutcome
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
    yard = Yard(home, listener)
    chosen = name or unique_name("cluster")
    handle = yard.cluster(chosen)
    await yard.recover()
    await yard.down_orphans()
    existed = yard.exists(chosen)
    was_up = existed and (await status.runtime_status(yard._scope.open_cluster(chosen))).is_up
    is_saved = True
    with nullcontext() if keep or existed else yard._scope.runtime.own_cluster(chosen):
        try:
            report = await yard.up(ClusterOptions(**wanted), chosen)
            if report.ending is not ReportOutcome.OK:
                is_saved = report.may_be_removed
                raise NotReady(report)
            handle.report = report
            try:
                yield handle
            except BaseException as error:
                if not (keep or was_up):
                    is_saved = await run_shielded(_save_evidence_for(handle, error))
                raise
        finally:
            if not (keep or was_up) and yard.exists(chosen):
                await run_shielded(handle.down(delete_data=not existed and is_saved))


async def _save_evidence_for(handle: Cluster, error: BaseException) -> bool:
    """Save an evidence bundle and add its path to `error` as a note. Return True if it was saved."""
    try:
        bundle = await handle.save_evidence("block-failed")
    except (EvidenceLost, RuntimeRefusal) as lost:
        error.add_note(f"drillyard: {lost}")
        return False
    error.add_note(f"drillyard: evidence saved in {bundle}")
    return True
