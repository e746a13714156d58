"""The start of a PD that joins the others.

The etcd in a real PD adds a member only when all others have been connected for five seconds. No request shows whether
they have, and a PD that is refused exits. So that time is waited for after a recent start, and a PD that is refused all
the same is started again.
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
REFUSAL = "etcdserver: unhealthy cluster"
LINES = 20


async def join(cluster: ClusterAccess, start: Callable[[], Awaitable[object]], timeout_s: float) -> Report:
    """Call `start`, which starts one new PD, and return the proof of the cluster with it."""
    quiet = cluster.quiet()
    others = [pd for pd in (await cluster.refresh()).of_role(Role.PD) if pd.running]
    if len(others) > 1 and any(pd.kind == REAL and cluster.clock.now() - pd.began_at < RECENT_S for pd in others):
        await asyncio.sleep(CONNECTED_S)
    await start()
    report = await verify(quiet, timeout_s)
    for _ in range(RETRIES):
        member = await _refused(cluster, report)
        if not member:
            break
        text = f"the other PDs have not been connected for long enough to add {member}; it is started again"
        cluster.notify(text, member)
        await asyncio.sleep(CONNECTED_S)
        with suppress(WrongState):  # its restart policy was quicker
            await cluster.runtime.act(cluster.name, member, Operation.START)
        report = await verify(quiet, timeout_s)
    return report


async def _refused(cluster: ClusterAccess, report: Report) -> str:
    """The PD that exited because the others did not add it; empty when none did."""
    if report.ending is not ReportOutcome.MEMBER_EXITED:
        return ""
    for pd in reversed((await cluster.refresh()).of_role(Role.PD)):
        if pd.exit is not None and not pd.exit.asked:
            tails = await cluster.runtime.tails(report.deployment, pd.name, LINES, pd.exit.at)
            if any(REFUSAL in line for tail in tails for line in tail.lines):
                return pd.name
    return ""
