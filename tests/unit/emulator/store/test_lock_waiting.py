"""Test the wake-up order of lock waiters, and deadlock detection."""

from __future__ import annotations

import random

import pytest

from drillyard.emulator.store.lock_waiting import (
    WAIT_EDGE_TTL_MS,
    LockWaiter,
    WaitCycle,
    WaitForEdge,
    WaitForGraph,
    WaitQueue,
    WokenWaiters,
)
from drillyard.emulator.store.txn_buffer import ReleasedLock


def test_the_oldest_is_woken_first_and_only_those_who_wait_for_this_lock() -> None:
    queue = WaitQueue()
    young, old, other_lock = LockWaiter(1, b"k", 30, 10), LockWaiter(2, b"k", 20, 10), LockWaiter(3, b"k", 15, 11)
    elsewhere = LockWaiter(4, b"l", 5, 10)
    for waiter in (young, old, other_lock, elsewhere):
        queue.add(waiter)
    assert queue.release(ReleasedLock(b"k", 10, 40)) == WokenWaiters(old, (young,))
    assert queue.release(ReleasedLock(b"k", 10, 40)) == WokenWaiters()
    assert queue.count == 2
    queue.remove(other_lock)
    queue.remove(other_lock)
    queue.remove(old)
    assert queue.count == 1
    assert queue.release(ReleasedLock(b"k", 11, 0)) == WokenWaiters()


@pytest.mark.parametrize(
    ("waits", "last", "circle"),
    [
        ([], (1, 2), None),
        ([(2, 1)], (1, 2), [(2, 1)]),
        ([(2, 3), (3, 1)], (1, 2), [(2, 3), (3, 1)]),
        ([(2, 3), (3, 4)], (1, 2), None),
        ([(1, 2)], (1, 2), None),  # a repeated edge
        ([(2, 3), (2, 4), (4, 1), (3, 5), (5, 1)], (1, 2), [(2, 4), (4, 1)]),  # the shortest cycle is reported
    ],
)
def test_deadlock_cycles(
    waits: list[tuple[int, int]], last: tuple[int, int], circle: list[tuple[int, int]] | None
) -> None:
    graph = WaitForGraph()
    for txn, holder in waits:
        assert graph.detect(WaitForEdge(txn, holder, b"%d" % holder), 0) is None
    expected = None if circle is None else WaitCycle(tuple(WaitForEdge(a, b, b"%d" % b) for a, b in circle))
    assert graph.detect(WaitForEdge(*last, b"last"), 0) == expected


def test_wait_edges_are_removed_or_expire() -> None:
    graph = WaitForGraph()
    graph.detect(WaitForEdge(2, 1, b"k"), 0)
    graph.remove(WaitForEdge(2, 1, b"k"))
    assert graph.detect(WaitForEdge(1, 2, b"l"), 0) is None
    assert graph.detect(WaitForEdge(2, 1, b"k"), WAIT_EDGE_TTL_MS) is not None
    assert graph.detect(WaitForEdge(2, 1, b"k"), WAIT_EDGE_TTL_MS + 1) is None
    graph.remove_expired(WAIT_EDGE_TTL_MS + 1)
    assert len(graph) == 1
    graph.remove_expired(3 * WAIT_EDGE_TTL_MS)
    assert len(graph) == 0


@pytest.mark.parametrize("seed", range(20))
def test_wait_graph_never_contains_a_cycle(seed: int) -> None:
    random_below, graph = random.Random(seed), WaitForGraph()
    edges: set[tuple[int, int]] = set()
    for _ in range(60):
        txn, holder = random_below.sample(range(8), 2)
        reach = _reachable(edges, holder)
        refused = graph.detect(WaitForEdge(txn, holder, b""), 0)
        assert (refused is not None) == (txn in reach)
        if refused is None:
            edges.add((txn, holder))
        elif random_below.random() < 0.5 and edges:
            gone = random_below.choice(sorted(edges))
            edges.discard(gone)
            graph.remove(WaitForEdge(*gone, b""))


def _reachable(edges: set[tuple[int, int]], start: int) -> set[int]:
    reached, frontier = {start}, [start]
    while frontier:
        here = frontier.pop()
        for txn, holder in edges:
            if txn == here and holder not in reached:
                reached.add(holder)
                frontier.append(holder)
    return reached
