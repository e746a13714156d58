"""Add faults to a deployment, and heal them: what commands, programs and drills call.

Rules: a fault is checked first and refused with the way to have it; then it is written to the ledger with its undo. The
guard does the rest (`guard`); these functions wait for it, and start one where none runs.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace

from drillyard.access import ClusterAccess, Scope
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
    injected_of,
    options_of,
)
from drillyard.faults.guard_link import LOG_FILE, is_alive, is_guarded, is_of_other_release, last_words, launch
from drillyard.faults.kinds import KINDS, kind_of
from drillyard.faults.ledger import FaultEntry, FaultState, Intent, Ledger, Owner, Taken, UndoneBy
from drillyard.faults.quorum import check_quorum
from drillyard.model.deployment import name_option
from drillyard.runtimes.releases import check_release, check_start
from drillyard.system import environment
from drillyard.system.processes import identity
from drillyard.system.waiting import Deadline, to_its_end, until

POLL_S = 0.02
LOOK_S = 1.0  # between two looks whether there is a guard
INJECT_S = 60.0  # how long an injection is waited for, beside the time for its effect
UNDO_S = 30.0  # how long an undo is waited for; the guard goes on trying
ANNOUNCE_S = 10.0  # for a new guard to announce its release, or an old one to end
ENDING_S = 2.0  # a fault that ends within this time is waited for
MOST_GUARDS = 3  # that may be lost while one fault is waited for


class NoSuchFault(Misuse):
    """There is no fault of this number."""


async def add(cluster: ClusterAccess, fault: Fault, *, is_kept: bool = False, force: bool = False) -> InjectedFault:
    """Bring a fault about and return once its effect was measured, or looked for in vain (`has_effect`).

    It belongs to this process and ends with it, unless `is_kept`. `force` allows what would take a quorum. Raises
    FaultRefused, and FaultFailed when it could not be brought about; then nothing of it is left.
    """
    kind, scope = kind_of(fault.kind), cluster.scope
    fault = replace(fault, options=options_of(kind, fault.options))
    if fault.for_s is not None and not 0 < fault.for_s < float("inf"):
        raise FaultRefused(f"a fault cannot last {fault.for_s:g} s", "give more than 0, or leave it out")
    with ledgers.opened(scope.home) as ledger:
        intent = await _checked(ledger, cluster, kind, fault, force=force)
        with _taken():
            number = ledger.intend(intent)
        patience_s = INJECT_S + kind.effect_within_s
        try:
            async with asyncio.timeout(patience_s):
                entry = await _wait(scope, ledger, number, lambda entry: entry.state is not FaultState.INTENDED)
            if entry.state is FaultState.IN_EFFECT:
                if is_kept:
                    ledger.disown(number)
                return injected_of(entry)
            entry = await _wait_undone(scope, ledger, number)
            if entry.since is not None:  # it was in effect, and somebody was quick to handle it
                return injected_of(entry)
        except TimeoutError:
            late = f"the guard of faults did not add it within {patience_s:g} s"
            ledger.undo(number, UndoneBy.FAILED, late)
            fix = f"the guard undoes what it has begun; see `drillyard fault list` and {scope.home / LOG_FILE}"
            raise FaultFailed(f"{fault.kind} on {fault.target}: {late}", fix) from None
        except BaseException:  # interrupted, mostly: nothing must be left that nobody knows of
            ledger.undo(number, UndoneBy.HEAL)
            await to_its_end(_wait_undone(scope, ledger, number))
            raise
        why = next((note for _, _, _, note in ledger.steps(number) if note), "it was healed meanwhile")
        raise FaultFailed(f"{fault.kind} on {fault.target} could not be brought about: {why}", "nothing of it is left")


@asynccontextmanager
async def during(cluster: ClusterAccess, fault: Fault, *, force: bool = False) -> AsyncIterator[InjectedFault]:
    """A fault for the block, undone at its end, also when this process is killed meanwhile."""
    injected = await add(cluster, fault, force=force)
    guarding = asyncio.create_task(_keep_guarded(cluster.scope, injected.id))
    try:
        yield injected
    finally:
        guarding.cancel()
        await to_its_end(heal(cluster, injected.id))


async def _keep_guarded(scope: Scope, number: int) -> None:
    """Replace a guard that is lost while the fault lasts: without one, some kinds would end."""
    while True:
        await asyncio.sleep(LOOK_S)
        if not is_guarded(scope.home):
            with ledgers.opened(scope.home) as ledger:
                entry = ledger.fault(number)
            if entry is None or not entry.is_open:
                return
            await _start_guard(scope)


async def heal(cluster: ClusterAccess, number: int, *, by: UndoneBy = UndoneBy.HEAL) -> InjectedFault:
    """Undo a fault and return once nothing of it is left; one that is undone already stays so. Raises NoSuchFault, and
    FaultFailed when it takes too long."""
    scope, name = cluster.scope, cluster.name
    if not ledgers.exists(scope.home):
        raise NoSuchFault(f"deployment {name!r} has no fault {number}", "see `drillyard fault list`")
    with ledgers.opened(scope.home) as ledger:
        entry = ledger.fault(number)
        if entry is None or entry.intent.deployment != name:
            known = ", ".join(str(one.id) for one in ledger.open_faults(name)) or "none"
            raise NoSuchFault(f"deployment {name!r} has no fault {number}", f"there are: {known}")
        await _check_undo(scope, entry)
        ledger.undo(number, by)
        return injected_of(await _wait_undone(scope, ledger, number))


async def heal_all(
    cluster: ClusterAccess, patience_s: float = UNDO_S, *, force: bool = False
) -> tuple[InjectedFault, ...]:
    """Undo every fault of a deployment. Raises FaultFailed when it takes too long. `force` also requests an undo that
    can only end when the deployment is down."""
    scope, name = cluster.scope, cluster.name
    if not ledgers.exists(scope.home):
        return ()
    with ledgers.opened(scope.home) as ledger:
        entries = ledger.open_faults(name)
        for entry in () if force else entries:
            await _check_undo(scope, entry)
        numbers = [entry.id for entry in entries]
        for number in numbers:
            ledger.undo(number, UndoneBy.HEAL)
        return tuple([injected_of(await _wait_undone(scope, ledger, number, patience_s)) for number in numbers])


async def active(scope: Scope, name: str | None = None) -> tuple[InjectedFault, ...]:
    """Every fault that is not undone, of one deployment or of all."""
    if not ledgers.exists(scope.home):
        return ()
    with ledgers.opened(scope.home) as ledger:
        return tuple(map(injected_of, ledger.open_faults(name)))


async def recover(scope: Scope) -> tuple[InjectedFault, ...]:
    """After a guard that was lost: start another, and wait until it has undone what is due. What that was."""
    home = scope.home
    if is_guarded(home):
        return ()
    with ledgers.opened(home) as ledger:
        if ledger.is_done():
            return ()
        entries = ledger.open_faults()
        due = [
            entry.id for entry in entries if _is_due(entry, scope.clock.now())
        ]  # now: later, owners may have ended as they should
        left = [entry.id for entry in entries if not await _must_wait(scope, entry)]
        if not left:
            return ()
        await _start_guard(scope)
        return tuple([injected_of(await _wait_undone(scope, ledger, number)) for number in due if number in left])


async def _must_wait(scope: Scope, entry: FaultEntry) -> bool:
    """Whether it is in the data of a cluster that is down."""
    kind = KINDS.get(entry.intent.kind)
    if kind is None:
        return True
    try:
        return kind.is_in_data and not (await scope.runtime.deployment(entry.intent.deployment)).is_up
    except NoSuchDeployment:
        return False
    except RuntimeRefusal:
        return True


def _end_of(entry: FaultEntry) -> float:
    return (entry.since or math.inf) + (entry.intent.for_s or math.inf)


def _is_due(entry: FaultEntry, now: float) -> bool:
    owner, over = entry.intent.owner, _end_of(entry)
    return entry.state is FaultState.UNDOING or now >= over or not (owner is None or is_alive(owner))


# --- checking --------------------------------------------------------------------------------------------------------


async def _checked(ledger: Ledger, cluster: ClusterAccess, kind: FaultKind, fault: Fault, *, force: bool) -> Intent:
    """The ledger entry of a fault, undo included. Raises FaultRefused."""
    if (await cluster.refresh()).is_adopted:
        raise FaultRefused(f"deployment {cluster.name!r} was started by another program", "start one of your own")
    if not cluster.deployment.is_up:
        raise FaultRefused(
            f"deployment {cluster.name!r} is down", f"bring it up first (`drillyard up{name_option(cluster.name)}`)"
        )
    if kind.needs:
        of_role = [one for one in cluster.deployment.members if one.role.value == kind.of_role]
        for member in of_role or [cluster.member(fault.target)]:
            check_abilities(kind, member.name, member.abilities)
        await cluster.runtime.prepare_faults(cluster.deployment.runtime)
    check_release(cluster.deployment)
    await _check_guard(cluster.scope, ledger)
    try:
        resources = kind.resources(cluster, fault)
        await _wait_for_ending(ledger, cluster, resources)
        with _taken():
            ledger.check_free(cluster.name, resources)
        undo: Undo = await kind.plan(cluster, fault)
        if not force:
            await check_quorum(cluster, kind, fault)
    except CallFailed as failed:
        raise FaultRefused(f"{fault.kind} cannot be prepared: {failed.text}", "see `drillyard verify`") from failed
    pid = os.getpid()
    owner = Owner(pid, identity(pid) or "")
    return Intent(cluster.name, kind.name, fault.target, fault.options, fault.for_s, resources, undo, owner)


async def _wait_for_ending(ledger: Ledger, cluster: ClusterAccess, resources: tuple[str, ...]) -> None:
    """Wait for faults on the same resources whose time is nearly over, so that short faults can follow each other."""
    soon = cluster.clock.now() + ENDING_S
    for other in ledger.open_faults(cluster.name):
        if set(resources) & set(other.intent.resources) and _end_of(other) <= soon:
            with suppress(FaultFailed):  # the new fault is refused then
                await _wait_undone(cluster.scope, ledger, other.id, ENDING_S + ANNOUNCE_S)
            await cluster.refresh()


async def _check_guard(scope: Scope, ledger: Ledger) -> None:
    """A guard of another release gets no new faults. It ends with the last of its own. Raises OtherRelease."""

    async def is_usable() -> bool | None:
        return environment.current().is_virtual or not is_of_other_release(scope.home) or None

    if not await until(is_usable, Deadline.after(scope.clock, ANNOUNCE_S), poll_s=0.2):
        options = dict.fromkeys(name_option(entry.intent.deployment) for entry in ledger.open_faults())
        steps = "; ".join(f"`drillyard down{option}`, then `drillyard up{option}`" for option in options)
        fix = f"heal its faults, or run {steps}" if steps else "try again"
        raise OtherRelease("another release of drillyard started the guard of faults", fix)


async def _check_undo(scope: Scope, entry: FaultEntry) -> None:
    """Raises OtherRelease when the undo would start a member beside those of another release."""
    kind = KINDS.get(entry.intent.kind)
    if entry.is_open and kind is not None and kind.is_undone_by_start:
        try:
            deployment = await scope.runtime.deployment(entry.intent.deployment)
        except RuntimeRefusal:  # the guard tries until it can be reached
            return
        check_start(deployment, entry.intent.target)


@contextmanager
def _taken() -> Iterator[None]:
    try:
        yield
    except Taken as taken:
        other = taken.entry
        wrong = f"fault {other.id} ({other.intent.kind} on {other.intent.target}) is about {taken.resource} already"
        raise FaultRefused(
            wrong, f"heal it first (`drillyard fault heal {other.id}{name_option(other.intent.deployment)}`)"
        ) from taken


# --- waiting for the guard -------------------------------------------------------------------------------------------


async def _start_guard(scope: Scope) -> None:
    if environment.current().is_virtual:
        from drillyard.faults.guard import start_as_task

        start_as_task(scope)
    else:
        await asyncio.to_thread(launch, scope.home)


async def _wait_undone(scope: Scope, ledger: Ledger, number: int, patience_s: float = UNDO_S) -> FaultEntry:
    try:
        async with asyncio.timeout(patience_s):
            return await _wait(scope, ledger, number, lambda entry: entry.state is FaultState.UNDONE)
    except TimeoutError:
        entry = ledger.fault(number)
        why = (entry.note if entry else "") or "the guard of faults does not answer"
        wrong = f"fault {number} is not undone after {patience_s:g} s: {why}"
        raise FaultFailed(wrong, "the guard goes on trying; see `drillyard fault list`") from None


async def _wait(scope: Scope, ledger: Ledger, number: int, is_reached: Callable[[FaultEntry], bool]) -> FaultEntry:
    """The fault, once its guard has brought it there. A guard that was lost is replaced."""
    home, guards = scope.home, 0
    while True:
        has_guard = is_guarded(home)  # asked first: a guard ends right after its last step
        entry = ledger.fault(number)
        assert entry is not None, "nothing is ever deleted from the ledger"
        if is_reached(entry):
            return entry
        if not has_guard:
            if guards and entry.note:  # it left on purpose
                raise FaultFailed(
                    f"fault {number} cannot be undone now: {entry.note}", "it will be once that has changed"
                )
            if guards == MOST_GUARDS:
                raise FaultFailed(
                    f"the guard of faults is lost again and again: {last_words(home)}", f"see {home / LOG_FILE}"
                )
            guards += 1
            await _start_guard(scope)
        await asyncio.sleep(POLL_S)
