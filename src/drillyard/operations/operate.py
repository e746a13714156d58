"""Act on a deployment: one member, or take the whole down.

Rules: an operation on a member is carried out and recorded by the runtime, and reported with the state it left. `down`
saves the evidence of an end that nobody asked for before it stops anything, also when the command that should have
done so was killed; it proves that nothing is left, and says what stays on purpose.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from drillyard.access import ClusterAccess, Scope
from drillyard.errors import NoSuchDeployment, NotSupported, RuntimeRefusal, WrongState
from drillyard.evidence import save as evidence
from drillyard.health.report import DownReport, MemberRow, Problem, ReportOutcome, member_row
from drillyard.model.deployment import Deployment, Operation, name_option
from drillyard.operations import hosts_file
from drillyard.operations.healing import heal_faults
from drillyard.operations.hosts import check_host
from drillyard.operations.status import DeploymentStatus, standing
from drillyard.runtimes.contract import AttachRequest
from drillyard.runtimes.trials import is_in_trial
from drillyard.system.waiting import to_its_end


async def operate(cluster: ClusterAccess, operation: Operation, member: str) -> MemberRow:
    """Do it, to its end also when interrupted (half a restart is a stop), and report its state afterwards. Raises
    NotSupported before anything is done, when the deployment's runtime cannot do it."""
    deployment = await cluster.refresh()
    check_host(cluster, member)
    if operation not in deployment.abilities:
        able = ", ".join(one.value for one in Operation if one in deployment.abilities)
        raise NotSupported(f"the {deployment.runtime} runtime cannot {operation} a member", f"it can: {able}")
    try:
        done = await to_its_end(cluster.runtime.act(cluster.name, member, operation))
    except WrongState as refused:
        fix = _fix(await cluster.refresh(), operation, member) or refused.fix
        raise WrongState(refused.problem, fix) from refused
    return member_row(done)


def _fix(deployment: Deployment, operation: Operation, name: str) -> str:
    """The command that changes the state which refused the operation; empty when none surely does."""
    member, option = deployment.member(name), name_option(deployment.name)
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
    """Stop everything and prove that nothing of it is left. Its faults are healed first, while that can be done."""
    name = cluster.name
    if cluster.runtime.is_attached(name):  # it is not even asked
        names = () if delete_data else hosts_file.forget(cluster.runtime.home.directory(name))  # else it is refused
        kept = (await cluster.runtime.stop(name, delete_data=delete_data)).kept
        return DownReport(name, is_clean=not names, left=names, kept=tuple(map(str, kept)), is_detached=True)
    await heal_faults(cluster)
    try:
        saved = await _save_unseen_end(cluster) if saves_evidence else ""
    except evidence.EvidenceLost as lost:
        saved, delete_data = f"{lost}; data and logs are kept", False
    await cluster.disconnect()  # a relay would keep the network
    left_names = hosts_file.forget(cluster.runtime.home.directory(name))
    try:
        report = await cluster.runtime.stop(name, delete_data=delete_data)
    except asyncio.CancelledError:
        text = f"{name}: interrupted; it was taken down to the end all the same"
        cluster.listener.cut_short(
            Problem(ReportOutcome.INTERRUPTED, text, next_command=f"drillyard down{name_option(name)}")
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


async def down_all(scope: Scope, *, delete_data: bool = False) -> tuple[DownReport, ...]:
    """Every deployment, one after the other. One that refuses is reported as left, and the others go on."""
    done = []
    for name in scope.runtime.names():
        try:
            done.append(await down(scope.access(name), delete_data=delete_data))
        except NoSuchDeployment:
            continue  # somebody else removed it meanwhile
        except RuntimeRefusal as refused:
            done.append(DownReport(name, is_clean=False, left=(str(refused),)))
    return tuple(done)


async def down_orphans(scope: Scope) -> tuple[DownReport, ...]:
    """Take down, with their data, the deployments whose owner was killed. What cannot be now is left for later."""
    done = []
    for orphan in await asyncio.to_thread(scope.runtime.orphans):
        with contextlib.closing(orphan), contextlib.suppress(RuntimeRefusal):
            try:
                done.append(await down(scope.access(orphan.name), delete_data=True))
            except NoSuchDeployment:
                orphan.forget()
    return tuple(done)


async def adopt(cluster: ClusterAccess, project: str, context: str | None, namespace: str | None) -> DeploymentStatus:
    """Take a Compose project, or a cluster of TiDB Operator, as a deployment, and report its state."""
    if context is None and namespace is None:
        await cluster.runtime.adopt(project, cluster.name)
    else:
        await cluster.runtime.adopt_pods(project, cluster.name, context, "default" if namespace is None else namespace)
    return await standing(cluster)


async def attach(cluster: ClusterAccess, request: AttachRequest) -> DeploymentStatus:
    """Remember a cluster that runs elsewhere, and report its state."""
    await cluster.runtime.attach(request)
    return await standing(cluster)


async def save_evidence(cluster: ClusterAccess, reason: str) -> Path:
    """A bundle of how the deployment is now; what the members answer is in PD's view and their logs."""
    deployment = await cluster.refresh()
    return await evidence.save(cluster.runtime, evidence.Subject(reason, deployment), cluster.clock.now())


async def _save_unseen_end(cluster: ClusterAccess) -> str:
    """The bundle's directory, when a member ended unexpectedly and no bundle was written since; else empty."""
    try:
        deployment = await cluster.refresh()
    except RuntimeRefusal:
        return ""  # a damaged plan or a stuck keeper: there is no picture to save, and `down` must still go on
    return await evidence.save_unseen_end(cluster.runtime, deployment, cluster.clock.now())
