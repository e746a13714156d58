"""Lets an action say that its result is incomplete, without changing the shape of that result."""

from __future__ import annotations

from typing import Any, TypeVar

Result = TypeVar("Result", list[Any], dict[str, Any])


class _TruncatedList(list[Any]):
    note = ""


class _TruncatedDict(dict[str, Any]):
    note = ""


def with_note(result: Result, note: str) -> Result:
    """Attach a note that tells what is missing from the result. An empty note means that nothing is."""
    marked = _TruncatedList(result) if isinstance(result, list) else _TruncatedDict(result)
    marked.note = note
    return marked if note else result


def describe_cut(total: int, limit: int, items: str, advice: str = "use a more specific `match`") -> str:
    return f"The response was cut to {limit:,} of {total:,} {items}; {advice}." if total > limit else ""


def split_note(result: Any) -> tuple[Any, str]:
    """Return the plain result and its note."""
    return (result.copy(), result.note) if isinstance(result, _TruncatedList | _TruncatedDict) else (result, "")
