"""List what the operator was charged for, with the call behind each charge."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from drillyard.drills.grading import Grade, PricedItem
from drillyard.drills.reports.client_impact import format_seconds
from drillyard.html.markup import Html, code, el, table
from drillyard.model.plurals import format_count

MAX_CALL_CHARS = 200


def priced_item_lines(grade: Grade, format_time: Callable[[float], str]) -> Iterator[str]:
    if items := _in_time_order(grade):
        yield "charges for what the operator did:"
    for item in items:
        later = f" and {format_count(item.calls - 1, 'more call')}" if item.calls > 1 else ""
        call = f" for `{_format_call(item)}`" if item.call else ""
        yield f"  {format_seconds(item.seconds)}{call} at {format_time(item.at).strip()}{later}"
        yield f"    {_on_one_line(item.reason)}"


def render_priced_items(grade: Grade, format_time: Callable[[float], str]) -> Html:
    """Render the charges as a table, or nothing if there are none."""
    rows = [
        el(
            "tr",
            el("td", format_time(item.at).strip(), class_="time"),
            el("td", code(_format_call(item)) if item.call else "", class_="say"),
            el("td", format_count(item.calls, "call") if item.call else ""),
            el("td", item.reason, class_="say"),
            el("td", format_seconds(item.seconds), class_="num"),
        )
        for item in _in_time_order(grade)
    ]
    return table(("time", "first call", "covers", "reason", "price"), rows, "stack") if rows else Html()


def _in_time_order(grade: Grade) -> list[PricedItem]:
    return sorted(grade.charges.priced if grade.charges else (), key=lambda item: item.at)


def _format_call(item: PricedItem) -> str:
    call = _on_one_line(item.call)
    return call if len(call) <= MAX_CALL_CHARS else f"{call[: MAX_CALL_CHARS - 1]}…"


def _on_one_line(text: str) -> str:
    """The text can quote the operator, whose line breaks and control characters must not pass for part of the grade."""
    return " ".join("".join(one if one.isprintable() else " " for one in text).split())
