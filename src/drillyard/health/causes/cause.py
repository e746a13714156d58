"""Data types for diagnosis results."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Cause:
    """A diagnosed cause: its stable name, a one-sentence explanation, the effect on the data, and the fix."""

    name: str
    text: str
    data: str
    fix: str
    members: tuple[str, ...] = ()

    @property
    def mend(self) -> str:
        """Alias of `fix`, kept for compatibility with release 0.1.0."""
        return self.fix


@dataclass(frozen=True, slots=True)
class RuleMatch:
    """The result of a detector that matched.

    `members` are the affected members. `found` and `number` fill the placeholders of the same names in the rule's
    messages. `missing` is the number of members that must be brought back, where 0 means all of them.
    """

    members: tuple[str, ...] = ()
    found: str = ""
    missing: int = 0
    number: int = 0


def join_names(names: Iterable[str]) -> str:
    """Join names as an English list, such as "a, b and c"."""
    *others, last = [*names] or [""]
    return f"{', '.join(others)} and {last}" if others else last


NO_DATA_LOST = "no data is lost"
