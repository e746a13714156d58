"""Inject and heal faults. This is the entry point for the CLI, the Python API and drills.

A fault is validated first, and then recorded in the ledger together with the data needed to undo it. The fault guard
process does the actual work. The functions here wait for the guard, and start it if it is not running.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace

from drillyard.access import ClusterAccess, OperationContext
from drillyard.clients.calls import CallFailed
from drillyard.errors import Misuse, NoSuchDeployment, OtherRelease, RuntimeRefusal
from drillyard.faults import ledger as ledgers
from drillyard.faults.fault import (
    Fault,
    FaultFailed,
    FaultKind,
    FaultRefused,
    InjectedFault,
    Undo,
    check_abilities,
    fault_from_entry,
    resolve_fault_options,
)
from drillyard.faults.guard_launcher import (
    LOG_FILE,
    is_alive,
    is_guard_from_other_release,
    is_guard_running,
    last_log_line,
    launch,
)
from drillyard.faults.kinds import KINDS, get_fault_kind
from drillyard.faults.ledger import FaultConflict, FaultEntry, FaultState, Intent, Ledger, Owner, UndoneBy
from drillyard.faults.quorum import check_quorum
from drillyard.model.deployment import format_name_option
from drillyard.runtimes.release_check import check_release, check_release_before_start
from drillyard.system import environment
from drillyard.system.processes import identity
from drillyard.system.waiting import Deadline, poll_until, run_shielded

POLL_S = 0.02
GUARD_CHECK_INTERVAL_S = 1.0  # interval between checks that the guard is still running
INJECT_S = 60.0  # injection timeout, on top of the time allowed for measuring the effect
UNDO_TIMEOUT_S = 30.0  # how long a caller waits for an undo; the guard keeps retrying afterwards
ANNOUNCE_S = 10.0  # time allowed for a new guard to record its release, or for an old guard to exit
EXPIRY_WAIT_S = 2.0  # wait for a conflicting fault if it expires within this time
MAX_GUARD_STARTS = 3  # maximum number of times to start the guard while waiting for one fault


class NoSuchFault(Misuse):
    """The cluster has no fault with the given ID."""


class HealedEarly(FaultFailed):
    """Another command healed the fault before its effect was measured."""


async def add(cluster: ClusterAccess, fault: Fault, *, is_kept: bool = False, force: bool = False) -> InjectedFault:
    """Inject a fault and wait until its effect is measured or the measurement times out (see `has_effect`).

    The fault is undone when this process exits, unless `is_kept` is set. `force` allows the cluster to lose quorum.

    Raises FaultRefused if the fault is rejected, and FaultFailed if the injection fails. A failed injection is rolled
    back.
    """
    kind, scope = get_fault_kind(fault.kind), cluster.scope
    fault = replace(fault, options=resolve_fault_options(kind, fault.options))
    if fault.for_s is not None and not 0 < fault.for_s < float("inf"):
        raise FaultRefused(f"a fault cannot last {fault.for_s:g} s", "use a finite duration greater than 0, or omit it")
    with ledgers.opened(scope.home) as ledger:
        intent = await _validate_and_plan(ledger, cluster, kind, fault, force=force)
        with _reject_on_conflict():
            number = ledger.intend(intent)
        patience_s = INJECT_S + kind.effect_within_s
        try:
            async with asyncio.timeout(patience_s):
                entry = await _wait_for_state(
                    scope, ledger, number, lambda entry: entry.state is not FaultState.INTENDED
                )
            if entry.state is FaultState.IN_EFFECT:
                if is_kept:
                    ledger.clear_owner(number)
                return fault_from_entry(entry)
            entry = await _wait_until_undone(scope, ledger, number)
            if entry.since is not None:  # the fault took effect, but was fixed almost immediately
                return fault_from_entry(entry)
        except TimeoutError:
            late = f"the fault guard did not inject the fault within {patience_s:g} s"
            ledger.request_undo(number, UndoneBy.FAILED, late)
            fix = f"any partial changes will be undone; see `drillyard fault list` and {scope.home / LOG_FILE}"
            raise FaultFailed(f"{fault.kind} on {fault.target}: {late}", fix) from None
        except BaseException:  # usually a cancellation; do not leave behind a fault that the caller never saw
            ledger.request_undo(number, UndoneBy.HEAL)
            await run_shielded(_wait_until_undone(scope, ledger, number))
            raise
        failure = next((note for _, _, _, note in ledger.state_changes(number) if note), None)
        why = failure or "the fault was healed before it took effect"
        raise (FaultFailed if failure else HealedEarly)(
            f"{fault.kind} on {fault.target} could not be injected: {why}", "any partial changes have been undone"
        )


@asynccontextmanager
async def temporary_fault(cluster: ClusterAccess, fault: Fault, *, force: bool = False) -> AsyncIterator[InjectedFault]:
    """Inject a fault for the duration of the `async with` block. It is undone even if this process is killed."""
    injected = await add(cluster, fault, force=force)
    guarding = asyncio.create_task(_keep_guard_running(cluster.scope, injected.id))
    try:
        yield injected
    finally:
        guarding.cancel()
        await run_shielded(heal(cluster, injected.id))


async def _keep_guard_running(scope: OperationContext, number: int) -> None:
    """Restart the fault guard process if it dies. Some faults stay in effect only while a guard maintains them."""
    while True:
        await asyncio.sleep(GUARD_CHECK_INTERVAL_S)
        if not is_guard_running(scope.home):
            with ledgers.opened(scope.home) as ledger:
                entry = ledger.fault(number)
            if entry is None or not entry.is_open:
                return
            await _start_guard(scope)


async def heal(cluster: ClusterAccess, number: int, *, by: UndoneBy = UndoneBy.HEAL) -> InjectedFault:
    """Undo a fault and wait for the undo to finish. Does nothing if the fault is already undone.

    Raises NoSuchFault for an unknown ID, and FaultFailed on timeout.
    """
    scope, name = cluster.scope, cluster.name
    if not ledgers.exists(scope.home):
        raise NoSuchFault(f"cluster {name!r} has no fault {number}", "see `drillyard fault list`")
    with ledgers.opened(scope.home) as ledger:
        entry = ledger.fault(number)
        if entry is None or entry.intent.deployment != name:
            known = ", ".join(str(one.id) for one in ledger.open_faults(name)) or "none"
            raise NoSuchFault(f"cluster {name!r} has no fault {number}", f"active faults: {known}")
        await _check_release_before_undo(scope, entry)
        ledger.request_undo(number, by)
        return fault_from_entry(await _wait_until_undone(scope, ledger, number))


async def heal_all(
    cluster: ClusterAccess, patience_s: float = UNDO_TIMEOUT_S, *, force: bool = False
) -> tuple[InjectedFault, ...]:
    """Undo all of the cluster's faults. Raises FaultFailed on timeout.

    Normally a fault is not undone if that would start a member in a cluster from another Drillyard release. `force`
    skips this check, but such a fault may then stay open until the cluster is shut down.
    """
    scope, name = cluster.scope, cluster.name
    if not ledgers.exists(scope.home):
        return ()
    with ledgers.opened(scope.home) as ledger:
        entries = ledger.open_faults(name)
        for entry in () if force else entries:
            await _check_release_before_undo(scope, entry)
        numbers = [entry.id for entry in entries]
        for number in numbers:
            ledger.request_undo(number, UndoneBy.HEAL)
        return tuple(
            [fault_from_entry(await _wait_until_undone(scope, ledger, number, patience_s)) for number in numbers]
        )


async def list_active_faults(scope: OperationContext, name: str | None = None) -> tuple[InjectedFault, ...]:
    """Return the faults that are not yet undone, for the named cluster or for all clusters."""
    if not ledgers.exists(scope.home):
        return ()
    with ledgers.opened(scope.home) as ledger:
        return tuple(map(fault_from_entry, ledger.open_faults(name)))


async def heal_overdue_faults(scope: OperationContext) -> tuple[InjectedFault, ...]:
    """Wait until the overdue faults, such as expired ones, have been undone, and return them.

    The fault guard process is restarted first if it has died.
    """
    home = scope.home
    if is_guard_running(home):
        return ()
    with ledgers.opened(home) as ledger:
        if ledger.clear_marker_if_idle():
            return ()
        entries = ledger.open_faults()
        # List the overdue faults before waiting. Otherwise a fault would be reported as overdue if its owner process
        # exited normally in the meantime.
        due = [entry.id for entry in entries if _is_undo_due(entry, scope.clock.now())]
        left = [entry.id for entry in entries if not await _is_undo_blocked(scope, entry)]
        if not left:
            return ()
        await _start_guard(scope)
        return tuple(
            [fault_from_entry(await _wait_until_undone(scope, ledger, number)) for number in due if number in left]
        )


async def _is_undo_blocked(scope: OperationContext, entry: FaultEntry) -> bool:
    """True if the fault cannot be undone yet, typically because it changed the data of a now stopped cluster."""
    kind = KINDS.get(entry.intent.kind)
    if kind is None:
        return True
    try:
        return kind.is_in_data and not (await scope.runtime.deployment(entry.intent.deployment)).is_up
    except NoSuchDeployment:
        return False
    except RuntimeRefusal:
        return True


def _expiry_time(entry: FaultEntry) -> float:
    return (entry.since or math.inf) + (entry.intent.for_s or math.inf)


def _is_undo_due(entry: FaultEntry, now: float) -> bool:
    owner, over = entry.intent.owner, _expiry_time(entry)
    return entry.state is FaultState.UNDOING or now >= over or not (owner is None or is_alive(owner))


# ---- Validation ----


async def _validate_and_plan(
    ledger: Ledger, cluster: ClusterAccess, kind: FaultKind, fault: Fault, *, force: bool
) -> Intent:
    """Validate a fault and build its ledger record, including the undo data. Raises FaultRefused."""
    if (await cluster.refresh()).is_adopted:
        raise FaultRefused(
            f"cluster {cluster.name!r} was started by another program",
            "faults can only be injected into a cluster started with `drillyard up`",
        )
    if not cluster.deployment.is_up:
        raise FaultRefused(
            f"cluster {cluster.name!r} is down", f"start it first (`drillyard up{format_name_option(cluster.name)}`)"
        )
    if kind.needs:
        of_role = [one for one in cluster.deployment.members if one.role.value == kind.of_role]
        for member in of_role or [cluster.member(fault.target)]:
            check_abilities(kind, member.name, member.abilities)
        await cluster.runtime.prepare_faults(cluster.deployment.runtime)
    check_release(cluster.deployment)
    await _check_guard_release(cluster.scope, ledger)
    try:
        resources = kind.resources(cluster, fault)
        await _wait_for_expiring_conflicts(ledger, cluster, resources)
        with _reject_on_conflict():
            ledger.check_no_conflict(cluster.name, resources)
        undo: Undo = await kind.plan(cluster, fault)
        if not force:
            await check_quorum(cluster, kind, fault)
    except CallFailed as failed:
        raise FaultRefused(
            f"cannot prepare the {fault.kind} fault: {failed.text}", "see `drillyard verify`"
        ) from failed
    pid = os.getpid()
    owner = Owner(pid, identity(pid) or "")
    return Intent(cluster.name, kind.name, fault.target, fault.options, fault.for_s, resources, undo, owner)


async def _wait_for_expiring_conflicts(ledger: Ledger, cluster: ClusterAccess, resources: tuple[str, ...]) -> None:
    """Wait for conflicting faults that are about to expire, so that short faults can run back to back."""
    soon = cluster.clock.now() + EXPIRY_WAIT_S
    for other in ledger.open_faults(cluster.name):
        if set(resources) & set(other.intent.resources) and _expiry_time(other) <= soon:
            with suppress(FaultFailed):  # the conflict check will reject the new fault
                await _wait_until_undone(cluster.scope, ledger, other.id, EXPIRY_WAIT_S + ANNOUNCE_S)
            await cluster.refresh()


async def _check_guard_release(scope: OperationContext, ledger: Ledger) -> None:
    """Raise OtherRelease if the running guard belongs to another Drillyard release.

    Such a guard must not receive new faults. It exits once its existing faults are undone.
    """

    async def is_usable() -> bool | None:
        return environment.current().is_virtual or not is_guard_from_other_release(scope.home) or None

    if not await poll_until(is_usable, Deadline.after(scope.clock, ANNOUNCE_S), poll_s=0.2):
        options = dict.fromkeys(format_name_option(entry.intent.deployment) for entry in ledger.open_faults())
        steps = "; ".join(f"`drillyard down{option}`, then `drillyard up{option}`" for option in options)
        fix = f"heal the existing faults, or run {steps}" if steps else "try again"
        raise OtherRelease("the running fault guard was started by another release of drillyard", fix)


async def _check_release_before_undo(scope: OperationContext, entry: FaultEntry) -> None:
    """Raise OtherRelease if undoing the fault would start a member in a cluster from another Drillyard release."""
    kind = KINDS.get(entry.intent.kind)
    if entry.is_open and kind is not None and kind.is_undone_by_start:
        try:
            deployment = await scope.runtime.deployment(entry.intent.deployment)
        except RuntimeRefusal:  # the guard will retry until the runtime is reachable
            return
        check_release_before_start(deployment, entry.intent.target)


@contextmanager
def _reject_on_conflict() -> Iterator[None]:
    try:
        yield
    except FaultConflict as taken:
        other = taken.entry
        wrong = f"fault {other.id} ({other.intent.kind} on {other.intent.target}) already controls {taken.resource}"
        raise FaultRefused(
            wrong, f"heal it first (`drillyard fault heal {other.id}{format_name_option(other.intent.deployment)}`)"
        ) from taken


# ---- Waiting for the guard ----


async def _start_guard(scope: OperationContext) -> None:
    if environment.current().is_virtual:
        from drillyard.faults.guard import start_as_task

        start_as_task(scope)
    else:
        await asyncio.to_thread(launch, scope.home)


async def _wait_until_undone(
    scope: OperationContext, ledger: Ledger, number: int, patience_s: float = UNDO_TIMEOUT_S
) -> FaultEntry:
    try:
        async with asyncio.timeout(patience_s):
            return await _wait_for_state(scope, ledger, number, lambda entry: entry.state is FaultState.UNDONE)
    except TimeoutError:
        entry = ledger.fault(number)
        why = (entry.note if entry else "") or "the fault guard is not responding"
        wrong = f"fault {number} was not undone within {patience_s:g} s: {why}"
        raise FaultFailed(wrong, "the undo will be retried in the background; see `drillyard fault list`") from None


async def _wait_for_state(
    scope: OperationContext, ledger: Ledger, number: int, is_reached: Callable[[FaultEntry], bool]
) -> FaultEntry:
    """Poll the fault's ledger entry until it satisfies `is_reached`, and return it. Start the guard if needed."""
    home, guards = scope.home, 0
    while True:
        has_guard = is_guard_running(home)  # check before reading, since the guard exits right after its last write
        entry = ledger.fault(number)
        assert entry is not None, "nothing is ever deleted from the ledger"
        if is_reached(entry):
            return entry
        if not has_guard:
            if guards and entry.note:  # the guard deferred the undo and exited deliberately
                raise FaultFailed(
                    f"fault {number} cannot be undone now: {entry.note}",
                    "the undo will be retried automatically once this is resolved",
                )
            if guards == MAX_GUARD_STARTS:
                raise FaultFailed(f"the fault guard keeps crashing: {last_log_line(home)}", f"see {home / LOG_FILE}")
            guards += 1
            await _start_guard(scope)
        await asyncio.sleep(POLL_S)
