"""`replace`: a member whose data is lost, damaged or out of date comes back as a new, empty one.

Rules: its old data is moved aside, never deleted. The others are told first that the old member is gone for good: PD
fills a new store from the other replicas, and a new PD member joins the others. That is refused while PD or a region
would lose its quorum by it.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from drillyard.flows.actions import MemberAction

if TYPE_CHECKING:
    from drillyard.access import Scope
    from drillyard.judge.report import Report
    from drillyard.model.deployment import Deployment

BACK_S = 120.0
REMOVAL_S = 30.0


async def replace_member(scope: Scope, name: str, member: str) -> Report:
    """The report on the cluster afterwards. Raises Misuse before anything is done, when it cannot be done now."""
    from drillyard.flows.operate import operate
    from drillyard.flows.pd_access import pd_changes
    from drillyard.flows.pd_joining import join
    from drillyard.flows.up import verify
    from drillyard.judge.report import Entry, Silence
    from drillyard.model.deployment import Operation
    from drillyard.model.topology import Role
    from drillyard.runtimes.local.resizing import LocalResizing

    deployment = await scope.runtime.deployment(name)
    one = deployment.member(member)
    await _check(scope, deployment, member)
    resizing = scope.runtime.resizing(name)
    assert isinstance(resizing, LocalResizing), "containers are refused"
    quiet = replace(scope, listener=Silence())
    with resizing.alone():
        if one.running:
            await operate(quiet, name, Operation.STOP, member)
        async with pd_changes(scope, deployment, without=member) as pd:
            if one.role is Role.PD:
                await pd.remove_member(member, REMOVAL_S)
                await resizing.rejoin(member)
            else:
                await pd.destroy_store(one.addresses["client"])
        if one.data_dir.exists():
            aside = one.data_dir.with_name(f"{member}.replaced-{time.strftime('%Y%m%d-%H%M%S')}")
            one.data_dir.rename(aside)
            scope.listener.hear(Entry(scope.clock.now(), f"the old data of {member} is in {aside}", member))
        if one.role is Role.PD:
            return await join(scope, name, lambda: operate(quiet, name, Operation.START, member), BACK_S)
        await operate(quiet, name, Operation.START, member)
    return await verify(scope, name, BACK_S)


async def _check(scope: Scope, deployment: Deployment, member: str) -> None:
    from drillyard.errors import Misuse, NotSupported
    from drillyard.judge.ends import FORCED_DELETE
    from drillyard.judge.survivability import survivability_of
    from drillyard.model.deployment import name_option
    from drillyard.model.member import REAL
    from drillyard.model.topology import Role
    from drillyard.runtimes.changes import check_release
    from drillyard.watch.observer import quick_look

    one = deployment.member(member)
    check_release(deployment)
    if one.files is None:
        removal = "`pd-ctl member delete name`" if one.role is Role.PD else FORCED_DELETE
        fix = f"stop it, delete it in PD ({removal}) and empty its volume yourself"
        raise NotSupported(f"{member} is a container, and its volume is not touched", fix)
    if len(deployment.of_role(one.role)) == 1:
        wrong = f"{member} is the only {one.role.title}: no other has its data"
        option = name_option(deployment.name)
        fix = f"start without any data: `drillyard down --delete-data{option}`, then `drillyard up{option}`"
        raise Misuse(wrong, fix)
    fix = f"bring the other members back first (`drillyard verify{name_option(deployment.name)}` says which)"
    away = [pd.name for pd in deployment.of_role(Role.PD) if pd.name != member and (pd.paused or not pd.running)]
    if one.role is Role.PD and one.kind == REAL and away:
        raise Misuse(f"{member} cannot be replaced now: a real PD adds no member while {away[0]} is away", fix)
    margins = survivability_of(await quick_look(scope.clock, deployment))
    margin = margins.pd if one.role is Role.PD else margins.tikv
    if margin.may_fail is None or margin.lost.count or any(loss.member == member for loss in margin.critical):
        what = "PD" if one.role is Role.PD else "a region"
        wrong = f"{member} cannot be replaced now: {what} might lose its quorum, and with it its data"
        raise Misuse(wrong, fix)


ACTIONS = (MemberAction("replace", "Start a member anew, without its old data.", replace_member),)
