"""Run an operation on one member, or stop or adopt a whole cluster.

The runtime performs and records each member operation. Before stopping a cluster, `down` saves an evidence bundle if
a member has crashed since the last bundle. Afterwards, `down` verifies that all resources were released and reports
which files were kept.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from drillyard.access import ClusterAccess, OperationContext
from drillyard.errors import NoSuchDeployment, NotSupported, RuntimeRefusal, WrongState
from drillyard.evidence import save as evidence
from drillyard.health.report import DownReport, MemberRow, Problem, ReportOutcome, member_row
from drillyard.model.deployment import Deployment, Operation, format_name_option
from drillyard.operations import hosts_file
from drillyard.operations.healing import heal_faults
from drillyard.operations.host_status import require_host_reachable
from drillyard.operations.status import DeploymentStatus, runtime_status
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.system.waiting import run_shielded


async def operate(cluster: ClusterAccess, operation: Operation, member: str) -> MemberRow:
    """Run an operation on a member and return the member's new state.

    The operation is shielded from cancellation, because an interrupted restart would leave the member stopped. Raises
    NotSupported, without changing anything, if the runtime does not support the operation.
    """
    deployment = await cluster.refresh()
    require_host_reachable(cluster, member)
    if operation not in deployment.abilities:
        able = ", ".join(one.value for one in Operation if one in deployment.abilities)
        raise NotSupported(
            f"the {deployment.runtime} runtime cannot {operation} a member", f"supported operations: {able}"
        )
    try:
        done = await run_shielded(cluster.runtime.operate_member(cluster.name, member, operation))
    except WrongState as refused:
        fix = _suggest_fix(await cluster.refresh(), operation, member) or refused.fix
        raise WrongState(refused.problem, fix) from refused
    return member_row(done)


def _suggest_fix(deployment: Deployment, operation: Operation, name: str) -> str:
    """Return a command to suggest when the member is in the wrong state for `operation`, or "" if none would help."""
    member, option = deployment.member(name), format_name_option(deployment.name)
    if deployment.is_stopping or is_in_trial(deployment.directory):
        return ""
    if not deployment.is_up:
        return f"`drillyard up{option}`"
    if not member.running:
        return f"`drillyard start {name}{option}`"
    if member.paused and operation in (Operation.START, Operation.PAUSE):
        return f"`drillyard resume {name}{option}`"
    return ""


async def down(cluster: ClusterAccess, *, delete_data: bool = False, saves_evidence: bool = True) -> DownReport:
    """Heal any faults, stop all members, and verify that their resources were released."""
    name = cluster.name
    if cluster.runtime.is_attached(name):  # detach without contacting the cluster
        # Leave the hosts files alone if `delete_data` is set, because `stop()` rejects that for an attached cluster.
        names = () if delete_data else hosts_file.remove_deployment_entries(cluster.runtime.home.directory(name))
        kept = (await cluster.runtime.stop(name, delete_data=delete_data)).kept
        return DownReport(name, is_clean=not names, left=names, kept=tuple(map(str, kept)), is_detached=True)
    await heal_faults(cluster)
    try:
        saved = await _save_crash_evidence(cluster) if saves_evidence else ""
    except evidence.EvidenceLost as lost:
        saved, delete_data = f"{lost}; data and logs are kept", False
    await cluster.disconnect()  # a running relay container would prevent removal of the network
    left_names = hosts_file.remove_deployment_entries(cluster.runtime.home.directory(name))
    try:
        report = await cluster.runtime.stop(name, delete_data=delete_data)
    except asyncio.CancelledError:
        text = f"{name}: interrupted, but the shutdown was completed"
        cluster.listener.cut_short(
            Problem(ReportOutcome.INTERRUPTED, text, next_command=f"drillyard down{format_name_option(name)}")
        )
        raise
    left = (
        *(f"process {pid}" for pid in report.left_pids),
        *(f"port {port}, used by {owner}" for port, owner in report.left_ports.items()),
        *(str(path) for path in report.left_paths),
        *report.left_objects,
        *left_names,
    )
    return DownReport(
        deployment=name,
        is_clean=report.is_clean and not left_names,
        stopped=report.stopped,
        killed=report.killed,
        checked_pids=len(report.checked_pids),
        checked_ports=len(report.checked_ports),
        checked_containers=len(report.checked_containers),
        left=left,
        is_data_deleted=report.data_deleted,
        kept=tuple(str(path) for path in report.kept),
        evidence=saved,
    )


async def down_all(scope: OperationContext, *, delete_data: bool = False) -> tuple[DownReport, ...]:
    """Stop every cluster in turn. If a cluster cannot be stopped, report the failure and continue."""
    done = []
    for name in scope.runtime.cluster_names():
        try:
            done.append(await down(scope.open_cluster(name), delete_data=delete_data))
        except NoSuchDeployment:
            continue  # another process removed the cluster in the meantime
        except RuntimeRefusal as refused:
            done.append(DownReport(name, is_clean=False, left=(str(refused),)))
    return tuple(done)


async def down_orphans(scope: OperationContext) -> tuple[DownReport, ...]:
    """Stop and delete the clusters whose owning process was killed. If a clean-up fails, the next call retries it."""
    done = []
    for orphan in await asyncio.to_thread(scope.runtime.orphans):
        with contextlib.closing(orphan), contextlib.suppress(RuntimeRefusal):
            try:
                done.append(await down(scope.open_cluster(orphan.name), delete_data=True))
            except NoSuchDeployment:
                orphan.clear_owner()
    return tuple(done)


async def adopt(
    cluster: ClusterAccess,
    project: str,
    context: str | None,
    namespace: str | None,
    tls_paths: tuple[str, str, str] | None = None,
) -> DeploymentStatus:
    """Start managing an existing Compose project or Kubernetes cluster, and return its status."""
    if context is None and namespace is None and tls_paths is None:
        await cluster.runtime.adopt(project, cluster.name)
    else:
        await cluster.runtime.adopt_pods(project, cluster.name, context, namespace, tls_paths)
    return await runtime_status(cluster)


async def save_evidence(cluster: ClusterAccess, reason: str) -> Path:
    """Save an evidence bundle with the cluster's current state and logs, without running the health checks."""
    deployment = await cluster.refresh()
    subject = evidence.BundleSubject(reason, deployment, searches_logs=True)
    return await evidence.save(cluster.runtime, subject, cluster.clock.now())


async def _save_crash_evidence(cluster: ClusterAccess) -> str:
    """Save an evidence bundle if a member has crashed since the last bundle. Return its directory, or ""."""
    try:
        deployment = await cluster.refresh()
    except RuntimeRefusal:
        return ""  # the stored cluster plan is corrupt or the keeper is stuck, but `down` must still proceed
    return await evidence.save_unrecorded_exits(cluster.runtime, deployment, cluster.clock.now())
