"""Checks a YCSB load history for lost writes and wrong reads.

An acknowledged write is *lost* if the final read returns a value that the write had overwritten. Any other
linearizability violation, such as a stale read or a value that was never written, makes the key *wrong*.

The keys are partitioned and the file is read once per partition, to keep at most `VALUES_AT_ONCE` values in memory.
Failing keys are checked again with `consistency.linearizability`, which reports a minimal set of conflicting
operations.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from drillyard.consistency import linearizability
from drillyard.consistency.linearizability import ClientOperation, ClientOperationKind, Outcome
from drillyard.load import history
from drillyard.load.history import Entry
from drillyard.load.register_checker import RegisterChecker, is_linearizable

VALUES_AT_ONCE = 500_000
MAX_EXPLAINED_KEYS = 3  # maximum number of failing keys to explain in detail

_KINDS = {
    history.READ: (ClientOperationKind.GET, Outcome.OK),
    history.LAST_READ: (ClientOperationKind.GET, Outcome.OK),
    history.WRITTEN: (ClientOperationKind.PUT, Outcome.OK),
    history.UNKNOWN: (ClientOperationKind.PUT, Outcome.UNKNOWN),
    history.FAILED: (ClientOperationKind.PUT, Outcome.FAILED),
}


@dataclass(frozen=True, slots=True)
class LoadVerdict:
    """The result of checking a load history.

    For YCSB, `lost` counts lost acknowledged writes, and `wrong` counts keys with inconsistent reads.

    For the bank workload, `lost` counts lost transfers, and `wrong` counts incorrect balance totals. If the only
    problem is that the transactions have no serial order, `wrong` is 1.
    """

    lost: int = 0
    wrong: int = 0
    explanations: Sequence[str] = field(default=())

    @property
    def is_good(self) -> bool:
        return not (self.lost or self.wrong)


def check_history(path: Path) -> LoadVerdict:
    wrong = _find_non_linearizable_keys(path)
    if not wrong:
        return LoadVerdict()
    suspects: dict[int, list[Entry]] = {key: [] for key in wrong}
    for entry in history.read_entries(path):
        if entry[3] in suspects:
            suspects[entry[3]].append(entry)
    lost = {key: _count_lost_writes(entries) for key, entries in suspects.items()}
    others = [
        key for key, entries in suspects.items() if not lost[key] or not is_linearizable(_without_final_reads(entries))
    ]
    explained = [_explain_violation(key, suspects[key], lost[key]) for key in list(suspects)[:MAX_EXPLAINED_KEYS]]
    return LoadVerdict(sum(lost.values()), len(others), tuple(explained))


def _find_non_linearizable_keys(path: Path) -> list[int]:
    size = path.stat().st_size
    parts = size // (history.ENTRY.size * VALUES_AT_ONCE) + 1
    wrong: list[int] = []
    for part in range(parts):
        registers = RegisterChecker()
        for entry in history.read_entries(path):
            if parts == 1 or entry[3] % parts == part:
                registers.add(entry)
        wrong += registers.non_linearizable_keys()
    return wrong


def _without_final_reads(entries: Iterable[Entry]) -> list[Entry]:
    return [entry for entry in entries if entry[0] != history.LAST_READ]


def _count_lost_writes(entries: Sequence[Entry]) -> int:
    """Count a key's acknowledged writes that are newer than the value returned by the final read."""
    last = next((entry for entry in reversed(entries) if entry[0] == history.LAST_READ), None)
    if last is None:
        return 0
    found = next((entry for entry in entries if entry[4] == last[4] and entry[0] in _WRITES), None)
    if found is None and last[4]:
        return 0  # the final value was never written, so the key counts as wrong rather than lost
    if found is not None and found[0] == history.UNKNOWN:
        return 0  # a write with an unknown outcome may have been applied after the others
    since = found[2] if found is not None else -1
    return sum(1 for kind, called, _, _, _ in entries if kind == history.WRITTEN and called > since)


_WRITES = (history.WRITTEN, history.UNKNOWN)


def _explain_violation(key: int, entries: Iterable[Entry], lost: int) -> str:
    operations = [_to_client_operation(entry) for entry in entries]
    judged = linearizability.check(operations, steps_per_key=100_000)
    head = f"record {key}: " + (
        f"{lost} acknowledged {'write was' if lost == 1 else 'writes were'} lost" if lost else "wrong data"
    )
    return f"{head}\n{judged.explain()}"


def _to_client_operation(entry: Entry) -> ClientOperation:
    kind, called, returned, key, value = entry
    act, outcome = _KINDS[kind]
    shown = b"%016x" % value if value else None
    return ClientOperation(act, b"%d" % key, called / 1e9, returned / 1e9, shown, outcome)
