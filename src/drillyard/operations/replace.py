"""The `replace` command: replace a member whose data is lost, corrupt or stale with a new, empty member.

The old member is first removed from PD. Its data is moved aside, never deleted. PD then replicates regions to a new
store, or a new PD joins the existing ones. The replacement is refused if PD or any region would lose quorum.
"""

from __future__ import annotations

from contextlib import suppress

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_api import MAX_SCHEDULER_LOAD_S
from drillyard.errors import Misuse, NotSupported
from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.report import Report, ReportOutcome
from drillyard.health.survivability import compute_survivability
from drillyard.model.deployment import Operation, format_name_option
from drillyard.model.member import REAL, Ability, DeployedMember
from drillyard.model.topology import Role
from drillyard.operations.host_status import require_host_reachable
from drillyard.operations.operate import operate
from drillyard.operations.pd_joining import join
from drillyard.operations.up import verify
from drillyard.runtimes.contract import ClusterResizer
from drillyard.runtimes.release_check import check_release
from drillyard.system.waiting import Deadline, run_shielded

RECOVERY_TIMEOUT_S = 120.0
REMOVAL_S = 30.0
# PD rejects an unforced delete if too few stores would remain, and `pd-ctl store delete` has no force option.
FORCED_DELETE = "`DELETE /pd/api/v1/store/ID?force=true`"


async def replace_member(cluster: ClusterAccess, name: str) -> Report:
    """Replace the member and return a health report. Raises Misuse, without changing anything, if that is unsafe."""
    await check_replacement(cluster, name)
    member, resizing = cluster.member(name), cluster.runtime.resizer(cluster.name)
    with resizing.exclusive():
        await run_shielded(_recreate_member(cluster, member, resizing))
        if member.role is Role.PD:
            return await join(
                cluster, lambda: operate(cluster.without_progress(), Operation.START, name), RECOVERY_TIMEOUT_S
            )
    return await _wait_for_replicas(cluster, name)


async def _recreate_member(cluster: ClusterAccess, member: DeployedMember, resizing: ClusterResizer) -> None:
    """Remove the member from PD and move the member's data aside.

    A TiKV member is then restarted, whereas a PD member must be restarted by the caller. This function must not be
    cancelled, because PD rejects a removed member that still has its old data.
    """
    name, quiet = member.name, cluster.without_progress()
    if member.running:
        await operate(quiet, Operation.STOP, name)
    if member.role is Role.PD:
        await cluster.pd.remove_member(name, REMOVAL_S)
    else:
        for store in await cluster.pd.stores():
            if store.address == member.address:
                await cluster.pd.remove_store(store.store_id, is_destroyed=True)
    if aside := await resizing.reset_member(name, f"replaced-{cluster.clock.filename_timestamp()}"):
        cluster.notify(f"moved {name}'s old data to {aside}", name)
    if member.role is Role.TIKV:
        await operate(quiet, Operation.START, name)


async def _wait_for_replicas(cluster: ClusterAccess, name: str) -> Report:
    """Wait until the cluster is healthy, extending the wait while the new store keeps receiving replicas.

    A newly elected real PD may schedule no replicas for several minutes, so an initial lack of progress is tolerated.
    """
    scheduling, replicas = Deadline.after(cluster.clock, MAX_SCHEDULER_LOAD_S), 0
    while True:
        report = await verify(cluster, RECOVERY_TIMEOUT_S)
        closed = next((row.gate for row in report.gates if row.status != CheckStatus.HOLDS), None)
        if report.ending is not ReportOutcome.NOT_READY or closed != HealthCheck.REPLICATED:
            return report
        before, replicas = replicas, (await cluster.store_of(name)).region_count
        if replicas == before and not scheduling.left_s:
            return report
        cluster.notify(f"{name} has received {replicas} {'replica' if replicas == 1 else 'replicas'} so far", name)


async def _is_listed(cluster: ClusterAccess, pds: list[str]) -> bool:
    """True if PD's member list still contains any of `pds`, or if the list cannot be fetched.

    Members disappear from the list after a recovery with --force-new-cluster.
    """
    with suppress(CallFailed):
        return any(entry.name in pds for entry in await cluster.pd.members())
    return True


async def check_replacement(cluster: ClusterAccess, name: str) -> None:
    """Raise Misuse if the member cannot be replaced safely right now."""
    deployment = await cluster.refresh()
    member, option = deployment.member(name), format_name_option(deployment.name)
    check_release(deployment)
    require_host_reachable(cluster, name)
    if Ability.REPLACE not in member.abilities:
        removal = "`pd-ctl member delete name`" if member.role is Role.PD else FORCED_DELETE
        fix = f"if the others have a quorum without it, stop it, remove it from PD ({removal}) and give it a new volume"
        raise NotSupported(f"{name} cannot {Ability.REPLACE} on the {deployment.runtime} runtime", fix)
    if len(deployment.members_with_role(member.role)) == 1:
        fix = "keep its data directory, and restore its data from a backup"
        raise Misuse(f"{name} is the only {member.role.title}, so there is no other copy of its data", fix)
    fix = f"restore the other members first (`drillyard verify{option}` shows which are unhealthy)"
    away = [
        pd.name for pd in deployment.members_with_role(Role.PD) if pd.name != name and (pd.paused or not pd.running)
    ]
    if member.role is Role.PD and member.kind == REAL and away and await _is_listed(cluster, away):
        raise Misuse(
            f"{name} cannot be replaced now: a real PD accepts no new members while {away[0]} is unavailable", fix
        )
    margin = compute_survivability(await cluster.observe()).of(member.role)
    if margin.may_fail is None or margin.lost.count or any(loss.member == name for loss in margin.critical):
        what = "PD" if member.role is Role.PD else "a region"
        raise Misuse(f"{name} cannot be replaced now: {what} might lose its quorum and its data", fix)
