"""Checks whether a history of key-value operations is linearizable.

A history is linearizable if all responses fit a single order in which each operation takes effect at one instant
between its call and its return. The checker uses the Wing and Gong search with Lowe's memoisation. Linearizability is
a local property, so each key is checked separately.

- One operation precedes another only if it returned strictly before the other was called. Equal times allow either
  order.
- An `OK` operation took effect exactly once, within its interval. A `FAILED` operation had no effect. An `UNKNOWN`
  write may have taken effect at any time after its call, or never. An `UNKNOWN` read is ignored.
- If a client retries a write that may already have been applied, it must record an extra `UNKNOWN` write for each
  such attempt. Otherwise a correct cluster can appear to be wrong.
- A batch, range deletion or scan may be recorded as one operation per key, each with the interval of the whole
  request. This includes keys that a scan did not find, unless a limit ended the scan before them. A range deletion
  may only be split over keys whose full history is recorded. A partly failed batch is `UNKNOWN` for all of its keys.
  Atomicity across keys is not checked.
- A key that exceeds its step budget is reported as `UNDECIDED`. A quick check before the search catches histories in
  which a key would need two values at the same time.

Three pruning rules keep the search small without losing any solution:

- A read that matches the current value is placed immediately, because it changes nothing and can only unblock other
  operations.
- A value is never overwritten if a remaining operation must observe it and no remaining operation can write it again.
- If all reads of a blind write's value can be placed now, the write and those reads are placed just before the next
  blind write. No other operation can tell the difference.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import pairwise

from drillyard.model.observation import AttemptResult

Outcome = AttemptResult
_NONE = -1  # placeholder value ID for an operation that reads nothing or writes nothing
_NEVER = float("inf")


class ClientOperationKind(Enum):
    GET = "get"
    PUT = "put"
    DELETE = "delete"
    SWAP = "compare-and-swap"


class HistoryVerdict(Enum):
    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"


@dataclass(frozen=True, slots=True)
class ClientOperation:
    """One operation as recorded by its client. A value of None means that the key does not exist.

    `value` is the result of a get, or the new value of a put or swap. `expected`, `swapped` and `previous` apply only
    to swaps. All clients must use the same clock.
    """

    kind: ClientOperationKind
    key: bytes
    called: float
    returned: float
    value: bytes | None = None
    outcome: Outcome = Outcome.OK
    expected: bytes | None = None
    swapped: bool = False
    previous: bytes | None = None
    client: str = ""

    def __str__(self) -> str:
        until = f"{self.returned:.6f}" if self.outcome is Outcome.OK else "…"
        who = f"{self.client}: " if self.client else ""
        return f"[{self.called:.6f} → {until}] {who}{self._describe()}"

    def _describe(self) -> str:
        if self.kind is ClientOperationKind.GET:
            return f"get → {self.value!r}"
        done = "" if self.outcome is Outcome.OK else f" ({self.outcome.value})"
        if self.kind is ClientOperationKind.PUT:
            return f"put {self.value!r}{done}"
        if self.kind is ClientOperationKind.DELETE:
            return f"delete{done}"
        if done:
            return f"swap {self.expected!r} for {self.value!r}{done}"
        answer = "swapped" if self.swapped else "refused"
        return f"swap {self.expected!r} for {self.value!r} → {answer}, previous {self.previous!r}"


@dataclass(frozen=True, slots=True)
class LinearizabilityResult:
    """The result of a linearizability check.

    If the history is not linearizable, `operations` is a minimised counterexample: operations on `key` that have no
    valid order. Otherwise it is empty.
    """

    verdict: HistoryVerdict
    steps: int
    key: bytes | None = None
    operations: tuple[ClientOperation, ...] = ()
    undecided: tuple[bytes, ...] = ()

    def explain(self) -> str:
        if self.verdict is HistoryVerdict.LINEARIZABLE:
            return f"linearizable ({self.steps} steps)"
        if self.verdict is HistoryVerdict.UNDECIDED:
            return f"undecided after {self.steps} steps; affected keys: {', '.join(map(repr, self.undecided))}"
        lines = [f"not linearizable: no order of these operations on the key {self.key!r} explains their results"]
        return "\n".join(lines + [f"  {operation}" for operation in self.operations])


def check(
    history: Iterable[ClientOperation],
    *,
    initial: Mapping[bytes, bytes] | None = None,
    steps_per_key: int = 1_000_000,
) -> LinearizabilityResult:
    """Check a history for linearizability. `initial` holds the keys and values that existed beforehand.

    `steps_per_key` limits the search. Each step adds one operation to the order or considers one alternative, and a
    million steps take a few seconds.
    """
    before = initial or {}
    by_key: dict[bytes, list[ClientOperation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    steps, undecided = 0, []
    for key, operations in by_key.items():
        verdict, spent = _check_key(operations, before.get(key), steps_per_key)
        steps += spent
        if verdict is HistoryVerdict.NOT_LINEARIZABLE:
            core = _HistoryShrinker(before.get(key), steps_per_key).shrink(operations)
            return LinearizabilityResult(verdict, steps, key, core)
        if verdict is HistoryVerdict.UNDECIDED:
            undecided.append(key)
    if undecided:
        return LinearizabilityResult(HistoryVerdict.UNDECIDED, steps, undecided=tuple(undecided))
    return LinearizabilityResult(HistoryVerdict.LINEARIZABLE, steps)


def _check_key(operations: Sequence[ClientOperation], initial: bytes | None, budget: int) -> tuple[HistoryVerdict, int]:
    acts = _relevant_operations(operations)
    if any(act.is_contradictory for act in acts) or _has_conflicting_values(acts, initial):
        return HistoryVerdict.NOT_LINEARIZABLE, 0
    return _OrderSearch(acts, initial, budget).run()


@dataclass(frozen=True, slots=True)
class _RegisterOp:
    """An operation reduced to the value that it must observe (`meets`) and the value that it writes (`leaves`).

    Values are wrapped in tuples to distinguish a missing key, `(None,)`, from no read or write, `None`.
    """

    operation: ClientOperation
    meets: tuple[bytes | None] | None
    leaves: tuple[bytes | None] | None
    required: bool

    @property
    def is_contradictory(self) -> bool:
        """True for a compare-and-swap whose result contradicts the previous value that it returned."""
        swap = self.operation
        return (
            self.required and swap.kind is ClientOperationKind.SWAP and swap.swapped != (swap.previous == swap.expected)
        )

    @property
    def returned_at(self) -> float:
        return self.operation.returned if self.required else _NEVER


def _to_register_op(operation: ClientOperation) -> _RegisterOp | None:
    required = operation.outcome is Outcome.OK
    match operation.kind:
        case ClientOperationKind.GET:
            return _RegisterOp(operation, (operation.value,), None, required) if required else None
        case ClientOperationKind.PUT | ClientOperationKind.DELETE:
            written = operation.value if operation.kind is ClientOperationKind.PUT else None
            return _RegisterOp(operation, None, (written,), required)
        case ClientOperationKind.SWAP:
            if not required:
                changes = operation.expected != operation.value
                return _RegisterOp(operation, (operation.expected,), (operation.value,), False) if changes else None
            changes = operation.swapped and operation.previous != operation.value
            return _RegisterOp(operation, (operation.previous,), (operation.value,) if changes else None, True)


def _relevant_operations(operations: Iterable[ClientOperation]) -> list[_RegisterOp]:
    """Return the operations that can affect the verdict, sorted by call time.

    Failed operations are dropped, as are writes with an unknown outcome whose value was never observed.
    """
    acts = [act for op in operations if op.outcome is not Outcome.FAILED and (act := _to_register_op(op)) is not None]
    while True:
        observed = {act.meets for act in acts if act.meets is not None}
        kept = [act for act in acts if act.required or act.leaves in observed]
        if len(kept) == len(acts):
            return sorted(kept, key=lambda act: act.operation.called)
        acts = kept


@dataclass(frozen=True, slots=True)
class _ValueInterval:
    """A period during which the key must have held one particular value.

    This applies only to values that were written once. Among the operations that wrote or read the value, the period
    runs from the earliest return to the latest call. There is no such period unless the earliest return comes first.
    """

    value: tuple[bytes | None]
    begin: float
    end: float

    def conflicts_with(self, act: _RegisterOp) -> bool:
        """True if the operation lies entirely within this interval and either writes or observes a different value."""
        inside = self.begin < act.operation.called and act.returned_at < self.end
        return inside and (act.leaves is not None or act.meets != self.value)


def _has_conflicting_values(acts: Iterable[_RegisterOp], initial: bytes | None) -> bool:
    """True if the history requires the key to hold two values at the same time.

    This catches the most common violations, stale reads and lost writes, without a search and at any concurrency.
    """
    writers: Counter[tuple[bytes | None]] = Counter([(initial,)])
    begins: dict[tuple[bytes | None], float] = {(initial,): -_NEVER}
    ends: dict[tuple[bytes | None], float] = {}
    certain = [act for act in acts if act.required]
    for act in acts:
        if act.leaves is not None:
            writers[act.leaves] += 1
    for act in certain:
        for value in {value for value in (act.meets, act.leaves) if value is not None}:
            begins[value] = min(begins.get(value, _NEVER), act.returned_at)
            ends[value] = max(ends.get(value, -_NEVER), act.operation.called)
    once = [_ValueInterval(value, begins[value], end) for value, end in ends.items() if writers[value] == 1]
    intervals = sorted(
        (interval for interval in once if interval.begin < interval.end), key=lambda interval: interval.begin
    )
    if any(later.begin < earlier.end for earlier, later in pairwise(intervals)):
        return True
    starts = [interval.begin for interval in intervals]
    for act in certain:
        at = bisect_left(starts, act.operation.called)
        if at and intervals[at - 1].conflicts_with(act):
            return True
    return False


@dataclass(frozen=True, slots=True)
class _SearchStep:
    """One move of the search: the operations to append to the order, and the key's value afterwards."""

    acts: tuple[int, ...]
    value: int


