"""Warm reset: a running deployment as it was when it was new, without starting it anew. Every member runs, no key is
left, all six gates are open.

Rules: the evidence of an end that nobody asked for is saved before anything else. Members that are down are started,
those that are paused go on, and `verify` waits for the gates. A member that ends meanwhile is started once more,
because it may have been about to end when the reset began. Then all keys go, region by region through the leaders,
in every column family that RawKV of API version 1 can name: `default`, and `write` and `lock`, where transactions keep
theirs. Emptiness is proven by a scan and never concluded from a deletion; as long as the scan finds a key (somebody
still writes, a leader moves) it is deleted again until the time is over. What a store refuses to delete, as one with
API version 2 does, is reported as a cluster that could not be emptied.

What stays: how regions are split, ids, timestamps, PD's configuration, the logs.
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
from drillyard.model.deployment import Deployment, Operation, name_option
from drillyard.model.member import DeployedMember
from drillyard.operations import up
from drillyard.operations.healing import heal_faults
from drillyard.runtimes.contract import TIMEOUT_S, UpRequest
from drillyard.runtimes.releases import check_release
from drillyard.runtimes.trials import check_no_trial
from drillyard.system.waiting import Deadline, to_its_end, until

if TYPE_CHECKING:
    from drillyard.clients.tikv import CallResult, RawClient

FAMILIES = ("default", "write", "lock")
CALL_S = 5.0
POLL_S = 0.01  # from a deletion to the scan that proves it


async def reset(cluster: ClusterAccess, timeout_s: float = TIMEOUT_S) -> ResetReport:
    """Reset the deployment. If it does not come back in time, the report says so and names the evidence."""
    deadline = Deadline.after(cluster.clock, timeout_s)
    if cluster.runtime.is_attached(cluster.name):
        raise NotSupported(f"{cluster.name} is attached, and its keys are never deleted", "reset a cluster of your own")
    deployment = await cluster.refresh()
    check_no_trial(deployment.directory)
    if deployment.is_up:
        check_release(deployment)
    await heal_faults(cluster)
    done = await _come_back(cluster, deadline)
    if done.ending is ReportOutcome.MEMBER_EXITED and done.report.may_be_removed:
        assert done.report.trouble is not None
        again = await _come_back(cluster, deadline)
        started = tuple(dict.fromkeys((*done.started, *again.started)))
        done = ResetReport(again.report, started, done.resumed, evidence=done.report.trouble.evidence)
    if done.ending is not ReportOutcome.OK:
        return done
    emptying = _Emptying(cluster)
    wrong = await emptying.run(deadline)
    done = replace(done, is_data_deleted=emptying.has_deleted)
    return replace(done, report=await _not_empty(cluster, done.report, wrong)) if wrong else done


async def _come_back(cluster: ClusterAccess, deadline: Deadline) -> ResetReport:
    """Start and resume, and wait for the gates."""
    deployment = await cluster.refresh()
    try:
        saved = await evidence.save_unseen_end(cluster.runtime, deployment, cluster.clock.now())
    except evidence.EvidenceLost as lost:
        raise RuntimeRefusal(
            f"{cluster.name} is left as it is: {lost}", "make room for its evidence, then try again"
        ) from lost
    started = tuple(member.name for member in deployment.members if not member.running)
    resumed = tuple(member.name for member in deployment.members if member.running and member.paused)
    if deployment.is_up:
        await to_its_end(_bring_back(cluster, deployment))
        report = await up.verify(cluster, deadline.left_s)
    else:
        report = await up.up(cluster, UpRequest(cluster.name, timeout_s=deadline.left_s))
    return ResetReport(report, started, resumed, evidence=saved)


async def _bring_back(cluster: ClusterAccess, deployment: Deployment) -> None:
    """Start and resume; a member that got there by itself meanwhile is as it should be."""

    async def one(member: DeployedMember) -> None:
        operation = Operation.RESUME if member.running else Operation.START
        with contextlib.suppress(WrongState):
            await cluster.runtime.act(deployment.name, member.name, operation)

    await asyncio.gather(*(one(member) for member in deployment.members if not member.running or member.paused))


class _Emptying:
    """The deletion of all keys. Clients are imported late, because the RPC library costs a quarter of a second."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._wrong = "the scan was not answered"
        self._is_refused = False
        self.has_deleted = False

    async def run(self, deadline: Deadline) -> str:
        """Delete until a scan finds nothing: why that was not to be had, or empty."""
        await self._cluster.refresh()
        async with self._cluster.raw(CALL_S) as client:

            async def check() -> bool | None:
                are_empty = True
                for family in FAMILIES:
                    are_empty = await self._empty(client, family) and are_empty
                    if self._is_refused:
                        return False
                return (are_empty and await self._has_no_transactions(client)) or None

            found = await until(check, deadline, poll_s=POLL_S)
        return "" if found else self._wrong

    async def _has_no_transactions(self, client: RawClient) -> bool:
        deletion = await client.delete_transactions()
        return deletion.is_ok or self._failed("the data of transactions could not be deleted", deletion)

    async def _empty(self, client: RawClient, family: str) -> bool:
        """Whether a scan finds no key in the family; what it finds is deleted."""
        from drillyard.clients.tikv import NO_SUCH_FAMILY

        scan = await client.scan(b"", b"", 1, family)
        if scan.is_ok and not scan.pairs:
            return True
        if scan.kind == NO_SUCH_FAMILY and family != FAMILIES[0]:
            return True
        if not scan.is_ok:
            return self._failed(f"a scan of family {family} failed", scan)
        deletion = await client.delete_range(b"", b"", family)
        if not deletion.is_ok:
            return self._failed(f"the keys of family {family} could not be deleted", deletion)
        self.has_deleted = True
        self._wrong = f"family {family} had a key again after all were deleted: a client is writing"
        return False

    def _failed(self, what: str, outcome: CallResult) -> bool:
        from drillyard.clients.tikv import ERROR, NO_SUCH_FAMILY

        self._wrong = f"{what}: {outcome.reason}"
        if outcome.kind in (ERROR, NO_SUCH_FAMILY):  # the same wherever and whenever one asks
            self._is_refused = True
        return False


async def _not_empty(cluster: ClusterAccess, report: Report, wrong: str) -> Report:
    """The report of a cluster that works and could not be emptied."""
    name = report.deployment
    deployment = await cluster.refresh()
    trouble = Problem(
        ReportOutcome.NOT_READY,
        f"{name} could not be emptied: {wrong}",
        next_command=f"drillyard verify --wait{name_option(name)}",
    )
    report = replace(report, ending=ReportOutcome.NOT_READY)
    subject = evidence.Subject("not-emptied", deployment, None, replace(report, trouble=trouble), report.timeline)
    saved = await evidence.save_if_possible(cluster.runtime, subject, cluster.clock.now())
    return replace(report, trouble=trouble.with_evidence(saved))
