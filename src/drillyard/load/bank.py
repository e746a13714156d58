"""Data model and consistency checker for the bank workload.

A transfer reads two accounts and writes both. A read-only transaction sums all accounts. Each account value holds the
balance and a write sequence number, which makes every write unique.

A history is valid if it is strictly serializable: there is a single order of the committed transactions in which
every read sees the latest preceding write, and which respects real-time order. Because each value identifies its
write, the order of the writes to each account is known, and a single pass decides whether a global order exists.
`consistency.serializability` checks the same property for arbitrary histories, but takes exponential time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from drillyard.load import history
from drillyard.load.data_check import LoadVerdict
from drillyard.load.history import Entry
from drillyard.model.plurals import format_count

OPENING_BALANCE = 1000  # initial balance of each account
_WRITE_BITS = 40
_NEVER = 1 << 64


def account_key(table: str, account: int) -> bytes:
    return f"{table}:account{account:05d}".encode(errors="backslashreplace")


def pack_account_value(balance: int, write: int) -> int:
    return balance << _WRITE_BITS | write


def balance_of(value: int) -> int:
    return value >> _WRITE_BITS


def to_bytes(value: int) -> bytes:
    """Encode an account value for storage, as the human-readable text "BALANCE WRITE_NUMBER"."""
    return b"%d %d" % (balance_of(value), value & ((1 << _WRITE_BITS) - 1))


def from_bytes(stored: bytes) -> int:
    balance, write = stored.split()
    return pack_account_value(int(balance), int(write))


@dataclass(slots=True)
class Transfer:
    """A transaction from the history: either a transfer or a read-only check of all accounts.

    If the outcome is unknown, the completion time `returned` is effectively infinite.
    """

    called: int
    returned: int
    is_certain: bool = True
    is_last: bool = False
    reads: dict[int, int] = field(default_factory=dict)
    writes: dict[int, int] = field(default_factory=dict)


def parse_transactions(entries: Iterable[Entry]) -> Iterator[Transfer]:
    """Group history entries into transactions."""
    current: Transfer | None = None
    left = 0
    for kind, called, returned, key, value in entries:
        if left == 0:
            is_certain = kind != history.UNDETERMINED
            current = Transfer(called, returned if is_certain else _NEVER, is_certain, kind == history.LAST_READ)
            left = key
            continue
        assert current is not None
        (current.writes if kind == history.PART_WRITTEN else current.reads)[key] = value
        left -= 1
        if left == 0:
            yield current


def check_history(entries: Iterable[Entry]) -> LoadVerdict:
    """Check a bank history for lost transfers, wrong totals and serializability violations.

    The first transaction must be a read of all accounts, made before any transfer.
    """
    found = list(parse_transactions(entries))
    if not found:
        return LoadVerdict()
    opening = found[0].reads
    total = sum(map(balance_of, opening.values()))
    happened = _effective_transactions(found)
    sums = [each for each in happened if not each.writes]
    wrong = [each for each in sums if sum(map(balance_of, each.reads.values())) != total]
    explanations = [_describe_wrong_total(each, total) for each in wrong[:3]]
    lost = _count_lost_transfers(happened, opening)
    if lost:
        explanations.append(f"the final balances are missing {format_count(lost, 'acknowledged transfer')}")
    stuck = _find_unserializable(happened, opening)
    if stuck and not (wrong or lost):
        explanations.append(
            "no serial order explains what these transactions read:\n"
            + "\n".join(map(_describe_transaction, stuck[:8]))
        )
    return LoadVerdict(lost, len(wrong) or int(bool(stuck) and not lost), tuple(explanations))


def _effective_transactions(found: Sequence[Transfer]) -> list[Transfer]:
    """Return the transactions that took effect.

    A transaction with an unknown outcome is included if another transaction read one of its writes.
    """
    writers = {(account, value): each for each in found for account, value in each.writes.items()}
    happened = {id(each): each for each in found if each.is_certain}
    left = list(happened.values())
    while left:
        for part in left.pop().reads.items():
            writer = writers.get(part)
            if writer is not None and id(writer) not in happened:
                happened[id(writer)] = writer
                left.append(writer)
    return sorted(happened.values(), key=lambda each: each.called)


def _count_lost_transfers(happened: Sequence[Transfer], opening: Mapping[int, int]) -> int:
    """Count the acknowledged transfers that are not reflected in the final account values."""
    last = next((each for each in reversed(happened) if each.is_last), None)
    if last is None:
        return 0
    writers = {(account, value): each for each in happened for account, value in each.writes.items()}
    present: Counter[int] = Counter()
    for account, value in last.reads.items():
        seen = set[int]()
        while (writer := writers.get((account, value))) is not None and value not in seen:
            seen.add(value)
            present[id(writer)] += 1
            value = writer.reads[account]
    return sum(1 for each in happened if each.writes and each.is_certain and present[id(each)] < len(each.writes))


def _find_unserializable(happened: Sequence[Transfer], opening: Mapping[int, int]) -> list[Transfer]:
    """Look for a serial order. Return an empty list on success, or else the transactions where the search got stuck.

    A transaction T can come next in the order if:

    - T's reads match the current state,
    - no other remaining transaction reads a value that T overwrites, and
    - every transaction that finished before T began is already in the order.

    Choosing one eligible transaction never rules out another, so no backtracking is needed.
    """
    state = dict(opening)
    readers = Counter(part for each in happened for part in each.reads.items())
    is_placed = bytearray(len(happened))
    first = 0

    def can_come_next(each: Transfer) -> bool:
        return all(state.get(account) == value for account, value in each.reads.items()) and all(
            readers[account, state[account]] == (account in each.reads) for account in each.writes
        )

    while first < len(happened):
        window, bound, at = [], _NEVER, first
        while at < len(happened) and happened[at].called <= bound:
            if not is_placed[at]:
                window.append(at)
                bound = min(bound, happened[at].returned)
            at += 1
        next_one = next((at for at in window if can_come_next(happened[at])), None)
        if next_one is None:
            return [happened[at] for at in window]
        is_placed[next_one] = 1
        readers.subtract(happened[next_one].reads.items())
        state |= happened[next_one].writes
        while first < len(happened) and is_placed[first]:
            first += 1
    return []


def _describe_wrong_total(each: Transfer, total: int) -> str:
    found = sum(map(balance_of, each.reads.values()))
    return f"at {each.called / 1e9:.3f} s the total balance was {found}, not {total}"


def _describe_transaction(each: Transfer) -> str:
    parts = [f"account {account}: read {to_bytes(value).decode()}" for account, value in list(each.reads.items())[:4]]
    parts += [f"account {account}: wrote {to_bytes(value).decode()}" for account, value in each.writes.items()]
    until = f"{each.returned / 1e9:.6f}" if each.is_certain else "…"
    return f"  [{each.called / 1e9:.6f} → {until}] " + ", ".join(parts)