class _Candidates:
    """The operations that could come next in the order being built, grouped by kind."""

    __slots__ = ("reads", "swaps", "writes")

    def __init__(self) -> None:
        self.reads: dict[int, list[int]] = {}  # keyed by observed value
        self.writes: dict[int, list[int]] = {}  # keyed by written value, preferred write first
        self.swaps: dict[int, int] = {}  # swaps that expect the current value, keyed by written value


class _OrderSearch:
    """A depth-first search for a valid order of operations, with an explicit stack and an undo log.

    To *place* an operation is to append it to the order. Successful operations must be placed, and operations with an
    unknown outcome are optional.

    The calls and returns of the successful operations form a linked list in time order. Placing an operation unlinks
    its two entries. The candidates to place next are the operations that were called before the first remaining
    return. No later operation has been placed yet. Three things therefore identify a search state: the candidates,
    the optional operations placed so far, and the key's current value.
    """

    def __init__(self, acts: Sequence[_RegisterOp], initial: bytes | None, budget: int) -> None:
        numbers: dict[tuple[bytes | None], int] = {(initial,): 0}
        self._required = [act for act in acts if act.required]
        self._all = self._required + [act for act in acts if not act.required]
        count = len(self._required)
        self._observed_values = [
            _NONE if a.meets is None else numbers.setdefault(a.meets, len(numbers)) for a in self._all
        ]
        self._written_values = [
            _NONE if a.leaves is None else numbers.setdefault(a.leaves, len(numbers)) for a in self._all
        ]
        self._returned = [act.returned_at for act in self._all]
        self._optional = range(count, len(self._all))  # operations with an unknown outcome, which are optional
        self._observers = [0] * len(numbers)  # per value: unplaced required operations that observe it
        self._optional_observers = [0] * len(numbers)  # per value: unplaced optional operations that observe it
        self._swappers = [0] * len(numbers)  # per value: unplaced operations that observe it and then write
        self._writers = [0] * len(numbers)
        self._head = 2 * count
        self._next, self._previous = self._build_linked_list(count)
        self._placed = bytearray(len(self._all))
        self._undo_log: list[int] = []
        self._value = 0
        self._budget = budget
        self._steps = 0
        for act in range(len(self._all)):
            self._update_counters(act, 1)

    def _build_linked_list(self, count: int) -> tuple[list[int], list[int]]:
        """Build the circular linked list of calls and returns, and return its next and previous pointers.

        Entry 2i is the call of operation i, and entry 2i + 1 is its return. At equal times, calls come first.
        """
        times = [(self._all[i].operation.called, 0, 2 * i) for i in range(count)]
        times += [(self._returned[i], 1, 2 * i + 1) for i in range(count)]
        times.sort()
        following, preceding = [0] * (2 * count + 1), [0] * (2 * count + 1)
        last = self._head
        for _, _, entry in times:
            following[last], preceding[entry] = entry, last
            last = entry
        following[last], preceding[self._head] = self._head, last
        return following, preceding

    def run(self) -> tuple[HistoryVerdict, int]:
        tried: set[tuple[int, ...]] = set()
        stack: list[tuple[int, int, list[_SearchStep]]] = []
        if any(self._observers[v] and not self._writers[v] for v in range(1, len(self._writers))):
            return HistoryVerdict.NOT_LINEARIZABLE, 0
        while True:
            enabled = self._place_matching_reads()
            if not enabled:
                return HistoryVerdict.LINEARIZABLE, self._steps
            moves = self._viable_moves(enabled)
            if len(moves) > 1:
                state = (self._value, *(a for a in self._optional if self._placed[a]), _NONE, *enabled)
                if state in tried:
                    moves = []
                else:
                    tried.add(state)
            self._steps += 1 + len(moves)
            if self._steps > self._budget:
                return HistoryVerdict.UNDECIDED, self._steps
            if len(moves) > 1:
                stack.append((len(self._undo_log), self._value, moves))
            elif moves:
                self._apply_move(moves[0])
                continue
            while stack and not stack[-1][2]:
                stack.pop()
            if not stack:
                return HistoryVerdict.NOT_LINEARIZABLE, self._steps
            mark, value, rest = stack[-1]
            self._backtrack_to(mark)
            self._value = value
            self._apply_move(rest.pop())

    def _place_matching_reads(self) -> list[int]:
        """Append all reads of the current value to the order, then return the operations that could come next."""
        following, meets, leaves = self._next, self._observed_values, self._written_values
        while True:
            enabled: list[int] = []
            entry = following[self._head]
            while not entry & 1 and entry != self._head:
                enabled.append(entry >> 1)
                entry = following[entry]
            value = self._value
            fitting = [act for act in enabled if meets[act] == value and leaves[act] == _NONE]
            if not fitting:
                return enabled
            for act in fitting:
                self._append_to_order(act)

    def _viable_moves(self, enabled: list[int]) -> list[_SearchStep]:
        """Return the moves that the search can make from the current state. The move to try first comes last."""
        window = self._group_candidates(enabled)
        value = self._value
        moves = [_SearchStep((act,), new) for new, act in window.swaps.items() if self._can_overwrite(value, act)]
        waiting = self._observers[value]
        if waiting and not self._writers[value]:
            return moves
        closed: list[int] = []
        for new, writers in window.writes.items():
            reads = window.reads.get(new, [])
            if not self._swappers[new] and self._observers[new] == len(reads):
                closed += [act for act in writers if self._all[act].required] or writers[:1]
                closed += reads
        if closed:
            last = next(act for act in reversed(closed) if self._written_values[act] != _NONE)
            return [_SearchStep(tuple(closed), self._written_values[last]), *moves]
        blind = [(writers[0], new) for new, writers in window.writes.items() if self._can_overwrite(value, writers[0])]
        moves += [_SearchStep((act,), new) for act, new in blind]
        moves.sort(key=lambda move: -self._earliest_return_time(move, window))
        return moves

    def _group_candidates(self, enabled: list[int]) -> _Candidates:
        window = _Candidates()
        first_return = min(map(self._returned.__getitem__, enabled))
        hopeful = [a for a in self._optional if not self._placed[a] and self._all[a].operation.called <= first_return]
        for act in sorted(enabled, key=self._returned.__getitem__) + hopeful:
            meets, leaves = self._observed_values[act], self._written_values[act]
            if leaves == _NONE:
                window.reads.setdefault(meets, []).append(act)
                continue
            if not self._all[act].required and not (self._observers[leaves] or self._optional_observers[leaves]):
                continue
            if meets == _NONE:
                window.writes.setdefault(leaves, []).append(act)
            elif meets == self._value:
                window.swaps.setdefault(leaves, act)
        return window

    def _can_overwrite(self, value: int, act: int) -> bool:
        """True if the write `act` can come next without making a remaining read of `value` impossible."""
        if self._written_values[act] == value:
            return True
        met = self._observed_values[act] == value and self._all[act].required
        return self._observers[value] == met or self._writers[value] > 0

    def _earliest_return_time(self, move: _SearchStep, window: _Candidates) -> float:
        """Return the earliest return time of any operation in `move`, or of a pending read of the value it writes."""
        waiting = window.reads.get(move.value, [])
        return min(self._returned[act] for act in (*move.acts, *waiting))

    def _apply_move(self, move: _SearchStep) -> None:
        for act in move.acts:
            self._append_to_order(act)
        self._value = move.value

    def _append_to_order(self, act: int) -> None:
        self._steps += 1
        self._undo_log.append(act)
        self._placed[act] = 1
        self._update_counters(act, -1)
        if act < len(self._required):
            following, preceding = self._next, self._previous
            for entry in (2 * act, 2 * act + 1):
                before, after = preceding[entry], following[entry]
                following[before], preceding[after] = after, before

    def _backtrack_to(self, mark: int) -> None:
        following, preceding = self._next, self._previous
        while len(self._undo_log) > mark:
            act = self._undo_log.pop()
            self._placed[act] = 0
            self._update_counters(act, 1)
            if act < len(self._required):
                for entry in (2 * act + 1, 2 * act):
                    following[preceding[entry]] = preceding[following[entry]] = entry

    def _update_counters(self, act: int, change: int) -> None:
        meets, leaves = self._observed_values[act], self._written_values[act]
        if meets != _NONE:
            (self._observers if act < len(self._required) else self._optional_observers)[meets] += change
            if leaves != _NONE:
                self._swappers[meets] += change
        if leaves != _NONE:
            self._writers[leaves] += change


