"""Injects a seeded series of faults in the background, one at a time, without ever breaking a quorum.

A fault that is due waits until the cluster has recovered from everything before it, including the faults that someone
else injected. It is delayed but never skipped, so the speed of the machine changes the times and not the series.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace

from drillyard.access import REQUEST_TIMEOUT_S, ClusterAccess
from drillyard.errors import Misuse, NotServed, RuntimeRefusal
from drillyard.faults.fault import Fault
from drillyard.faults.inject import HealedEarly, list_active_faults, temporary_fault
from drillyard.faults.series import ChaosPlan, fault_series, supported_kinds
from drillyard.health.survivability import Survivability, compute_survivability
from drillyard.model.deployment import format_name_option
from drillyard.model.topology import Role
from drillyard.system.waiting import Deadline, poll_until, run_shielded

RECOVERY_POLL_S = 0.5
FIRST_CHECK_TIMEOUT_S = 60.0


@dataclass(slots=True)
class ChaosFault:
    """One fault that `Cluster.chaos` injected.

    The times are Unix timestamps. `ended_at` is None until the fault is healed. `effect` describes the measured effect,
    and is empty if none was observed.
    """

    kind: str
    member: str
    started_at: float
    ended_at: float | None = None
    effect: str = ""


@dataclass(slots=True)
class ChaosLog:
    """The settings of `Cluster.chaos`, and the faults that it has injected so far.

    The same `seed`, `kinds` and `interval_s` repeat the series on the same `members`, which are those that may fail.
    `problem` says why the next fault is overdue or the last one is not healed yet, and is otherwise empty.
    """

    seed: int
    kinds: tuple[str, ...]
    interval_s: float
    members: tuple[str, ...]
    started_at: float
    faults: list[ChaosFault] = field(default_factory=list)
    problem: str = ""


@contextlib.asynccontextmanager
async def run_chaos(cluster: ClusterAccess, plan: ChaosPlan) -> AsyncIterator[ChaosLog]:
    """Inject faults during the block, and heal the last one afterwards. Raises `Misuse` if none could be injected."""
    deployment = await cluster.require_running()
    if deployment.is_adopted:
        raise Misuse(f"cluster {cluster.name!r} was started by another program", "use chaos on a cluster of your own")
    plan = replace(plan, kinds=supported_kinds(plan.kinds, deployment.members))
    log = ChaosLog(plan.seed, plan.kinds, plan.interval_s, await _members_that_may_fail(cluster), cluster.clock.now())
    injecting = asyncio.create_task(_inject_series(cluster, plan, log))
    try:
        yield log
    except Exception as error:
        faults = ", ".join(f"{fault.kind} {fault.member}" for fault in log.faults) or "no fault"
        settings = f"seed={log.seed}, kinds={','.join(log.kinds)!r}, interval_s={log.interval_s:g}"
        error.add_note(f"drillyard: chaos({settings}) had injected {faults}")
        raise
    finally:
        injecting.cancel()
        await run_shielded(asyncio.wait([injecting]))
        if not injecting.cancelled():
            injecting.result()


async def _members_that_may_fail(cluster: ClusterAccess) -> tuple[str, ...]:
    async def known_tolerance() -> Survivability | None:
        found = await _failure_tolerance(cluster)
        is_known = all(found.is_known(role) and not found.of(role).short.count for role in Role)
        return found if is_known else None

    deadline = Deadline.after(cluster.clock, FIRST_CHECK_TIMEOUT_S)
    tolerance = await poll_until(known_tolerance, deadline, poll_s=RECOVERY_POLL_S)
    if tolerance is None:
        fix = f"see `drillyard verify{format_name_option(cluster.name)}`"
        raise NotServed("cannot tell which members may fail without the loss of a quorum", fix)
    members = tuple(member.name for member in cluster.deployment.members if tolerance.of(member.role).may_fail)
    if not members:
        raise Misuse(
            "chaos has no member to fail, because the loss of any one would break a quorum",
            "use at least three running PD members, or three running stores with three replicas",
        )
    return members


async def _failure_tolerance(cluster: ClusterAccess) -> Survivability:
    return compute_survivability(await cluster.observe(REQUEST_TIMEOUT_S))


async def _inject_series(cluster: ClusterAccess, plan: ChaosPlan, log: ChaosLog) -> None:
    previous_start = log.started_at
    for delay_s, fault in fault_series(plan, log.members):
        await asyncio.sleep(previous_start + delay_s - cluster.clock.now())
        while reason := await _inject_if_safe(cluster, fault, log):
            log.problem = f"the next fault ({fault.kind} {fault.target}) was held back: {reason}"
            await asyncio.sleep(RECOVERY_POLL_S)
        previous_start = log.faults[-1].started_at


async def _inject_if_safe(cluster: ClusterAccess, fault: Fault, log: ChaosLog) -> str:
    """Return an empty string after the fault is over, or else the reason to try again.

    No error ends the series, because the program under test may itself stop, reset or restart the cluster.
    """
    try:
        if reason := await _reason_to_wait(cluster, log):
            return reason
        await _inject(cluster, fault, log)
    except RuntimeRefusal as error:
        return error.problem
    return ""


async def _reason_to_wait(cluster: ClusterAccess, log: ChaosLog) -> str:
    """Return why no fault may be injected now, or an empty string if the cluster has fully recovered."""
    for other in await list_active_faults(cluster.scope, cluster.name):
        return f"{other.fault.kind} {other.fault.target} is active"
    for member in (await cluster.refresh()).members:
        if member.paused or not member.running:
            return f"{member.name} is {'paused' if member.paused else 'not running'}"
    tolerance = await _failure_tolerance(cluster)
    for role in Role:
        margin = tolerance.of(role)
        is_target = any(member.name in log.members for member in cluster.deployment.members_with_role(role))
        if margin.lost.count or (is_target and not margin.may_fail):
            return "; ".join(tolerance.text)
    return ""


async def _inject(cluster: ClusterAccess, fault: Fault, log: ChaosLog) -> None:
    """Inject one fault and wait until it is healed. Raises `RuntimeRefusal` if it could not be injected."""
    # Logged first, because the block may end while the effect is still being measured.
    entry = ChaosFault(fault.kind, fault.target, cluster.clock.now())
    log.faults.append(entry)
    log.problem = ""
    is_injected = False
    try:
        async with temporary_fault(cluster, fault) as injected:
            is_injected = True
            entry.started_at, entry.effect = injected.since or entry.started_at, injected.effect
            await asyncio.sleep(entry.started_at + (fault.for_s or 0.0) - cluster.clock.now())
    except RuntimeRefusal as error:
        if not (is_injected or isinstance(error, HealedEarly)):
            log.faults.pop()
            raise
        if is_injected:  # the guard keeps trying to heal it, and the next fault waits for that
            log.problem = error.problem
    finally:
        entry.ended_at = cluster.clock.now()
