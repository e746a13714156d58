"""The fast register checker for long histories agrees with the search-based linearizability checker."""

from __future__ import annotations

import random

import pytest

from drillyard.consistency.linearizability import ClientOperation, ClientOperationKind, HistoryVerdict, Outcome, check
from drillyard.load import history
from drillyard.load.history import Entry
from drillyard.load.register_checker import is_linearizable

OUTCOMES = {history.WRITTEN: Outcome.OK, history.UNKNOWN: Outcome.UNKNOWN, history.FAILED: Outcome.FAILED}


def random_history(rng: random.Random) -> list[Entry]:
    """Generate a few writes of unique values and reads of random values. 0 is the initial value."""
    span, count = rng.choice((6, 12, 30)), rng.randint(2, 8)
    found = []
    for number in range(1, count + 1):
        called = rng.randrange(span)
        times = called, called + rng.randint(1, span // 2)
        if rng.random() < 0.5:
            kind = rng.choice((history.WRITTEN, history.WRITTEN, history.UNKNOWN, history.FAILED))
            found.append((kind, *times, 1, number))
        else:
            found.append((history.READ, *times, 1, rng.randrange(count + 1)))
    return found


def is_linearizable_by_search(entries: list[Entry]) -> bool:
    written = {entry[4] for entry in entries if entry[0] in (history.WRITTEN, history.UNKNOWN)}
    former = {entry[4] for entry in entries if entry[0] == history.READ} - written
    if len(former) > 1:
        return False
    operations = [
        ClientOperation(ClientOperationKind.GET, b"k", called, returned, b"%d" % value)
        if kind == history.READ
        else ClientOperation(ClientOperationKind.PUT, b"k", called, returned, b"%d" % value, OUTCOMES[kind])
        for kind, called, returned, _, value in entries
    ]
    before = b"%d" % next(iter(former), 0)
    return check(operations, initial={b"k": before}).verdict is HistoryVerdict.LINEARIZABLE


@pytest.mark.parametrize("seed", range(10))
def test_both_checkers_agree(seed: int) -> None:
    rng = random.Random(seed)
    verdicts = set()
    for _ in range(150):
        entries = random_history(rng)
        verdicts.add(is_linearizable(entries))
        assert is_linearizable(entries) == is_linearizable_by_search(entries), entries
    assert verdicts == {True, False}
