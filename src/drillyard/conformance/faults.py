"""Kill, pause and restart members while the conformance programs run.

Only one member is affected at a time, so quorum is never lost, and all health checks must pass before the next fault.
In each round over the members, one PD and one store are killed, and the others are paused or restarted.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import count

from drillyard.access import ClusterAccess
from drillyard.conformance.results import ConformanceCheck
from drillyard.health.report import ReportOutcome
from drillyard.model.deployment import Operation
from drillyard.model.topology import Role
from drillyard.operations.operate import operate
from drillyard.operations.up import verify
from drillyard.system.waiting import Deadline

DOWNTIME_S = 6.0  # how long a killed or paused member stays down
FAULT_INTERVAL_S = 4.0  # pause between faults
READY_S = 60.0
KINDS = (Operation.KILL, Operation.PAUSE, Operation.RESTART)
UNDO = {Operation.KILL: Operation.START, Operation.PAUSE: Operation.RESUME}


def fault_schedule(stores: Sequence[str], pds: Sequence[str]) -> Iterator[tuple[Operation, str]]:
    """Yield (operation, member) pairs forever, alternating between stores and PDs."""
    for turn in count():
        index, is_pd = divmod(turn, 2)
        members = pds if is_pd else stores
        kind = KINDS[(index + index // len(members) + is_pd) % len(KINDS)]
        yield kind, members[index % len(members)]


async def inject_faults(cluster: ClusterAccess, duration_s: float) -> tuple[ConformanceCheck, ...]:
    """Inject faults for `duration_s`, checking that the cluster recovers after each one."""
    deployment = await cluster.refresh()
    stores, pds = ([member.name for member in deployment.members_with_role(role)] for role in (Role.TIKV, Role.PD))
    deadline, done = Deadline.after(cluster.clock, duration_s), Counter[Operation]()
    for operation, member in fault_schedule(stores, pds):
        await asyncio.sleep(min(FAULT_INTERVAL_S, deadline.left_s))
        if deadline.left_s < DOWNTIME_S:
            break
        await operate(cluster, operation, member)
        if operation in UNDO:
            await asyncio.sleep(DOWNTIME_S)
            await operate(cluster, UNDO[operation], member)
        done[operation] += 1
        report = await verify(cluster, READY_S)
        if report.ending is not ReportOutcome.OK:
            why = report.trouble.text if report.trouble else "not ready"
            return (ConformanceCheck("recovers after each fault", False, f"after {operation} {member}: {why}"),)
    note = ", ".join(f"{number} {operation}{'' if number == 1 else 's'}" for operation, number in sorted(done.items()))
    return (ConformanceCheck("recovers after each fault", True, note=note),)
