"""`restart --rolling`: restart all members one after the other, while clients go on working.

Rules: a member is restarted only while the cluster tolerates its loss, and the next one only when all gates are open
again. Before that, its work is moved away: a store's leaders, or the leadership of PD, which is restarted last. What is
changed in PD for that is undone in any case, and an eviction that was there before stays. The first member that
does not come back ends it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_api import EVICTION
from drillyard.errors import RuntimeRefusal, WrongState
from drillyard.health.report import Report
from drillyard.model.deployment import Operation, name_option
from drillyard.model.topology import Role
from drillyard.operations.hosts import check_host
from drillyard.operations.operate import operate
from drillyard.operations.up import verify
from drillyard.runtimes.releases import check_start
from drillyard.system.locks import command_lock
from drillyard.system.waiting import Deadline, to_its_end, until

BACK_S = 120.0  # for one member
MOVE_S = 30.0  # for its leaders to move away; a store that cannot be relieved is restarted all the same


async def restart_all(cluster: ClusterAccess) -> Report:
    """The report on the cluster afterwards; with a trouble, if a member did not come back. Raises WrongState before
    anything is done, when the cluster cannot lose a member now."""
    deployment = await cluster.refresh()
    if deployment.is_attached:
        check_host(cluster, deployment.members[0].name)
    check_start(deployment, *(one.name for one in deployment.members))
    with command_lock(deployment.directory, "restart --rolling", "scale.lock"):
        return await _restart_each(cluster)


async def _restart_each(cluster: ClusterAccess) -> Report:
    report = await verify(cluster.quiet(), BACK_S)
    left = list(cluster.deployment.members)
    total = len(left)
    while left and report.trouble is None:
        _check_margin(report, {one.role for one in left})
        one = min(left, key=lambda one: (one.role is Role.PD, one.name == report.pd_leader))
        left.remove(one)
        cluster.notify(f"restarting {one.name} ({total - len(left)} of {total})", one.name)
        async with (_resigned if one.role is Role.PD else _evicted)(cluster, one.name):
            await operate(cluster, Operation.RESTART, one.name)
            report = await verify(cluster.quiet(), BACK_S)
    return report


def _check_margin(report: Report, roles: set[Role]) -> None:
    """Refuse where the loss of one more member would cost a quorum."""
    seen = report.survivability
    for margin in (seen.pd, seen.tikv) if seen is not None else ():
        if margin.role in roles and not margin.may_fail:
            title = margin.role.title
            wrong = f"{report.deployment} cannot lose a {title} now, so a restart of one would interrupt clients"
            raise WrongState(
                wrong,
                f"restart members by name, if that may be (`drillyard restart MEMBER{name_option(report.deployment)}`)",
            )


@asynccontextmanager
async def _resigned(cluster: ClusterAccess, pd: str) -> AsyncIterator[None]:
    """Another member leads PD when the block begins."""

    async def has_resigned() -> bool | None:
        return await cluster.pd.leader() not in ("", pd) or None

    if await cluster.pd.leader() == pd:
        await cluster.pd.resign()
        await until(has_resigned, Deadline.after(cluster.clock, MOVE_S))
    yield


@asynccontextmanager
async def _evicted(cluster: ClusterAccess, store: str) -> AsyncIterator[None]:
    """For the length of the block, the store leads nothing."""
    pd, store_id = cluster.pd.patient(), (await cluster.store_of(store)).store_id

    async def leads_nothing() -> bool | None:
        return not (await cluster.store_of(store)).leader_count or None

    was_evicted = await pd.is_evicted(store_id)
    try:
        await pd.evict_leaders(store_id)
        await until(leads_nothing, Deadline.after(cluster.clock, MOVE_S))
        yield
    finally:
        try:
            if not was_evicted:
                await to_its_end(pd.allow_leaders(store_id))
        except CallFailed as failed:
            wrong = f"PD does not remove {EVICTION}-{store_id}: {failed.text}"
            raise RuntimeRefusal(wrong, "remove it later, with the action remove-scheduler") from failed
