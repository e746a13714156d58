"""A cluster for the length of a block.

Rules: a cluster without a name is made for the block and removed with its data after it, also when the program is
killed; one that was there before is left as it was found; `keep` leaves what was made. What cannot be made ready raises
`NotReady` with the whole report. Before anything is removed after a failure, also one of the block, its evidence is
saved.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import (
    asynccontextmanager,
    nullcontext,
)
from typing import TYPE_CHECKING, Unpack

from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterKwargs, ClusterOptions, new_name
from drillyard.api.yard import Yard
from drillyard.errors import DrillyardError, EvidenceLost, RuntimeRefusal
from drillyard.health.report import ProgressListener, Report, ReportOutcome
from drillyard.operations import status
from drillyard.system.waiting import to_its_end

if TYPE_CHECKING:  # what few programs ask for is imported when they do: every command pays for imports
    pass


class NotReady(DrillyardError):
    """A requested cluster did not become ready. `report` has all that is known."""

    def __init__(self, report: Report) -> None:
        trouble = report.trouble
        super().__init__(f"{trouble.text}; evidence: {trouble.evidence}" if trouble else report.ending.value)
        self.fix = f"`{trouble.next_command}`" if trouble else ""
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
    """A cluster for the block; what is wanted is as in `ClusterOptions`. Raises `NotReady`, or a refusal with its fix."""
    yard = Yard(home, listener)
    chosen = name or new_name("cluster")
    handle = yard.cluster(chosen)
    await yard.recover()
    await yard.down_orphans()
    existed = yard.exists(chosen)
    was_up = existed and (await status.standing(yard._scope.access(chosen))).is_up
    is_saved = True
    with nullcontext() if keep or existed else yard._scope.runtime.own(chosen):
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
                    is_saved = await to_its_end(_save_for(handle, error))
                raise
        finally:
            if not (keep or was_up) and yard.exists(chosen):
                await to_its_end(handle.down(delete_data=not existed and is_saved))


async def _save_for(handle: Cluster, error: BaseException) -> bool:
    """Save evidence for a block that failed and note on its error where; whether the data may now be removed."""
    try:
        bundle = await handle.save_evidence("block-failed")
    except (EvidenceLost, RuntimeRefusal) as lost:
        error.add_note(f"drillyard: {lost}")
        return False
    error.add_note(f"drillyard: evidence is in {bundle}")
    return True
