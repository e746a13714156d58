"""Counts and lists in messages."""

from __future__ import annotations

from collections.abc import Sequence


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Return a count with its noun, such as "1 trial" or "1,200 trials"."""
    return f"{count:,} {singular if count == 1 else plural or f'{singular}s'}"


def join_words(words: Sequence[str], conjunction: str = "and") -> str:
    """Join words as in "a, b and c"."""
    return f"{', '.join(words[:-1])} {conjunction} {words[-1]}" if len(words) > 1 else "".join(words)
