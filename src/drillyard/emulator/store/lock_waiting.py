"""A store's lock wait queue, and the cluster-wide wait-for graph used to detect deadlocks.

A pessimistic lock request that is blocked by another transaction waits on the region's leader, outside the Raft log.
When the lock is released, the oldest waiting transaction is woken immediately and the others slightly later, so that
the oldest goes first. Woken requests get a write conflict and retry, because the key may have changed. A wait also
ends on timeout, or when the store loses leadership of the region.

Before a transaction waits, it reports the wait to the store that acts as the deadlock detector. The detector rejects
any wait that would create a cycle. The graph is lost if that store fails, so waiters repeat their reports
periodically, and entries that are not refreshed expire.

The methods only return what must be done. The caller supplies the time, wakes the requests and notifies the detector.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from drillyard.emulator.store.txn_buffer import ReleasedLock

WAIT_EDGE_TTL_MS = 3000


class LockWaiter(Struct, frozen=True):
    """A request that is waiting for a lock.

    `key` is the encoded key. `number` distinguishes several waiting requests from the same transaction.
    """

    number: int
    key: bytes
    start_ts: int
    holder_ts: int
    tag: bytes = b""  # the client's tag for the request


class WokenWaiters(Struct, frozen=True):
    first: LockWaiter | None = None
    later: tuple[LockWaiter, ...] = ()


class WaitQueue:
    """The requests that are waiting for locks on this store."""

    def __init__(self) -> None:
        self._waiting: dict[bytes, dict[int, LockWaiter]] = {}
        self.count = 0

    def waiters(self) -> list[LockWaiter]:
        return [waiter for queue in self._waiting.values() for waiter in queue.values()]

    def add(self, waiter: LockWaiter) -> None:
        self._waiting.setdefault(waiter.key, {})[waiter.number] = waiter
        self.count += 1

    def remove(self, waiter: LockWaiter) -> None:
        """Remove a waiter that has been woken or has stopped waiting."""
        queue = self._waiting.get(waiter.key, {})
        if queue.pop(waiter.number, None) is not None:
            self.count -= 1
        if not queue:
            self._waiting.pop(waiter.key, None)

    def release(self, released: ReleasedLock) -> WokenWaiters:
        """Remove and return the waiters for the released lock. Waiters for a newer lock on the key stay queued."""
        queue = self._waiting.get(released.key, {})
        ready = [waiter for waiter in queue.values() if waiter.holder_ts == released.start_ts]
        for waiter in ready:
            self.remove(waiter)
        ready.sort(key=lambda waiter: (waiter.start_ts, waiter.number))
        return WokenWaiters(ready[0], tuple(ready[1:])) if ready else WokenWaiters()


class WaitForEdge(Struct, frozen=True):
    """An edge in the wait-for graph: transaction `txn` waits for `holder` on the unencoded `key`."""

    txn: int
    holder: int
    key: bytes
    tag: bytes = b""  # the client's tag for the waiting request


class WaitCycle(Struct, frozen=True):
    """A deadlock: the chain of waits from the lock holder back to the transaction that requested the lock."""

    waits: tuple[WaitForEdge, ...]


class WaitForGraph:
    """The deadlock detector's graph of which transactions are waiting for which."""

    def __init__(self) -> None:
        # waiter -> (holder, key) -> (time of the last report in ms, request tag)
        self._waits: dict[int, dict[tuple[int, bytes], tuple[int, bytes]]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._waits.values()))

    def detect(self, wait: WaitForEdge, now_ms: int) -> WaitCycle | None:
        """Add the wait to the graph and return None, or return the cycle that it would create."""
        path = self._shortest_path(wait.holder, wait.txn, now_ms)
        if path is not None:
            return WaitCycle(path)
        self._waits.setdefault(wait.txn, {})[wait.holder, wait.key] = now_ms, wait.tag
        return None

    def remove(self, wait: WaitForEdge) -> None:
        waits = self._waits.get(wait.txn, {})
        waits.pop((wait.holder, wait.key), None)
        if not waits:
            self._waits.pop(wait.txn, None)

    def remove_expired(self, now_ms: int) -> None:
        """Remove the waits that have not been reported for `WAIT_EDGE_TTL_MS`."""
        for txn, waits in list(self._waits.items()):
            for place, (reported_ms, _) in list(waits.items()):
                if now_ms - reported_ms > WAIT_EDGE_TTL_MS:
                    self.remove(WaitForEdge(txn, *place))

    def _shortest_path(self, start: int, goal: int, now_ms: int) -> tuple[WaitForEdge, ...] | None:
        """Return the shortest chain of waits from transaction `start` to `goal`, or None if there is none."""
        if start == goal:
            return None  # a transaction never waits for its own lock
        came_by: dict[int, WaitForEdge | None] = {start: None}
        frontier: Iterable[int] = (start,)
        while frontier:
            following: list[int] = []
            for txn in frontier:
                for (holder, key), (reported_ms, tag) in self._waits.get(txn, {}).items():
                    if holder in came_by or now_ms - reported_ms > WAIT_EDGE_TTL_MS:
                        continue
                    came_by[holder] = WaitForEdge(txn, holder, key, tag)
                    if holder == goal:
                        return _reconstruct_path(came_by, goal)
                    following.append(holder)
            frontier = following
        return None


def _reconstruct_path(came_by: dict[int, WaitForEdge | None], goal: int) -> tuple[WaitForEdge, ...]:
    chain: list[WaitForEdge] = []
    step = came_by[goal]
    while step is not None:
        chain.append(step)
        step = came_by[step.txn]
    return tuple(reversed(chain))
