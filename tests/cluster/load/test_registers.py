"""The fast judge of long histories says what the searching one says."""

from __future__ import annotations

import random

import pytest

from drillyard.consistency.linearizability import ClientOperation, ClientOperationKind, HistoryVerdict, Outcome, check
from drillyard.load import history
from drillyard.load.history import Entry
from drillyard.load.registers import is_linearizable

OUTCOMES = {history.WRITTEN: Outcome.OK, history.UNKNOWN: Outcome.UNKNOWN, history.FAILED: Outcome.FAILED}


def random_history(chance: random.Random) -> list[Entry]:
    """A few writes of values of their own, and reads of any of them; 0 is the value from before."""
    span, count = chance.choice((6, 12, 30)), chance.randint(2, 8)
    found = []
    for number in range(1, count + 1):
        called = chance.randrange(span)
        times = called, called + chance.randint(1, span // 2)
        if chance.random() < 0.5:
            kind = chance.choice((history.WRITTEN, history.WRITTEN, history.UNKNOWN, history.FAILED))
            found.append((kind, *times, 1, number))
        else:
            found.append((history.READ, *times, 1, chance.randrange(count + 1)))
    return found


def searched(entries: list[Entry]) -> bool:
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
def test_both_judges_agree(seed: int) -> None:
    chance = random.Random(seed)
    verdicts = set()
    for _ in range(150):
        entries = random_history(chance)
        verdicts.add(is_linearizable(entries))
        assert is_linearizable(entries) == searched(entries), entries
    assert verdicts == {True, False}
