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
    """The details of a problem that a diagnosis rule has detected.

    `members` are the affected members. `found` and `number` are the values for {found} and {number} in the rule's
    message templates. `missing` is how many of the affected members must be brought back, or 0 if all must be.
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
