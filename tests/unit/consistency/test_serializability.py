"""Tests for the strict serializability checker, using examples, corrupted bank histories and brute force."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import chain, combinations, permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bench.histories import generate_bank_history
from drillyard.consistency.linearizability import HistoryVerdict, Outcome
from drillyard.consistency.serializability import ClientTransaction, check

A, B = b"a", b"b"
FINE, WRONG = HistoryVerdict.LINEARIZABLE, HistoryVerdict.NOT_LINEARIZABLE


def transaction(called: float, returned: float, **more: object) -> ClientTransaction:
    return ClientTransaction(called, returned, **more)  # type: ignore[arg-type]


BOTH_0 = {A: b"0", B: b"0"}
TABLE: list[tuple[str, HistoryVerdict, list[ClientTransaction]]] = [
    ("nothing", FINE, []),
    ("a read of the initial values", FINE, [transaction(0, 1, reads=BOTH_0)]),
    ("a read of a value that was never written", WRONG, [transaction(0, 1, reads={A: b"1"})]),
    ("a stale read", WRONG, [transaction(0, 1, writes={A: b"1"}), transaction(2, 3, reads={A: b"0"})]),
    (
        "an old value while the write is under way",
        FINE,
        [transaction(0, 4, writes={A: b"1"}), transaction(1, 3, reads={A: b"0"})],
    ),
    (
        "a torn read",
        WRONG,
        [transaction(0, 4, writes={A: b"1", B: b"1"}), transaction(1, 3, reads={A: b"1", B: b"0"})],
    ),
    (
        "a lost update",
        WRONG,
        [transaction(0, 4, reads={A: b"0"}, writes={A: b"1"}), transaction(0, 4, reads={A: b"0"}, writes={A: b"2"})],
    ),
    (
        "write skew, which snapshot isolation allows",
        WRONG,
        [transaction(0, 4, reads=BOTH_0, writes={A: b"1"}), transaction(0, 4, reads=BOTH_0, writes={B: b"1"})],
    ),
    (
        "two reads that disagree on the order of two writes",
        WRONG,
        [
            transaction(0, 9, writes={A: b"1"}),
            transaction(0, 9, writes={B: b"1"}),
            transaction(1, 8, reads={A: b"1", B: b"0"}),
            transaction(1, 8, reads={A: b"0", B: b"1"}),
        ],
    ),
    (
        "an unknown outcome that was seen",
        FINE,
        [transaction(0, 1, writes={A: b"1"}, outcome=Outcome.UNKNOWN), transaction(5, 6, reads={A: b"1"})],
    ),
    (
        "an unknown outcome that was seen before its call",
        WRONG,
        [transaction(5, 6, writes={A: b"1"}, outcome=Outcome.UNKNOWN), transaction(0, 1, reads={A: b"1"})],
    ),
    (
        "an unknown transaction that is partly visible",
        WRONG,
        [
            transaction(0, 1, writes={A: b"1", B: b"1"}, outcome=Outcome.UNKNOWN),
            transaction(5, 6, reads={A: b"1", B: b"0"}),
        ],
    ),
    (
        "a failed transaction that is visible",
        WRONG,
        [transaction(0, 1, writes={A: b"1"}, outcome=Outcome.FAILED), transaction(5, 6, reads={A: b"1"})],
    ),
]


@pytest.mark.parametrize(("verdict", "history"), [row[1:] for row in TABLE], ids=[row[0] for row in TABLE])
def test_example_histories(verdict: HistoryVerdict, history: list[ClientTransaction]) -> None:
    judged = check(history, initial=BOTH_0)
    assert judged.verdict is verdict, judged.explain()


def test_explanation_lists_unorderable_transactions() -> None:
    judged = check(TABLE[3][2], initial=BOTH_0)
    assert judged.placed == 1
    assert judged.explain().splitlines() == [
        "not strictly serializable: the longest valid order has length 1, and none of these transactions can follow it",
        "  [2.000000 → 3.000000] read b'a' = b'0', wrote nothing",
    ]


# ---- bank histories ----


def torn(history: list[ClientTransaction], at: int) -> ClientTransaction:
    """Return the audit at index `at` with one balance replaced by a stale value."""
    seen = dict(history[at].reads)
    audits = [each for each in history[:at] if not each.writes and each.returned < history[at].called]
    changed = [(key, old.reads[key]) for old in audits for key in seen if old.reads[key] != seen[key]]
    key, value = changed[-1]
    return replace(history[at], reads=seen | {key: value})


def partial_write(history: list[ClientTransaction], at: int) -> ClientTransaction:
    """Return the transfer at index `at` with one of its two writes removed."""
    return replace(history[at], writes=dict(list(history[at].writes.items())[:1]))


def wrong_read(history: list[ClientTransaction], at: int) -> ClientTransaction:
    """Return the transfer at index `at`, changed so that it read a wrong balance."""
    key, value = next(iter(history[at].reads.items()))
    assert value is not None
    return replace(history[at], reads=dict(history[at].reads) | {key: b"%d" % (int(value) + 1)})


@pytest.mark.parametrize("seed", range(4))
def test_valid_bank_history_is_accepted(seed: int) -> None:
    history, opening = generate_bank_history(400, seed)
    assert {each.outcome for each in history} == set(Outcome)
    judged = check(history, initial=opening)
    assert judged.verdict is FINE, judged.explain()


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("wrong", [torn, partial_write, wrong_read])
def test_one_wrong_transaction_among_hundreds_is_found(
    wrong: Callable[[list[ClientTransaction], int], ClientTransaction], seed: int
) -> None:
    history, opening = generate_bank_history(400, seed)
    wanted = [
        at
        for at, each in enumerate(history)
        if at > 200 and each.outcome is Outcome.OK and bool(each.writes) == (wrong is not torn)
    ]
    at = random.Random(seed).choice(wanted)
    history[at] = wrong(history, at)
    judged = check(history, initial=opening)
    assert judged.verdict is WRONG, judged.explain()


# ---- against brute force ----


def brute_force(history: list[ClientTransaction], initial: dict[bytes, bytes]) -> HistoryVerdict:
    required = [each for each in history if each.outcome is Outcome.OK]
    uncertain = [each for each in history if each.outcome is Outcome.UNKNOWN]
    chosen = chain.from_iterable(combinations(uncertain, size) for size in range(len(uncertain) + 1))
    orders = (order for some in chosen for order in permutations([*required, *some]))
    return FINE if any(is_valid_order(order, initial) for order in orders) else WRONG


def is_valid_order(order: Iterable[ClientTransaction], initial: dict[bytes, bytes]) -> bool:
    values: dict[bytes, bytes | None] = dict(initial)
    latest = 0.0  # latest call time so far; no transaction later in the order may have returned earlier
    for each in order:
        returned = each.returned if each.outcome is Outcome.OK else float("inf")
        if returned < latest or any(values.get(key) != value for key, value in each.reads.items()):
            return False
        latest = max(latest, each.called)
        values.update(each.writes)
    return True


values = st.sampled_from([None, b"0", b"1"])
pairs = st.dictionaries(st.sampled_from([A, B]), values, max_size=2)
transactions = st.builds(
    lambda called, lasting, reads, writes, outcome: ClientTransaction(called, called + lasting, reads, writes, outcome),
    st.integers(0, 6),
    st.integers(0, 4),
    pairs,
    pairs,
    st.sampled_from([Outcome.OK, Outcome.OK, Outcome.OK, Outcome.UNKNOWN, Outcome.FAILED]),
)


@given(st.lists(transactions, max_size=5))
def test_agrees_with_brute_force(history: list[ClientTransaction]) -> None:
    assert check(history, initial=BOTH_0).verdict is brute_force(history, BOTH_0)


def test_exhausted_step_budget_is_undecided() -> None:
    history = [transaction(0, 9, writes={A: b"%d" % number}) for number in range(12)]
    history.append(transaction(0, 9, reads={A: b"never"}))
    assert check(history, steps=5_000).verdict is HistoryVerdict.UNDECIDED
