"""The `prove` command: start a new cluster, run the health checks, stop the cluster, and verify the clean-up.

The cluster is removed whether or not the checks pass, but any evidence bundle is kept. The result is a checklist.
Besides the health checks, it shows whether PD's health endpoint reports every member healthy and whether every store
is `Up`.
"""

from __future__ import annotations

from dataclasses import replace

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse
from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.report import DownReport, ProofReport, Report, ReportOutcome, TimelineEntry
from drillyard.model.deployment import removal_command
from drillyard.operations.operate import down
from drillyard.operations.up import up
from drillyard.runtimes.contract import UpRequest
from drillyard.system.waiting import run_shielded


async def prove(cluster: ClusterAccess, request: UpRequest) -> ProofReport:
    """Start, verify and remove a temporary cluster. The requested cluster name must not be in use."""
    if cluster.runtime.load_plan(request.name) is not None:
        fix = f"choose another name, or remove the cluster first with {removal_command(request.name)}"
        raise Misuse(f"cluster {request.name!r} already exists, but `prove` needs to create a new one", fix)
    with cluster.runtime.own_cluster(request.name):
        try:
            report = await up(cluster, request)
        except BaseException:
            await _take_down(cluster)
            raise
        taken = await _take_down(cluster, delete_data=report.may_be_removed)
    entries = (*report.timeline, TimelineEntry(cluster.clock.now(), _format_shutdown(taken)))
    return ProofReport(replace(report, timeline=entries), taken, build_checklist(report, taken))


def build_checklist(report: Report, taken: DownReport | None) -> tuple[tuple[str, bool], ...]:
    """Return the checklist as (description, passed) pairs."""
    holds = {row.gate for row in report.gates if row.status == CheckStatus.HOLDS}
    roles = [row.role for row in report.members]
    checks = tuple((f"health check {check.value}", check.value in holds) for check in HealthCheck)
    return (
        ("no member exited", report.ending is not ReportOutcome.MEMBER_EXITED and HealthCheck.PROCESSES in holds),
        (
            f"PD health endpoint returns 200 with {roles.count('pd')} of {roles.count('pd')} healthy",
            HealthCheck.PD_QUORUM in holds,
        ),
        (
            f"{roles.count('tikv')} {'store' if roles.count('tikv') == 1 else 'stores'} Up",
            HealthCheck.STORES_UP in holds,
        ),
        *checks,
        ("stopped and cleaned up", taken is not None and taken.is_clean and taken.is_data_deleted),
    )


async def _take_down(cluster: ClusterAccess, *, delete_data: bool = True) -> DownReport | None:
    """Stop the cluster if it exists. This is shielded from cancellation, so the clean-up always completes."""
    if cluster.runtime.load_plan(cluster.name) is None:
        return None
    return await run_shielded(down(cluster, delete_data=delete_data))


def _format_shutdown(taken: DownReport | None) -> str:
    if taken is None:
        return "nothing to stop"
    return (
        "stopped and cleaned up" if taken.is_clean else f"clean-up incomplete; still present: {', '.join(taken.left)}"
    )
