"""The `restart --rolling` command: restart the members one at a time while the cluster keeps serving clients.

A member is restarted only if all health checks pass and the cluster can tolerate losing that member. Before a store
restarts, a temporary PD scheduler evicts the store's region leaders. That scheduler is always removed afterwards,
unless it existed before. The PD leader is restarted last, after resigning its leadership. The command stops at the
first member that fails to recover.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_api import EVICTION
from drillyard.errors import RuntimeRefusal, WrongState
from drillyard.health.report import Report
from drillyard.model.deployment import Operation, format_name_option
from drillyard.model.topology import Role
from drillyard.operations.host_status import require_host_reachable
from drillyard.operations.operate import operate
from drillyard.operations.up import verify
from drillyard.runtimes.release_check import check_release_before_start
from drillyard.runtimes.rolling_restart_lock import hold_rolling_restart_lock
from drillyard.system.locks import command_lock
from drillyard.system.waiting import Deadline, poll_until, run_shielded

RECOVERY_TIMEOUT_S = 120.0  # timeout for each member to recover
LEADER_TRANSFER_TIMEOUT_S = 30.0  # timeout for leader transfers, after which the member is restarted anyway


async def restart_all(cluster: ClusterAccess) -> Report:
    """Restart every member and return a health report, which describes the problem if a member did not recover.

    Raises WrongState if the cluster cannot currently tolerate the loss of a member.
    """
    deployment = await cluster.refresh()
    if deployment.is_attached:
        require_host_reachable(cluster, deployment.members[0].name)
    check_release_before_start(deployment, *(member.name for member in deployment.members))
    with (
        command_lock(deployment.directory, "restart --rolling", "scale.lock"),
        hold_rolling_restart_lock(deployment.directory, cluster.clock.now),
    ):
        return await _restart_each(cluster)


async def _restart_each(cluster: ClusterAccess) -> Report:
    report = await verify(cluster.without_progress(), RECOVERY_TIMEOUT_S)
    left = list(cluster.deployment.members)
    total = len(left)
    while left and report.trouble is None:
        _check_failure_tolerance(report, {member.role for member in left})
        member = min(left, key=lambda one: (one.role is Role.PD, one.name == report.pd_leader))
        left.remove(member)
        cluster.notify(f"restarting {member.name} ({total - len(left)} of {total})", member.name)
        async with (_without_pd_leadership if member.role is Role.PD else _with_leaders_evicted)(cluster, member.name):
            await operate(cluster, Operation.RESTART, member.name)
            report = await verify(cluster.without_progress(), RECOVERY_TIMEOUT_S)
    return report


def _check_failure_tolerance(report: Report, roles: set[Role]) -> None:
    """Raise WrongState if losing one more member with any of these roles would break a quorum."""
    seen = report.survivability
    for margin in (seen.pd, seen.tikv) if seen is not None else ():
        if margin.role in roles and not margin.may_fail:
            title = margin.role.title
            wrong = f"{report.deployment} cannot lose a {title} now, so restarting one would cause an outage"
            raise WrongState(
                wrong,
                f"if an outage is acceptable, run `drillyard restart MEMBER{format_name_option(report.deployment)}`",
            )


@asynccontextmanager
async def _without_pd_leadership(cluster: ClusterAccess, pd: str) -> AsyncIterator[None]:
    """If `pd` is the PD leader, make it resign and wait for a new leader before entering the block."""

    async def has_resigned() -> bool | None:
        return await cluster.pd.leader() not in ("", pd) or None

    if await cluster.pd.leader() == pd:
        await cluster.pd.resign()
        await poll_until(has_resigned, Deadline.after(cluster.clock, LEADER_TRANSFER_TIMEOUT_S))
    yield


@asynccontextmanager
async def _with_leaders_evicted(cluster: ClusterAccess, store: str) -> AsyncIterator[None]:
    """Evict all region leaders from the store for the duration of the block."""
    pd, store_id = cluster.pd.with_long_scheduler_wait(), (await cluster.store_of(store)).store_id

    async def has_no_leaders() -> bool | None:
        return not (await cluster.store_of(store)).leader_count or None

    was_evicted = await pd.is_evicted(store_id)
    try:
        await pd.evict_leaders(store_id)
        await poll_until(has_no_leaders, Deadline.after(cluster.clock, LEADER_TRANSFER_TIMEOUT_S))
        yield
    finally:
        try:
            if not was_evicted:
                await run_shielded(pd.stop_evicting_leaders(store_id))
        except CallFailed as failed:
            wrong = f"could not remove {EVICTION}-{store_id} from PD: {failed.text}"
            raise RuntimeRefusal(wrong, "remove it later with the remove-scheduler action") from failed
