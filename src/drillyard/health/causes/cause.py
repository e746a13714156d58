"""A cause as it is reported, and what a sign finds."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Cause:
    """A known reason: its stable name, one plain sentence, what it means for the data, and what to do."""

    name: str
    text: str
    data: str
    fix: str
    members: tuple[str, ...] = ()

    @property
    def mend(self) -> str:
        """`fix`, by its name in 0.1.0."""
        return self.fix


@dataclass(frozen=True, slots=True)
class Found:
    """The finding of a signature: the members it is about, what fills {found} and {number} in the entry's texts, and
    how many of the members must come back (0: all)."""

    members: tuple[str, ...] = ()
    found: str = ""
    missing: int = 0
    number: int = 0


def join(names: Iterable[str]) -> str:
    """ "a", "a and b", "a, b and c"."""
    *others, last = [*names] or [""]
    return f"{', '.join(others)} and {last}" if others else last


KEPT = "no data is lost"
