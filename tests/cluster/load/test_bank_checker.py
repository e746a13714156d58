"""The bank workload's checker agrees with the search-based serializability checker, and explains each anomaly."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from drillyard.consistency.linearizability import HistoryVerdict, Outcome
from drillyard.consistency.serializability import ClientTransaction, check
from drillyard.load import history
from drillyard.load.bank import Transfer, balance_of, check_history, from_bytes, pack_account_value, to_bytes
from drillyard.load.history import Entry

ACCOUNTS = 3
OPENING = {account: pack_account_value(10, account) for account in range(ACCOUNTS)}


def to_entries(found: Iterable[Transfer]) -> list[Entry]:
    entries: list[Entry] = []
    for each in found:
        kind = history.LAST_READ if each.is_last else history.COMMITTED if each.is_certain else history.UNDETERMINED
        entries.append((kind, each.called, each.returned, len(each.reads) + len(each.writes), 0))
        entries += [(history.PART_READ, 0, 0, account, value) for account, value in each.reads.items()]
        entries += [(history.PART_WRITTEN, 0, 0, account, value) for account, value in each.writes.items()]
    return entries


def random_bank(rng: random.Random, mistakes: float) -> list[Transfer]:
    """Generate a history of mostly overlapping transactions that take effect in order.

    With probability `mistakes`, a transaction reads the stale state from before the last write.
    """
    state, former, now, written = dict(OPENING), dict(OPENING), 0, ACCOUNTS
    found = [Transfer(-10, -9, reads=dict(OPENING))]
    for _ in range(rng.randint(3, 7)):
        now += 10
        seen = dict(former if rng.random() < mistakes else state)
        times = now - rng.randint(0, 25), now + rng.randint(1, 25)
        if rng.random() < 0.4:
            found.append(Transfer(*times, reads=seen))
            continue
        giver, taker = rng.sample(range(ACCOUNTS), 2)
        written += 2
        writes = {
            giver: pack_account_value(balance_of(seen[giver]) - 1, written),
            taker: pack_account_value(balance_of(seen[taker]) + 1, written + 1),
        }
        is_certain = rng.random() < 0.85
        found.append(Transfer(*times, is_certain, False, {giver: seen[giver], taker: seen[taker]}, writes))
        if is_certain or rng.random() < 0.5:
            former, state = state, state | writes
    return found


def search_verdict(found: Iterable[Transfer]) -> HistoryVerdict:
    def keys(values: dict[int, int]) -> dict[bytes, bytes | None]:
        return {b"%d" % account: b"%d" % value for account, value in values.items()}

    transactions = [
        ClientTransaction(
            each.called,
            each.returned,
            keys(each.reads),
            keys(each.writes),
            Outcome.OK if each.is_certain else Outcome.UNKNOWN,
        )
        for each in found
    ]
    opening = {b"%d" % account: b"%d" % value for account, value in OPENING.items()}
    return check(transactions, initial=opening).verdict


@pytest.mark.parametrize("seed", range(10))
def test_both_checkers_agree(seed: int) -> None:
    rng = random.Random(seed)
    verdicts = set()
    for _ in range(60):
        found = random_bank(rng, mistakes=rng.choice((0.0, 0.2)))
        is_good = check_history(to_entries(found)).is_good
        verdicts.add(is_good)
        assert is_good == (search_verdict(found) is HistoryVerdict.LINEARIZABLE), found
    assert verdicts == {True, False}


def transfer(at: int, reads: dict[int, int], writes: dict[int, int]) -> Transfer:
    return Transfer(at, at + 1, reads=reads, writes=writes)


def test_partial_transfer_gives_a_wrong_total() -> None:
    first = transfer(0, {0: OPENING[0], 1: OPENING[1]}, {0: pack_account_value(7, 5), 1: pack_account_value(13, 6)})
    torn = Transfer(4, 5, reads=OPENING | {0: pack_account_value(7, 5)})
    verdict = check_history(to_entries([Transfer(-2, -1, reads=dict(OPENING)), first, torn]))
    assert verdict.wrong == 1
    assert verdict.explanations[0].endswith("the total balance was 27, not 30")


def test_a_lost_update_is_found_without_a_reader() -> None:
    """Two transfers overwrite the same balance, although each of them preserves the total."""
    one = transfer(0, {0: OPENING[0], 1: OPENING[1]}, {0: pack_account_value(9, 5), 1: pack_account_value(11, 6)})
    other = transfer(2, {0: OPENING[0], 2: OPENING[2]}, {0: pack_account_value(9, 7), 2: pack_account_value(11, 8)})
    verdict = check_history(to_entries([Transfer(-2, -1, reads=dict(OPENING)), one, other]))
    assert not verdict.is_good
    assert "no serial order explains" in verdict.explanations[0]


def test_an_acknowledged_transfer_that_is_gone_at_the_end_is_lost() -> None:
    one = transfer(0, {0: OPENING[0], 1: OPENING[1]}, {0: pack_account_value(9, 5), 1: pack_account_value(11, 6)})
    last = Transfer(8, 9, is_last=True, reads=dict(OPENING))
    verdict = check_history(to_entries([Transfer(-2, -1, reads=dict(OPENING)), one, last]))
    assert (verdict.lost, verdict.wrong) == (1, 0)


def test_account_values_are_human_readable() -> None:
    assert to_bytes(pack_account_value(1000, 17)) == b"1000 17"
    assert from_bytes(b"1000 17") == pack_account_value(1000, 17)
