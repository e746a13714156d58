"""The fault guard: a background process that injects, maintains and undoes faults.

There is one guard per Drillyard home directory, started with `python -P -m drillyard.faults.guard HOME`. It detaches,
holds `guard.lock` for its lifetime, and exits once every fault in the ledger is undone. Callers only write requests
to the ledger and wait for the guard, so killing a caller never leaves a fault half applied, and two processes never
work on the same fault. A caller that finds open faults but no lock holder starts a new guard, which resumes from the
ledger.

A fault is undone on request, when it expires, or when its owner process exits. The undo is retried until it succeeds.
A fault stored in the cluster's data can only be undone while the cluster is running. If the cluster is down, the
guard exits and leaves `faults.open` in place, and the next command that finds the cluster running starts a new guard.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import traceback
from collections.abc import AsyncIterator
from pathlib import Path

from drillyard.access import ClusterAccess, OperationContext
from drillyard.errors import NoSuchDeployment, NoSuchMember, RuntimeRefusal
from drillyard.faults.fault import IS_REPAIR, Fault, FaultKind, fault_from_entry
from drillyard.faults.guard_launcher import LOCK_FILE, LOG_FILE, is_alive, write_guard_identity
from drillyard.faults.kinds import KINDS
from drillyard.faults.ledger import FaultEntry, FaultState, Ledger, LedgerUnusable, UndoneBy, guard_ledger, opened
from drillyard.system import environment, locks, markers
from drillyard.system.processes import IS_LINUX, ignore_hangup

TICK_S = 0.05 if IS_LINUX else 0.5  # slower on other platforms, where checking a process spawns a subprocess
VIRTUAL_TICK_S = 0.25
EFFECT_POLL_S = 0.1
RETRY_S = 0.3
LATE_S = 1.0  # time allowed for the in-flight requests of an interrupted injection to complete
LOCK_TIMEOUT_S = 0.5  # lock timeout, needed because callers hold the lock briefly to check whether a guard is running
# Interval between retries for a fault that cannot be undone yet. It applies only while other faults keep the guard
# running.
DEFERRED_RETRY_S = 1.0
CLUSTER_DOWN_NOTE = "the cluster is down and the fault is stored in its data"

RETRYABLE_ERRORS = (RuntimeRefusal, OSError)


class FaultGuard:
    def __init__(self, scope: OperationContext, ledger: Ledger) -> None:
        self._scope = scope
        self._clock = scope.clock
        self._ledger = ledger
        # In virtual time, the guard is an asyncio task inside the process that owns all the faults.
        self._is_task = environment.current().is_virtual
        self._tick_s = VIRTUAL_TICK_S if self._is_task else TICK_S
        self._deferred_until: dict[int, float] = {}  # fault ID -> next retry time, for faults that cannot be undone yet
        self._hold_errors: dict[int, Exception] = {}  # fault ID -> error from the latest `hold` call, if it failed

    async def run(self) -> None:
        """Manage faults until all of them are undone, or the remaining ones cannot be undone yet."""
        tasks: dict[int, asyncio.Task[None]] = {}
        while True:
            entries = self._ledger.open_faults()
            is_needed = any(entry.id not in self._deferred_until for entry in entries)
            for entry in entries if is_needed else ():
                if entry.id not in tasks and self._deferred_until.get(entry.id, 0.0) <= self._clock.monotonic():
                    tasks[entry.id] = asyncio.create_task(self._manage_fault(entry))
            for number in [number for number, task in tasks.items() if task.done()]:
                tasks.pop(number).result()
            if not tasks and (self._deferred_until or self._ledger.clear_marker_if_idle()):
                return
            await asyncio.sleep(self._tick_s)

    async def _manage_fault(self, entry: FaultEntry) -> None:
        """Take a fault through the rest of its lifecycle: inject it, maintain it and undo it."""
        guard_ledger.set(self._ledger)
        kind = KINDS.get(entry.intent.kind)
        if kind is None:
            self._defer_undo(
                entry.id, f"this version of drillyard does not support the fault kind {entry.intent.kind!r}"
            )
            return
        if not self._should_undo(entry):
            work = asyncio.create_task(self._inject_and_maintain(entry, kind))
            while not self._should_undo(self._read_entry(entry.id), work):  # noqa: ASYNC110 - other processes write the ledger
                await asyncio.sleep(self._tick_s)
            work.cancel()
            await asyncio.wait((work,))
        await self._undo(entry.id, kind)

    @contextlib.asynccontextmanager
    async def _open_cluster(self, entry: FaultEntry) -> AsyncIterator[ClusterAccess]:
        """Open the fault's cluster and refresh its state, because members may have restarted as new processes."""
        async with self._scope.open_cluster(entry.intent.deployment) as cluster:
            await cluster.refresh()
            yield cluster

    def _read_entry(self, number: int) -> FaultEntry:
        entry = self._ledger.fault(number)
        assert entry is not None, "nothing is ever deleted from the ledger"
        return entry

    def _should_undo(self, entry: FaultEntry, work: asyncio.Task[None] | None = None) -> bool:
        """Return True if the fault should be undone now. A new decision to undo it is also recorded in the ledger."""
        if entry.state in (FaultState.UNDOING, FaultState.UNDONE):
            return True
        intent, note = entry.intent, ""
        if intent.owner is not None and not self._is_task and not is_alive(intent.owner):
            by = UndoneBy.OWNER_GONE
        elif entry.since is not None and intent.for_s is not None and self._clock.now() >= entry.since + intent.for_s:
            by = UndoneBy.TIME
        elif work is not None and work.done():
            by, note = _undo_reason(work)
        else:
            return False
        with contextlib.suppress(LedgerUnusable):  # undo the fault even if the disk is too full to record it
            self._ledger.request_undo(entry.id, by, note)
        return True

    # ---- Injecting ----

    async def _inject_and_maintain(self, entry: FaultEntry, kind: FaultKind) -> None:
        """Inject the fault, measure its effect, and then keep the fault active.

        Returns only if the fault is fixed externally, for example by an operator. Raises an exception if the
        injection fails.
        """
        fault = fault_from_entry(entry).fault
        if entry.state is FaultState.IN_EFFECT:  # a previous guard has already injected it
            await self._maintain_fault(entry, kind, fault)
            return
        async with self._open_cluster(entry) as cluster:
            since = self._clock.now()
            await kind.inject(cluster, fault, entry.intent.undo)
        if kind.hold is None:  # wait for the effect first, or `is_undone` would report the fault as already fixed
            self._ledger.mark_in_effect(entry.id, since, await self._wait_for_effect(entry, kind, fault))
            await self._maintain_fault(entry, kind, fault)
            return
        holding = asyncio.create_task(self._maintain_fault(entry, kind, fault))
        try:
            effect = await self._wait_for_effect(entry, kind, fault)
            if not effect and entry.id in self._hold_errors:
                raise self._hold_errors[entry.id]
            self._ledger.mark_in_effect(entry.id, since, effect)
            await holding
        finally:
            holding.cancel()
            await asyncio.wait((holding,))

    async def _wait_for_effect(self, entry: FaultEntry, kind: FaultKind, fault: Fault) -> str:
        """Wait for a measurable effect and return its description, or an empty string on timeout."""
        over = self._clock.monotonic() + kind.effect_within_s
        while True:
            with contextlib.suppress(*RETRYABLE_ERRORS):  # the affected member may not respond, so try again
                async with self._open_cluster(entry) as cluster:
                    effect = await kind.effect(cluster, fault, entry.intent.undo)
                if effect:
                    return effect
            if self._clock.monotonic() > over:
                return ""
            await asyncio.sleep(EFFECT_POLL_S)

    async def _maintain_fault(self, entry: FaultEntry, kind: FaultKind, fault: Fault) -> None:
        """Maintain the fault by calling its `hold` callback periodically, until the fault is fixed externally."""
        undo, every_s = entry.intent.undo, kind.hold_every_s
        while True:
            try:
                async with self._open_cluster(entry) as cluster:
                    every_s = max(every_s, cluster.process_control.poll_s)
                    is_over = await (kind.hold(cluster, fault, undo) if kind.hold else kind.is_undone(cluster, undo))
                self._hold_errors.pop(entry.id, None)
                if is_over:
                    return
            except RETRYABLE_ERRORS as trouble:  # retried in the next iteration
                self._hold_errors[entry.id] = trouble
            await asyncio.sleep(every_s)

    # ---- Undoing ----

    async def _undo(self, number: int, kind: FaultKind) -> None:
        """Undo the fault, retrying until that succeeds.

        If the cluster is down and the fault can only be undone on a running cluster, the attempt is postponed.
        """
        entry = self._read_entry(number)
        passes_left = 1 if entry.since else 2  # undo an interrupted injection twice, as requests may be in flight
        while passes_left:
            problem = await self._undo_once(entry, kind)
            if not problem:
                passes_left -= 1
                await asyncio.sleep(LATE_S if passes_left else 0.0)
                continue
            if problem == CLUSTER_DOWN_NOTE:
                self._defer_undo(number, problem)
                return
            self._record_undo_error(number, problem)
            await asyncio.sleep(RETRY_S)
        while True:
            try:
                self._ledger.mark_undone(number)
                self._deferred_until.pop(number, None)
                return
            except LedgerUnusable:  # probably a full disk; keep trying, or a later guard would repeat the undo
                await asyncio.sleep(RETRY_S)

    async def _undo_once(self, entry: FaultEntry, kind: FaultKind) -> str:
        """Try once to undo the fault. Return an empty string on success, or else the reason for the failure."""
        undo = {**entry.intent.undo, IS_REPAIR: entry.by == UndoneBy.HANDLED}
        try:
            async with self._open_cluster(entry) as cluster:
                if kind.is_in_data and not cluster.deployment.is_up:
                    return CLUSTER_DOWN_NOTE
                await kind.undo(cluster, undo)
                if entry.by == UndoneBy.TIME and kind.was_handled and await kind.was_handled(cluster, undo):
                    self._ledger.set_undo_reason(entry.id, UndoneBy.HANDLED)
                return "" if await kind.is_undone(cluster, undo) else "the fault is still active"
        except (NoSuchDeployment, NoSuchMember):
            return ""
        except Exception as error:  # catch everything, so that an unexpected error cannot leave a fault active
            if not isinstance(error, RETRYABLE_ERRORS):
                traceback.print_exc()
            return str(error) or type(error).__name__

    def _record_undo_error(self, number: int, trouble: str) -> None:
        with contextlib.suppress(LedgerUnusable):
            self._ledger.record_note(number, trouble)

    def _defer_undo(self, number: int, trouble: str) -> None:
        self._deferred_until[number] = self._clock.monotonic() + DEFERRED_RETRY_S
        self._record_undo_error(number, trouble)