_Pair = tuple[ClientOperation, ClientOperation | None]  # (original operation, weakened form or None if dropped)


class _HistoryShrinker:
    """Shrinks a non-linearizable history to a small counterexample.

    It weakens operations by discarding first their observed values and then their return times. Weakening only
    removes constraints, so a history that still fails contains a real violation. A weaker history can take longer to
    refute, so each attempt has a small step limit, and all attempts share one budget.
    """

    def __init__(self, initial: bytes | None, budget: int) -> None:
        self._initial = initial
        self._steps_left = budget

    def shrink(self, operations: Sequence[ClientOperation]) -> tuple[ClientOperation, ...]:
        """Return a small counterexample for a non-linearizable history.

        This finds the shortest failing prefix, then discards observed values and return times from its operations, in
        ever smaller chunks.
        """
        ends = sorted(op.returned for op in operations if op.outcome is Outcome.OK)
        low, high = 0, len(ends) - 1
        while low < high:
            middle = (low + high) // 2
            failed = self._still_fails(_history_prefix(operations, ends[middle]))
            low, high = (low, middle) if failed else (middle + 1, high)
        core = _history_prefix(operations, ends[low])
        core = self._weaken_in_chunks(core, _drop_observed_value)
        core = self._weaken_in_chunks(core, _drop_return_time)
        return tuple(seen for seen, _ in core)

    def _still_fails(self, core: Iterable[_Pair]) -> bool:
        operations = [now for _, now in core if now is not None]
        verdict, spent = _check_key(operations, self._initial, min(self._steps_left, 20 * len(operations) + 1000))
        self._steps_left = max(0, self._steps_left - spent)
        return verdict is HistoryVerdict.NOT_LINEARIZABLE

    def _weaken_in_chunks(
        self, core: list[_Pair], weaken: Callable[[ClientOperation], ClientOperation | None]
    ) -> list[_Pair]:
        size = len(core)
        while size:
            start = 0
            while start < len(core):
                piece = core[start : start + size]
                weaker = [(seen, weaken(now)) for seen, now in piece if now is not None]
                if weaker != piece and self._still_fails([*core[:start], *weaker, *core[start + size :]]):
                    core[start : start + size] = weaker
                start += size
            core = _relevant_pairs(core)
            size = min(size, len(core)) // 2 if size > 1 else 0
        return core


