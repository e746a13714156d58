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

from drillyard.access import ClusterAccess, Scope
from drillyard.errors import NoSuchDeployment, NoSuchMember, RuntimeRefusal
from drillyard.faults.fault import Fault, FaultKind, injected_of
from drillyard.faults.guard_link import LOCK_FILE, LOG_FILE, announce, is_alive
from drillyard.faults.kinds import KINDS
from drillyard.faults.ledger import FaultEntry, FaultState, Ledger, LedgerUnusable, UndoneBy, opened
from drillyard.system import environment, locks
from drillyard.system.processes import IS_LINUX, ignore_hangup

TICK_S = 0.05 if IS_LINUX else 0.5  # slower on other platforms, where checking a process spawns a subprocess
VIRTUAL_TICK_S = 0.25
EFFECT_EVERY_S = 0.1
RETRY_S = 0.3
LATE_S = 1.0  # time allowed for the in-flight requests of an interrupted injection to complete
LOCK_S = 0.5  # lock timeout, needed because callers hold the lock briefly to check whether a guard is running
LEFT_S = 1.0  # retry interval for a deferred undo, used while other faults keep the guard running
IS_DOWN = "the cluster is down and the fault is stored in its data"

Troubles = (RuntimeRefusal, OSError)


class FaultGuard:
    def __init__(self, scope: Scope, ledger: Ledger) -> None:
        self._scope = scope
        self._clock = scope.clock
        self._ledger = ledger
        # In virtual time, the guard is an asyncio task inside the process that owns all the faults.
        self._is_task = environment.current().is_virtual
        self._tick_s = VIRTUAL_TICK_S if self._is_task else TICK_S
        self._left: dict[int, float] = {}  # fault ID -> next retry time, for faults that cannot be undone yet
        self._unheld: dict[int, Exception] = {}  # fault ID -> error from the latest `hold` call, if it failed

    async def run(self) -> None:
        """Manage faults until all of them are undone, or the remaining ones cannot be undone yet."""
        tasks: dict[int, asyncio.Task[None]] = {}
        while True:
            entries = self._ledger.open_faults()
            is_needed = any(entry.id not in self._left for entry in entries)
            for entry in entries if is_needed else ():
                if entry.id not in tasks and self._left.get(entry.id, 0.0) <= self._clock.monotonic():
                    tasks[entry.id] = asyncio.create_task(self._tend(entry))
            for number in [number for number, task in tasks.items() if task.done()]:
                tasks.pop(number).result()
            if not tasks and (self._left or self._ledger.is_done()):
                return
            await asyncio.sleep(self._tick_s)

    async def _tend(self, entry: FaultEntry) -> None:
        """Take a fault through the rest of its lifecycle: inject it, maintain it and undo it."""
        kind = KINDS.get(entry.intent.kind)
        if kind is None:
            self._leave(entry.id, f"this version of drillyard does not support the fault kind {entry.intent.kind!r}")
            return
        if not self._is_over(entry):
            work = asyncio.create_task(self._bring_about(entry, kind))
            while not self._is_over(self._entry(entry.id), work):  # noqa: ASYNC110 - other processes write the ledger
                await asyncio.sleep(self._tick_s)
            work.cancel()
            await asyncio.wait((work,))
        await self._undo(entry.id, kind)

    @contextlib.asynccontextmanager
    async def _visit(self, entry: FaultEntry) -> AsyncIterator[ClusterAccess]:
        """Open the fault's cluster and refresh its state, because members may have restarted as new processes."""
        async with self._scope.access(entry.intent.deployment) as cluster:
            await cluster.refresh()
            yield cluster

    def _entry(self, number: int) -> FaultEntry:
        entry = self._ledger.fault(number)
        assert entry is not None, "nothing is ever deleted from the ledger"
        return entry

    def _is_over(self, entry: FaultEntry, work: asyncio.Task[None] | None = None) -> bool:
        """Return True if the fault should be undone now, after recording that decision in the ledger."""
        if entry.state in (FaultState.UNDOING, FaultState.UNDONE):
            return True
        intent, note = entry.intent, ""
        if intent.owner is not None and not self._is_task and not is_alive(intent.owner):
            by = UndoneBy.OWNER_GONE
        elif entry.since is not None and intent.for_s is not None and self._clock.now() >= entry.since + intent.for_s:
            by = UndoneBy.TIME
        elif work is not None and work.done():
            by, note = _ending(work)
        else:
            return False
        with contextlib.suppress(LedgerUnusable):  # undo the fault even if the disk is too full to record it
            self._ledger.undo(entry.id, by, note)
        return True

    # ---- Injecting ----

    async def _bring_about(self, entry: FaultEntry, kind: FaultKind) -> None:
        """Inject the fault, measure its effect and maintain it.

        Returns only if the fault is fixed externally. Raises an exception if the injection fails.
        """
        fault = injected_of(entry).fault
        if entry.state is FaultState.IN_EFFECT:  # a previous guard has already injected it
            await self._hold(entry, kind, fault)
            return
        async with self._visit(entry) as cluster:
            since = self._clock.now()
            await kind.inject(cluster, fault, entry.intent.undo)
        if kind.hold is None:  # wait for the effect first, or `is_undone` would report the fault as already fixed
            self._ledger.take_effect(entry.id, since, await self._effect(entry, kind, fault))
            await self._hold(entry, kind, fault)
            return
        holding = asyncio.create_task(self._hold(entry, kind, fault))
        try:
            effect = await self._effect(entry, kind, fault)
            if not effect and entry.id in self._unheld:
                raise self._unheld[entry.id]
            self._ledger.take_effect(entry.id, since, effect)
            await holding
        finally:
            holding.cancel()
            await asyncio.wait((holding,))

    async def _effect(self, entry: FaultEntry, kind: FaultKind, fault: Fault) -> str:
        """Wait for a measurable effect and return its description, or an empty string on timeout."""
        over = self._clock.monotonic() + kind.effect_within_s
        while True:
            with contextlib.suppress(*Troubles):  # the affected member may not respond, so try again
                async with self._visit(entry) as cluster:
                    effect = await kind.effect(cluster, fault, entry.intent.undo)
                if effect:
                    return effect
            if self._clock.monotonic() > over:
                return ""
            await asyncio.sleep(EFFECT_EVERY_S)

    async def _hold(self, entry: FaultEntry, kind: FaultKind, fault: Fault) -> None:
        """Maintain the fault by calling its `hold` callback periodically, until the fault is fixed externally."""
        undo, every_s = entry.intent.undo, kind.hold_every_s
        while True:
            try:
                async with self._visit(entry) as cluster:
                    every_s = max(every_s, cluster.runs.poll_s)
                    is_over = await (kind.hold(cluster, fault, undo) if kind.hold else kind.is_undone(cluster, undo))
                self._unheld.pop(entry.id, None)
                if is_over:
                    return
            except Troubles as trouble:  # retried in the next iteration
                self._unheld[entry.id] = trouble
            await asyncio.sleep(every_s)

    # ---- Undoing ----

    async def _undo(self, number: int, kind: FaultKind) -> None:
        """Retry the undo until it succeeds. Defer it if it needs a running cluster and the cluster is down."""
        entry = self._entry(number)
        looks = 1 if entry.since else 2  # undo an interrupted injection twice, as requests may be in flight
        while looks:
            trouble = await self._undo_once(entry, kind)
            if not trouble:
                looks -= 1
                await asyncio.sleep(LATE_S if looks else 0.0)
                continue
            if trouble == IS_DOWN:
                self._leave(number, trouble)
                return
            self._note(number, trouble)
            await asyncio.sleep(RETRY_S)
        while True:
            try:
                self._ledger.undone(number)
                self._left.pop(number, None)
                return
            except LedgerUnusable:  # probably a full disk; keep trying, or a later guard would repeat the undo
                await asyncio.sleep(RETRY_S)

    async def _undo_once(self, entry: FaultEntry, kind: FaultKind) -> str:
        """Try once to undo the fault. Return an empty string on success, or else the reason for the failure."""
        undo = entry.intent.undo
        try:
            async with self._visit(entry) as cluster:
                if kind.is_in_data and not cluster.deployment.is_up:
                    return IS_DOWN
                await kind.undo(cluster, undo)
                if entry.by == UndoneBy.TIME and kind.was_handled and await kind.was_handled(cluster, undo):
                    self._ledger.credit(entry.id, UndoneBy.HANDLED)
                return "" if await kind.is_undone(cluster, undo) else "the fault is still active"
        except (NoSuchDeployment, NoSuchMember):
            return ""
        except Exception as error:  # catch everything, so that an unexpected error cannot leave a fault active
            if not isinstance(error, Troubles):
                traceback.print_exc()
            return str(error) or type(error).__name__

    def _note(self, number: int, trouble: str) -> None:
        with contextlib.suppress(LedgerUnusable):
            self._ledger.note(number, trouble)

    def _leave(self, number: int, trouble: str) -> None:
        self._left[number] = self._clock.monotonic() + LEFT_S
        self._note(number, trouble)