def _undo_reason(work: asyncio.Task[None]) -> tuple[UndoneBy, str]:
    """Return why a fault must be undone now that its task has finished, and the task's error message, if any."""
    error = work.exception()
    if error is None:
        return UndoneBy.HANDLED, ""
    if not isinstance(error, RETRYABLE_ERRORS):
        traceback.print_exception(error)
    return UndoneBy.FAILED, str(error) or type(error).__name__


def acquire_guard_lock(home: Path) -> int | None:
    """Acquire the guard lock and return its file descriptor, or None if another guard holds it.

    Forked children inherit the lock, which is held until the descriptor is closed.
    """
    lock = os.open(home / LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600)
    if not locks.try_lock(lock, LOCK_TIMEOUT_S):
        return None
    with contextlib.suppress(OSError):
        os.truncate(home / LOG_FILE, 0)  # safe only with the lock held, since no other guard is writing
    return lock


def start_as_task(scope: OperationContext) -> None:
    """Run the guard as an asyncio task instead of a process, as virtual time requires.

    The virtual event loop keeps the task alive.
    """

    async def run_guard() -> None:
        try:
            with opened(scope.home) as ledger:
                await FaultGuard(scope, ledger).run()
        finally:
            markers.remove(marker)

    if not markers.exists(marker := scope.home / LOCK_FILE):
        markers.create(marker)
        asyncio.get_running_loop().create_task(run_guard())


def main(home: Path, lock: int) -> None:
    with contextlib.suppress(OSError):  # faults must be undone even if the disk is full
        write_guard_identity(lock)
    os.umask(0o077)
    ignore_hangup()
    asyncio.run(FaultGuard(OperationContext.for_home(home), Ledger(home)).run())


if __name__ == "__main__" and (taken := acquire_guard_lock(Path(sys.argv[1]))) is not None and os.fork() == 0:
    main(Path(sys.argv[1]), taken)  # runs in the forked child, so the guard outlives the calling process