def _drop_observed_value(operation: ClientOperation) -> ClientOperation | None:
    """Discard the value that an operation observed.

    Reads and rejected swaps are dropped, and other swaps become puts.
    """
    if operation.kind is ClientOperationKind.GET:
        return None
    if operation.kind is not ClientOperationKind.SWAP:
        return operation
    if operation.outcome is Outcome.OK and not operation.swapped:
        return None
    return replace(operation, kind=ClientOperationKind.PUT, expected=None, swapped=False, previous=None)


def _drop_return_time(operation: ClientOperation) -> ClientOperation | None:
    """Discard a write's return time by marking its outcome as unknown."""
    act = _to_register_op(operation)
    return operation if act is None or act.leaves is None else replace(operation, outcome=Outcome.UNKNOWN)


def _history_prefix(operations: Iterable[ClientOperation], time: float) -> list[_Pair]:
    """Return the history up to `time`. Operations that were still in flight get an unknown outcome."""
    known = [op for op in operations if op.called <= time and op.outcome is not Outcome.FAILED]
    pairs = [(op, op if op.returned <= time else replace(op, outcome=Outcome.UNKNOWN)) for op in known]
    return _relevant_pairs(pairs)


def _relevant_pairs(core: Iterable[_Pair]) -> list[_Pair]:
    kept = {id(act.operation) for act in _relevant_operations(now for _, now in core if now is not None)}
    return sorted((pair for pair in core if id(pair[1]) in kept), key=lambda pair: pair[0].called)
