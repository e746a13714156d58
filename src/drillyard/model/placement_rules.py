"""Works out how many voters PD's placement rules require in each key range."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby


@dataclass(frozen=True, slots=True, order=True)
class PlacementRule:
    """One of PD's placement rules. Rules sort in the order in which PD applies them. An empty `end` is unbounded."""

    group_index: int
    group: str
    index: int
    name: str
    count: int
    start: bytes = b""
    end: bytes = b""
    is_learner: bool = False
    overrides_rules: bool = False  # disables the earlier rules of its group
    overrides_groups: bool = False  # disables the rules of all earlier groups


@dataclass(frozen=True, slots=True)
class RequiredVoters:
    """The required number of voters by key range. `counts[i]` applies from `starts[i]` to the next start."""

    counts: tuple[int, ...]
    starts: tuple[bytes, ...] = (b"",)
    has_learners: bool = False  # some rule also asks for learners

    @classmethod
    def from_rules(cls, rules: Sequence[PlacementRule]) -> RequiredVoters:
        waiting, active = sorted(rules, key=lambda rule: rule.start, reverse=True), list[PlacementRule]()
        counts, starts = list[int](), list[bytes]()
        for key in sorted({b"", *(key for rule in rules for key in (rule.start, rule.end))}):
            while waiting and waiting[-1].start <= key:
                active.append(waiting.pop())
            active = [rule for rule in active if not rule.end or key < rule.end]
            if counts[-1:] != [count := _count_voters(active)]:
                counts.append(count)
                starts.append(key)
        return cls(tuple(counts), tuple(starts), any(rule.is_learner for rule in rules))

    def for_region(self, start: bytes, end: bytes) -> int:
        """Return the voters that a region needs. If it spans several ranges, the lowest count applies."""
        first = bisect_right(self.starts, start) - 1
        last = bisect_left(self.starts, end) if end else len(self.starts)
        return min(self.counts[first : max(last, first + 1)])

    def ranges_above_minimum(self) -> list[tuple[bytes, bytes, int]]:
        """Return (start, end, additional voters) for each range that needs more than the lowest count."""
        ranges, fewest = zip(self.starts, (*self.starts[1:], b""), self.counts, strict=True), min(self.counts)
        return [(start, end, count - fewest) for start, end, count in ranges if count > fewest]


def _count_voters(rules: Iterable[PlacementRule]) -> int:
    """Add up the voters of rules that cover the same key, leaving out the rules that are overridden."""
    total = 0
    for _, group in groupby(sorted(rules, reverse=True), key=lambda rule: rule.group):
        for rule in group:
            total += 0 if rule.is_learner else rule.count
            if rule.overrides_rules:
                break
        if rule.overrides_groups:
            break
    return total
