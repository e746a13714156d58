"""Manages pessimistic lock waits: wake-ups, timeouts and reports to the deadlock detector.

A request is registered as waiting in the same event loop iteration in which it finds the key locked, so it cannot
miss the lock's release. The wait ends when the lock is released, the timeout expires, a deadlock is detected, or this
store no longer leads the region at the request's epoch.

The detector is notified when a wait starts, periodically while it lasts, and when it ends. Detection runs
concurrently, so an unresponsive detector never prolongs a wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from drillyard.emulator.store.lock_waiting import LockWaiter, WaitCycle, WaitForEdge, WaitQueue
from drillyard.emulator.store.mvcc import decode_user_key
from drillyard.emulator.store.txn_buffer import ReleasedLock
from drillyard.emulator.store.txn_errors import KeyIsLocked
from drillyard.emulator.tikv.deadlocks import DeadlockDetector
from drillyard.emulator.tikv.region_access import RegionAccess
from drillyard.wire import kvrpcpb

LEADER_CHECK_INTERVAL_S = 0.1  # interval for checking that this store still leads the region
DETECT_INTERVAL_S = 1.0

LockWaitOutcome = ReleasedLock | WaitCycle | None  # None: timed out


class LockWait(Struct, frozen=True):
    """A request that is waiting for a lock. The future `ended` completes when the lock is released."""

    waiter: LockWaiter
    ended: asyncio.Future[LockWaitOutcome]
    deadline_s: float


class WaitLimits(Struct, frozen=True):
    """The `pessimistic-txn` section of the configuration."""

    timeout_s: float = 1.0  # wait-for-lock-timeout
    wake_later_s: float = 0.02  # wake-up-delay-duration: the head start for the oldest waiting transaction
    in_memory: bool = True  # true if both `in-memory` and `pipelined` are set; see `store.memory_locks`


class LockWaitManager:
    def __init__(self, access: RegionAccess, deadlocks: DeadlockDetector, limits: WaitLimits | None = None) -> None:
        self.access = access
        self.limits = limits or WaitLimits()
        self.on_end: Callable[[float], None] = lambda waited_s: None
        self._deadlocks = deadlocks
        self._queue = WaitQueue()
        self._futures: dict[int, asyncio.Future[LockWaitOutcome]] = {}
        self._loop = asyncio.get_running_loop()
        self._number = 0

    @property
    def waiter_count(self) -> int:
        return self._queue.count

    def waiters(self) -> list[LockWaiter]:
        return self._queue.waiters()

    def timeout_s(self, asked_ms: int) -> float:
        """Convert a request's wait timeout to seconds, capped at the configured limit.

        0 selects the configured limit, and a negative value means that the request does not wait.
        """
        return min(asked_ms / 1000, self.limits.timeout_s) if asked_ms else self.limits.timeout_s

    def register_wait(self, start_ts: int, blocked: KeyIsLocked, deadline_s: float, tag: bytes = b"") -> LockWait:
        self._number += 1
        waiter = LockWaiter(self._number, blocked.key, start_ts, blocked.lock.start_ts, tag)
        ended: asyncio.Future[LockWaitOutcome] = self._loop.create_future()
        self._queue.add(waiter)
        self._futures[waiter.number] = ended
        return LockWait(waiter, ended, deadline_s)

    def remove_wait(self, waiting: LockWait) -> None:
        """Remove a wait from the queue."""
        self._queue.remove(waiting.waiter)
        del self._futures[waiting.waiter.number]

    def wake_waiters(self, released: ReleasedLock) -> None:
        woken = self._queue.release(released)
        if woken.first is not None:
            self._wake(woken.first, released)
        for waiter in woken.later:
            self._loop.call_later(self.limits.wake_later_s, self._wake, waiter, released)

    def _wake(self, waiter: LockWaiter, released: ReleasedLock) -> None:
        ended = self._futures.get(waiter.number)
        if ended is not None and not ended.done():
            ended.set_result(released)

    async def wait_for_outcome(
        self, waiting: LockWait, context: kvrpcpb.Context, *, may_deadlock: bool
    ) -> LockWaitOutcome:
        """Wait for the lock. Return a `ReleasedLock` on release, a `WaitCycle` on deadlock, or None on timeout.

        Raises `RegionRequestError` if this store stops serving the region.
        """
        waiter = waiting.waiter
        wait = WaitForEdge(waiter.start_ts, waiter.holder_ts, decode_user_key(waiter.key), waiter.tag)
        began = self._loop.time()
        report_at = began if may_deadlock else waiting.deadline_s
        detection: asyncio.Task[WaitCycle | None] | None = None
        try:
            while True:
                now = self._loop.time()
                if now >= report_at and detection is None and not waiting.ended.done():
                    detection = self._loop.create_task(self._deadlocks.detect(wait))
                    report_at = now + DETECT_INTERVAL_S
                left_s = max(0.0, waiting.deadline_s - now)
                awaited: tuple[asyncio.Future[Any], ...] = (waiting.ended, detection) if detection else (waiting.ended,)
                await asyncio.wait(
                    awaited, timeout=min(left_s, LEADER_CHECK_INTERVAL_S), return_when=asyncio.FIRST_COMPLETED
                )
                if waiting.ended.done():
                    return waiting.ended.result()
                if detection is not None and detection.done():
                    cycle, detection = detection.result(), None
                    if cycle is not None:
                        return cycle
                if self._loop.time() >= waiting.deadline_s:
                    return None
                self.access.check_context(context)
        finally:
            self.remove_wait(waiting)
            self.on_end(self._loop.time() - began)
            if may_deadlock:
                self._deadlocks.remove_wait(wait, detection)
