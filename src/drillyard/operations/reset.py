"""Reset a cluster without recreating it: afterwards all members run, all keys are gone and all health checks pass.

The reset first saves evidence of any crash. It then starts stopped members, resumes paused members and waits for the
health checks. A member that exits during this wait is started once more, because it may already have been exiting
when the reset began.

Keys are deleted from every column family that RawKV API V1 can address: `default`, plus the transactional families
`write` and `lock`. A scan then confirms that each family is empty. If the scan finds a key, for example because a
client is still writing, the deletion is repeated until the timeout. If a store rejects the deletion, as it does with
API V2, the reset fails.

Region boundaries, IDs, timestamps, GC safe points, PD's configuration and the logs are not reset.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import NotSupported, RuntimeRefusal, WrongState
from drillyard.evidence import save as evidence
from drillyard.health.report import Problem, Report, ReportOutcome, ResetReport
from drillyard.model.deployment import Deployment, Operation, format_name_option
from drillyard.model.member import DeployedMember
from drillyard.operations import up
from drillyard.operations.healing import heal_faults
from drillyard.runtimes.contract import TIMEOUT_S, UpRequest
from drillyard.runtimes.release_check import check_release
from drillyard.runtimes.trial_lock import check_no_trial
from drillyard.system.waiting import Deadline, poll_until, run_shielded

if TYPE_CHECKING:
    from drillyard.clients.tikv import CallResult, RawClient

COLUMN_FAMILIES = ("default", "write", "lock")
CALL_S = 5.0
POLL_S = 0.01  # pause between a deletion and the scan that confirms it


async def reset(cluster: ClusterAccess, timeout_s: float = TIMEOUT_S) -> ResetReport:
    """Reset the cluster. If it does not become healthy in time, the report points to an evidence bundle."""
    deadline = Deadline.after(cluster.clock, timeout_s)
    if cluster.runtime.is_attached(cluster.name):
        raise NotSupported(
            f"{cluster.name} is attached, so Drillyard will not delete its keys", "use a cluster that Drillyard manages"
        )
    deployment = await cluster.refresh()
    check_no_trial(deployment.directory)
    if deployment.is_up:
        check_release(deployment)
    await heal_faults(cluster)
    done = await _restore_cluster(cluster, deadline)
    if done.ending is ReportOutcome.MEMBER_EXITED and done.report.may_be_removed:
        assert done.report.trouble is not None
        again = await _restore_cluster(cluster, deadline)
        started = tuple(dict.fromkeys((*done.started, *again.started)))
        done = ResetReport(again.report, started, done.resumed, evidence=done.report.trouble.evidence)
    if done.ending is not ReportOutcome.OK:
        return done
    emptying = _KeyDeleter(cluster)
    wrong = await emptying.run(deadline)
    done = replace(done, is_data_deleted=emptying.has_deleted)
    return replace(done, report=await _report_deletion_failure(cluster, done.report, wrong)) if wrong else done


async def _restore_cluster(cluster: ClusterAccess, deadline: Deadline) -> ResetReport:
    """Save evidence of any crash, get all members running, and wait for the health checks to pass."""
    deployment = await cluster.refresh()
    try:
        saved = await evidence.save_unrecorded_exits(cluster.runtime, deployment, cluster.clock.now())
    except evidence.EvidenceLost as lost:
        raise RuntimeRefusal(
            f"{cluster.name} was not reset: {lost}", "free some disk space for the evidence bundle, then try again"
        ) from lost
    started = tuple(member.name for member in deployment.members if not member.running)
    resumed = tuple(member.name for member in deployment.members if member.running and member.paused)
    if deployment.is_up:
        await run_shielded(_start_and_resume_members(cluster, deployment))
        report = await up.verify(cluster, deadline.left_s)
    else:
        report = await up.up(cluster, UpRequest(cluster.name, timeout_s=deadline.left_s))
    return ResetReport(report, started, resumed, evidence=saved)


async def _start_and_resume_members(cluster: ClusterAccess, deployment: Deployment) -> None:
    """Start the stopped members and resume the paused ones.

    It is not an error if a member is already running again.
    """

    async def start_or_resume(member: DeployedMember) -> None:
        operation = Operation.RESUME if member.running else Operation.START
        with contextlib.suppress(WrongState):
            await cluster.runtime.operate_member(deployment.name, member.name, operation)

    await asyncio.gather(
        *(start_or_resume(member) for member in deployment.members if not member.running or member.paused)
    )


class _KeyDeleter:
    """Deletes all keys in a cluster. The client modules are imported lazily, because they take 0.25 s to load."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._error = "the scan got no response"
        self._is_refused = False
        self.has_deleted = False

    async def run(self, deadline: Deadline) -> str:
        """Delete keys until a scan finds none. Return the reason for a failure, or "" on success."""
        await self._cluster.refresh()
        async with self._cluster.raw_client(CALL_S) as client:

            async def try_delete() -> bool | None:
                are_empty = True
                for family in COLUMN_FAMILIES:
                    are_empty = await self._clear_column_family(client, family) and are_empty
                    if self._is_refused:
                        return False
                return (are_empty and await self._delete_transactions(client)) or None

            found = await poll_until(try_delete, deadline, poll_s=POLL_S)
        return "" if found else self._error

    async def _delete_transactions(self, client: RawClient) -> bool:
        deletion = await client.delete_transactional_data()
        return deletion.is_ok or self._record_failure("transactional data could not be deleted", deletion)

    async def _clear_column_family(self, client: RawClient, family: str) -> bool:
        """Return True if the column family is already empty. Otherwise delete its keys and return False."""
        from drillyard.clients.tikv import NO_SUCH_FAMILY

        scan = await client.scan(b"", b"", 1, family)
        if scan.is_ok and not scan.pairs:
            return True
        if scan.kind == NO_SUCH_FAMILY and family != COLUMN_FAMILIES[0]:
            return True
        if not scan.is_ok:
            return self._record_failure(f"a scan of column family {family} failed", scan)
        deletion = await client.delete_range(b"", b"", family)
        if not deletion.is_ok:
            return self._record_failure(f"the keys in column family {family} could not be deleted", deletion)
        self.has_deleted = True
        self._error = f"new keys appeared in column family {family} after the deletion: a client is writing"
        return False

    def _record_failure(self, what: str, outcome: CallResult) -> bool:
        from drillyard.clients.tikv import ERROR, NO_SUCH_FAMILY

        self._error = f"{what}: {outcome.reason}"
        if outcome.kind in (ERROR, NO_SUCH_FAMILY):  # permanent errors, so a retry would not help
            self._is_refused = True
        return False


async def _report_deletion_failure(cluster: ClusterAccess, report: Report, wrong: str) -> Report:
    """Save evidence and return the failure report for a healthy cluster whose keys could not be deleted."""
    name = report.deployment
    deployment = await cluster.refresh()
    problem = Problem(
        ReportOutcome.NOT_READY,
        f"{name} could not be emptied: {wrong}",
        next_command=f"drillyard verify --wait{format_name_option(name)}",
    )
    report = replace(report, ending=ReportOutcome.NOT_READY)
    subject = evidence.BundleSubject("not-emptied", deployment, None, replace(report, trouble=problem), report.timeline)
    saved = await evidence.save_if_possible(cluster.runtime, subject, cluster.clock.now())
    return replace(report, trouble=problem.with_evidence(saved))
