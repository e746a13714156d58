"""`restart --rolling`: restart all members one after the other, while clients go on working.

Rules: a member is restarted only while the cluster tolerates its loss, and the next one only when all gates are open
again. Before that, its work is moved away: a store's leaders, or the leadership of PD, which is restarted last. What is
changed in PD for that is undone in any case, and an eviction that was there before stays. The first member that
does not come back ends it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from drillyard.flows.actions import MemberAction
from drillyard.model.deployment import name_option

if TYPE_CHECKING:
    from drillyard.access import Scope
    from drillyard.judge.report import Report
    from drillyard.model.member import DeployedMember

BACK_S = 120.0  # for one member
MOVE_S = 30.0  # for its leaders to move away; a store that cannot be relieved is restarted all the same


async def restart_all(scope: Scope, name: str, member: str = "") -> Report:
    """The report on the cluster afterwards; with a trouble, if a member did not come back. Raises WrongState before
    anything is done, when the cluster cannot lose a member now."""
    from drillyard.runtimes.changes import check_start
    from drillyard.system.locks import command_lock

    deployment = await scope.runtime.deployment(name)
    check_start(deployment, *(one.name for one in deployment.members))
    with command_lock(deployment.directory, "restart --rolling", "scale.lock"):
        return await _restart_each(scope, name)


async def _restart_each(scope: Scope, name: str) -> Report:
    from drillyard.flows.operate import operate
    from drillyard.flows.up import verify
    from drillyard.judge.report import Entry, Silence
    from drillyard.model.deployment import Operation
    from drillyard.model.topology import Role

    quiet = replace(scope, listener=Silence())
    report = await verify(quiet, name, BACK_S)
    left = list((await scope.runtime.deployment(name)).members)
    total = len(left)
    while left and report.trouble is None:
        _check_margin(report, {one.role for one in left})
        one = min(left, key=lambda one: (one.role is Role.PD, one.name == report.pd_leader))
        left.remove(one)
        scope.listener.hear(
            Entry(scope.clock.now(), f"restarting {one.name} ({total - len(left)} of {total})", one.name)
        )
        async with _relieved(scope, name, one, report.pd_leader):
            await operate(scope, name, Operation.RESTART, one.name)
            report = await verify(quiet, name, BACK_S)
    return report


def _check_margin(report: Report, roles: set[object]) -> None:
    """Refuse where the loss of one more member would cost a quorum."""
    from drillyard.errors import WrongState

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
async def _relieved(scope: Scope, name: str, member: DeployedMember, pd_leader: str) -> AsyncIterator[None]:
    """For the length of the block, the member leads nothing. Raises RuntimeRefusal when PD does not see to that."""
    from drillyard.clients.pd_changes import by_address
    from drillyard.flows.pd_access import pd_changes
    from drillyard.model.topology import Role
    from drillyard.system.waiting import Deadline, to_its_end, until

    async with pd_changes(scope, await scope.runtime.deployment(name), without=member.name) as pd:
        if member.role is Role.PD:

            async def has_resigned() -> bool | None:
                return await pd.leader() not in ("", member.name) or None

            if member.name == pd_leader:
                await pd.resign()
                await until(has_resigned, Deadline.after(scope.clock, MOVE_S))
            yield
            return
        store_id = by_address(await pd.stores())[member.address].id

        async def leads_nothing() -> bool | None:
            return not await pd.leader_count(store_id) or None

        was_evicted = await pd.is_evicted(store_id)
        try:
            if not was_evicted:
                await pd.evict(store_id)
            await until(leads_nothing, Deadline.after(scope.clock, MOVE_S))
            yield
        finally:
            if not was_evicted:
                await to_its_end(pd.stop_evicting(store_id))


ACTIONS = (
    MemberAction(
        "restart",
        "Restart all members, one after the other.",
        restart_all,
        option="rolling",
        takes_member=False,
    ),
)
