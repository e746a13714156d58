"""`replace`: a member whose data is lost, damaged or out of date comes back as a new, empty one.

Rules: its old data is moved aside, never deleted. The others are notified first that the old member is gone for good:
PD fills a new store from the other replicas, and a new PD member joins the others. That is refused while PD or a region
would lose its quorum by it.
"""

from __future__ import annotations

from contextlib import suppress

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_api import LONGEST_LOADING_S
from drillyard.errors import Misuse, NotSupported
from drillyard.health.causes.exit_rules import FORCED_DELETE
from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.report import Report, ReportOutcome
from drillyard.health.survivability import survivability_of
from drillyard.model.deployment import Operation, name_option
from drillyard.model.member import REAL, Ability, DeployedMember
from drillyard.model.topology import Role
from drillyard.operations.hosts import check_host
from drillyard.operations.operate import operate
from drillyard.operations.pd_joining import join
from drillyard.operations.up import verify
from drillyard.runtimes.contract import Resizing
from drillyard.runtimes.releases import check_release
from drillyard.system.waiting import Deadline, to_its_end

BACK_S = 120.0
REMOVAL_S = 30.0


async def replace_member(cluster: ClusterAccess, name: str) -> Report:
    """The report on the cluster afterwards. Raises Misuse before anything is done, when it cannot be done now."""
    await check_replacement(cluster, name)
    member, resizing = cluster.member(name), cluster.runtime.resizing(cluster.name)
    with resizing.alone():
        await to_its_end(_renew(cluster, member, resizing))
        if member.role is Role.PD:
            return await join(cluster, lambda: operate(cluster.quiet(), Operation.START, name), BACK_S)
    return await _until_filled(cluster, name)


async def _renew(cluster: ClusterAccess, member: DeployedMember, resizing: Resizing) -> None:
    """Half of this would leave a member that PD has removed, with data that PD refuses. A PD is started later."""
    name, quiet = member.name, cluster.quiet()
    if member.running:
        await operate(quiet, Operation.STOP, name)
    if member.role is Role.PD:
        await cluster.pd.remove_member(name, REMOVAL_S)
    else:
        for store in await cluster.pd.stores():
            if store.address == member.address:
                await cluster.pd.remove_store(store.store_id, is_destroyed=True)
    if aside := await resizing.renew(name, f"replaced-{cluster.clock.stamp()}"):
        cluster.notify(f"the old data of {name} is in {aside}", name)
    if member.role is Role.TIKV:
        await operate(quiet, Operation.START, name)


async def _until_filled(cluster: ClusterAccess, name: str) -> Report:
    """Wait as long as the new store gets replicas. A real PD that was just elected may give it none for minutes."""
    scheduling, replicas = Deadline.after(cluster.clock, LONGEST_LOADING_S), 0
    while True:
        report = await verify(cluster, BACK_S)
        closed = next((row.gate for row in report.gates if row.status != CheckStatus.HOLDS), None)
        if report.ending is not ReportOutcome.NOT_READY or closed != HealthCheck.REPLICATED:
            return report
        before, replicas = replicas, (await cluster.store_of(name)).region_count
        if replicas == before and not scheduling.left_s:
            return report
        cluster.notify(f"PD has given {name} {replicas} replicas so far", name)


async def _is_listed(cluster: ClusterAccess, pds: list[str]) -> bool:
    """After --force-new-cluster the others are no members any more."""
    with suppress(CallFailed):
        return any(one.name in pds for one in await cluster.pd.members())
    return True


async def check_replacement(cluster: ClusterAccess, name: str) -> None:
    """Raises Misuse when the member cannot be replaced now."""
    deployment = await cluster.refresh()
    member, option = deployment.member(name), name_option(deployment.name)
    check_release(deployment)
    check_host(cluster, name)
    if Ability.REPLACE not in member.abilities:
        removal = "`pd-ctl member delete name`" if member.role is Role.PD else FORCED_DELETE
        fix = f"stop it, delete it in PD ({removal}) and empty its volume yourself"
        raise NotSupported(f"{name} cannot {Ability.REPLACE} on the {deployment.runtime} runtime", fix)
    if len(deployment.of_role(member.role)) == 1:
        fix = f"start without any data: `drillyard down --delete-data{option}`, then `drillyard up{option}`"
        raise Misuse(f"{name} is the only {member.role.title}: no other has its data", fix)
    fix = f"bring the other members back first (`drillyard verify{option}` says which)"
    away = [pd.name for pd in deployment.of_role(Role.PD) if pd.name != name and (pd.paused or not pd.running)]
    if member.role is Role.PD and member.kind == REAL and away and await _is_listed(cluster, away):
        raise Misuse(f"{name} cannot be replaced now: a real PD adds no member while {away[0]} is away", fix)
    margin = survivability_of(await cluster.observe()).of(member.role)
    if margin.may_fail is None or margin.lost.count or any(loss.member == name for loss in margin.critical):
        what = "PD" if member.role is Role.PD else "a region"
        raise Misuse(f"{name} cannot be replaced now: {what} might lose its quorum, and with it its data", fix)
