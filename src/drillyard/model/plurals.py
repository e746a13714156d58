"""Singular and plural forms for counts in messages."""

from __future__ import annotations


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Return a count with its noun, such as "1 trial" or "1,200 trials"."""
    return f"{count:,} {singular if count == 1 else plural or f'{singular}s'}"
