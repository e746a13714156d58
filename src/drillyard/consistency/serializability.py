"""Checks whether a history of transactions is strictly serializable.

The transactions must fit a single order in which each takes effect at one instant between its call and its return,
and reads the state left by its predecessors. Unlike `linearizability`, this checks all keys together, so it catches
anomalies such as a half-applied transfer or an inconsistent sum of balances. It also uses a depth-first search with
memoisation.

- One transaction precedes another only if it returned strictly before the other was called.
- A transaction's reads come before its writes, so reads of its own writes must not be recorded. A value of None means
  that the key does not exist.
- An `OK` transaction took effect exactly once, within its interval. A `FAILED` transaction is ignored, including its
  reads. An `UNKNOWN` transaction may have taken effect at any time after its call, or never. If it did, its reads
  must match.
- A history that exceeds the step budget is reported as `UNDECIDED`. Read-modify-write transactions keep the search
  small because they fit in few positions. Many concurrent blind writes make it large.
- Snapshot isolation is weaker and allows write skew, which this checker rejects. It still produces strictly
  serializable histories if each transaction either writes every key that it reads, or only reads at a fresh
  timestamp.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from drillyard.consistency.linearizability import HistoryVerdict, Outcome

_NEVER = float("inf")


@dataclass(frozen=True, slots=True)
class ClientTransaction:
    """One transaction as recorded by its client. All clients must use the same clock."""

    called: float
    returned: float
    reads: Mapping[bytes, bytes | None] = field(default_factory=dict)
    writes: Mapping[bytes, bytes | None] = field(default_factory=dict)
    outcome: Outcome = Outcome.OK
    client: str = ""

    def __str__(self) -> str:
        until = f"{self.returned:.6f}" if self.outcome is Outcome.OK else "…"
        who = f"{self.client}: " if self.client else ""
        return (
            f"[{self.called:.6f} → {until}] {who}read {_format_pairs(self.reads)}, wrote {_format_pairs(self.writes)}"
        )


def _format_pairs(pairs: Mapping[bytes, bytes | None]) -> str:
    return ", ".join(f"{key!r} = {value!r}" for key, value in pairs.items()) or "nothing"


@dataclass(frozen=True, slots=True)
class SerializabilityResult:
    """The result of a strict serializability check.

    If the check failed, `placed` is the length of the longest valid order that was found. `stuck` holds the
    transactions that could have come next, if their reads had matched the state at the end of that order.
    """

    verdict: HistoryVerdict
    steps: int
    placed: int = 0
    stuck: tuple[ClientTransaction, ...] = ()

    def explain(self) -> str:
        if self.verdict is HistoryVerdict.LINEARIZABLE:
            return f"strictly serializable ({self.steps} steps)"
        if self.verdict is HistoryVerdict.UNDECIDED:
            return f"undecided after {self.steps} steps"
        lines = [
            f"not strictly serializable: the longest valid order has length {self.placed}, and none of these "
            "transactions can follow it"
        ]
        return "\n".join(lines + [f"  {transaction}" for transaction in self.stuck])


def check(
    history: Iterable[ClientTransaction],
    *,
    initial: Mapping[bytes, bytes] | None = None,
    steps: int = 1_000_000,
) -> SerializabilityResult:
    """Check a history for strict serializability. `initial` holds the keys and values that existed beforehand.

    `steps` limits the search. Each step tries one transaction in one position, and a million steps take a few
    seconds.
    """
    return _OrderSearch(tuple(history), initial or {}, steps).run()


class _OrderSearch:
    """A depth-first search for a valid transaction order, with an undo log for backtracking.

    To *place* a transaction is to append it to the order. Committed transactions must be placed, and transactions
    with an unknown outcome are optional. The *candidates* are the committed transactions that could come next, and
    all earlier ones have been placed. Three things therefore identify a search state: the candidates, the optional
    transactions placed so far, and the keys' current values.
    """

    def __init__(self, history: Sequence[ClientTransaction], initial: Mapping[bytes, bytes], budget: int) -> None:
        required = [each for each in history if each.outcome is Outcome.OK]
        hopeful = [each for each in history if each.outcome is Outcome.UNKNOWN and each.writes]
        self._all = sorted(required, key=lambda each: each.called) + sorted(hopeful, key=lambda each: each.called)
        self._required = len(required)
        self._values: dict[bytes, bytes | None] = dict(initial)
        for each in self._all:  # add all keys up front, so that states can be compared
            for key in (*each.reads, *each.writes):
                self._values.setdefault(key, None)
        self._placed = bytearray(len(self._all))
        self._first = 0  # index of the first required transaction that has not been placed
        self._undo_log: list[tuple[int, int, list[tuple[bytes, bytes | None]]]] = []
        self._budget = budget
        self._steps = 0
        self._longest_order = -1
        self._stuck: tuple[ClientTransaction, ...] = ()

    def run(self) -> SerializabilityResult:
        tried: set[tuple[object, ...]] = set()
        stack: list[tuple[int, list[int]]] = []
        while True:
            enabled, bound = self._place_matching_reads()
            if not enabled:
                return SerializabilityResult(HistoryVerdict.LINEARIZABLE, self._steps, len(self._undo_log))
            moves = self._viable_moves(enabled, bound)
            if len(moves) > 1:
                state = (*enabled, -1, *self._placed_optional(), -1, *self._values.values())
                if state in tried:
                    moves = []
                tried.add(state)
            if self._steps > self._budget:
                return SerializabilityResult(HistoryVerdict.UNDECIDED, self._steps)
            stack.append((len(self._undo_log), moves))
            while stack and not stack[-1][1]:
                stack.pop()
            if not stack:
                return SerializabilityResult(
                    HistoryVerdict.NOT_LINEARIZABLE, self._steps, self._longest_order, self._stuck
                )
            mark, rest = stack[-1]
            self._backtrack_to(mark)
            self._append_to_order(rest.pop())

    def _place_matching_reads(self) -> tuple[list[int], float]:
        """Append to the order all read-only transactions that match the current state.

        This is always safe, because they change nothing. Return the committed transactions that could come next, and
        the earliest time at which one of them returned.
        """
        while True:
            enabled, bound = self._candidates()
            fitting = [at for at in enabled if not self._all[at].writes and self._reads_match(at)]
            if not fitting:
                return enabled, bound
            for at in fitting:
                self._append_to_order(at)

    def _candidates(self) -> tuple[list[int], float]:
        enabled, bound, at = [], _NEVER, self._first
        while at < self._required and self._all[at].called <= bound:
            if not self._placed[at]:
                enabled.append(at)
                bound = min(bound, self._all[at].returned)
            at += 1
        return enabled, bound

    def _viable_moves(self, enabled: list[int], bound: float) -> list[int]:
        """Return the transactions that can come next in the order. The transaction to try first comes last.

        Committed transactions are tried before those with an unknown outcome.
        """
        hopeful = [
            at
            for at in range(self._required, len(self._all))
            if not self._placed[at] and self._all[at].called <= bound and self._reads_match(at)
        ]
        fitting = [at for at in enabled if self._reads_match(at)]
        if not fitting and len(self._undo_log) > self._longest_order:
            self._longest_order, self._stuck = len(self._undo_log), tuple(self._all[at] for at in enabled)
        return hopeful[::-1] + sorted(fitting, key=lambda at: -self._all[at].returned)

    def _reads_match(self, at: int) -> bool:
        self._steps += 1
        return all(self._values[key] == value for key, value in self._all[at].reads.items())

    def _placed_optional(self) -> list[int]:
        return [at for at in range(self._required, len(self._all)) if self._placed[at]]

    def _append_to_order(self, at: int) -> None:
        writes = self._all[at].writes
        self._undo_log.append((at, self._first, [(key, self._values[key]) for key in writes]))
        self._values.update(writes)
        self._placed[at] = 1
        while self._first < self._required and self._placed[self._first]:
            self._first += 1

    def _backtrack_to(self, mark: int) -> None:
        while len(self._undo_log) > mark:
            at, self._first, before = self._undo_log.pop()
            self._values.update(before)
            self._placed[at] = 0