def _ending(work: asyncio.Task[None]) -> tuple[UndoneBy, str]:
    """Return the undo reason and the error message, if any, for a fault whose injection task has finished."""
    error = work.exception()
    if error is None:
        return UndoneBy.HANDLED, ""
    if not isinstance(error, Troubles):
        traceback.print_exception(error)
    return UndoneBy.FAILED, str(error) or type(error).__name__


def take_lock(home: Path) -> int | None:
    """Acquire the guard lock and return its file descriptor, or None if another guard holds it.

    Forked children inherit the lock, which is held until the descriptor is closed.
    """
    lock = os.open(home / LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600)
    if not locks.take(lock, LOCK_S):
        return None
    with contextlib.suppress(OSError):
        os.truncate(home / LOG_FILE, 0)  # safe only with the lock held, since no other guard is writing
    return lock


def start_as_task(scope: Scope) -> None:
    """Run the guard as an asyncio task, for virtual time. The virtual event loop keeps the task alive."""

    async def guard(lock: int) -> None:
        try:
            with opened(scope.home) as ledger:
                await FaultGuard(scope, ledger).run()
        finally:
            os.close(lock)

    if (lock := take_lock(scope.home)) is not None:
        asyncio.get_running_loop().create_task(guard(lock))


def main(home: Path, lock: int) -> None:
    with contextlib.suppress(OSError):  # faults must be undone even if the disk is full
        announce(lock)
    os.umask(0o077)
    ignore_hangup()
    asyncio.run(FaultGuard(Scope.of(home), Ledger(home)).run())


if __name__ == "__main__" and (taken := take_lock(Path(sys.argv[1]))) is not None and os.fork() == 0:
    main(Path(sys.argv[1]), taken)  # runs in the forked child, so the guard outlives the calling process
