"""Start a new PD member and have it join the existing ones.

A real PD's embedded etcd accepts a new member only after all existing members have been connected for five seconds.
No API exposes this condition, and a rejected PD exits. This module therefore waits if any PD started recently, and
restarts the new PD if it is rejected anyway.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from drillyard.access import ClusterAccess
from drillyard.errors import WrongState
from drillyard.health.report import Report, ReportOutcome
from drillyard.model.deployment import Operation
from drillyard.model.member import REAL
from drillyard.model.topology import Role
from drillyard.operations.up import verify

CONNECTED_S = 5.5
RECENT_S = 30.0
RETRIES = 3
JOIN_REJECTED_MESSAGE = "etcdserver: unhealthy cluster"
LINES = 20


async def join(cluster: ClusterAccess, start: Callable[[], Awaitable[object]], timeout_s: float) -> Report:
    """Call `start` to launch one new PD, wait for it to join, and return the cluster's health report."""
    quiet = cluster.without_progress()
    others = [pd for pd in (await cluster.refresh()).members_with_role(Role.PD) if pd.running]
    if len(others) > 1 and any(pd.kind == REAL and cluster.clock.now() - pd.began_at < RECENT_S for pd in others):
        await asyncio.sleep(CONNECTED_S)
    await start()
    report = await verify(quiet, timeout_s)
    for _ in range(RETRIES):
        member = await _find_rejected_pd(cluster, report)
        if not member:
            break
        text = f"restarting {member}: it could not join because the other PDs had not been connected for long enough"
        cluster.notify(text, member)
        await asyncio.sleep(CONNECTED_S)
        with suppress(WrongState):  # the restart policy has already restarted the member
            await cluster.runtime.operate_member(cluster.name, member, Operation.START)
        report = await verify(quiet, timeout_s)
    return report


async def _find_rejected_pd(cluster: ClusterAccess, report: Report) -> str:
    """Return the name of the PD that exited because its join was rejected, or "" if there is none."""
    if report.ending is not ReportOutcome.MEMBER_EXITED:
        return ""
    for pd in reversed((await cluster.refresh()).members_with_role(Role.PD)):
        if pd.exit is not None and not pd.exit.asked:
            tails = await cluster.runtime.log_tails(report.deployment, pd.name, LINES, pd.exit.at)
            if any(JOIN_REJECTED_MESSAGE in line for tail in tails for line in tail.lines):
                return pd.name
    return ""
