"""Generate docs/internals/pd-compatibility.md, which compares the emulated PD's responses with a real PD's.

The page is built from tests/real/fidelity.toml, so generating it needs no real PD. The tests verify that file.
"""

from __future__ import annotations

from collections.abc import Iterable

from tools import fidelity_table
from tools.fidelity_table import Difference, DifferenceKind, State, Table, strip_follower_prefix

INTRODUCTION = """\
# PD compatibility

This page lists where the emulated placement driver (PD) responds differently from a real PD 8.1.

A test puts both servers through the same cluster states and sends them the same HTTP and gRPC requests, both valid and
invalid. It compares the status, content type, formatting, field order and values of each response. IDs, ports, times
and build hashes are replaced with placeholders first. The test fails if it finds a difference that is not listed here,
or if a listed difference no longer exists.

| Notation | Meaning |
| --- | --- |
| `~` | `/pd/api/v1` |
| `rpc NAME` | A gRPC method, in the `pdpb.PD` service unless another is given |
| `follower` | The request is sent to a follower instead of the leader |
| `stranger` | The request has the wrong cluster ID |
"""
FIELD_NOTATION = """\
The Fields column shows which parts of the response differ:

| Field | Meaning |
| --- | --- |
| `body.NAME` | A field in the response body. `*` stands for any name or list index |
| `<fields>` | The names and order of an object's fields |
| `<length>` | The length of a list |
| `type` | The content type |
| `layout` | Whether the JSON is indented |
| `text` | A response body that is not JSON |
"""


def text() -> str:
    table = fidelity_table.read()
    requests = questions(table)
    absent = [difference for difference in table.differences if difference.kind is DifferenceKind.ABSENT]
    different = [difference for difference in table.differences if difference.kind is DifferenceKind.DIFFERENT]
    differing = {difference.question for difference in table.differences}
    same = [request for request in requests if request not in differing]
    responses = sum(len(state.questions) for state in table.states)
    counts = (
        f"The test has {len(requests)} distinct requests. For {len(same)} of them, the two servers always respond "
        f"identically. Many requests are sent more than once, so the test compares {responses:,} pairs of responses. "
        "`tests/real/fidelity.toml` lists them all."
    )
    parts = [INTRODUCTION, f"{counts}\n", "## Cluster states\n", _format_states(table.states)]
    parts += ["## Different responses\n", FIELD_NOTATION, _format_differences(different)]
    parts += ["## Not implemented\n", "The emulator rejects these requests as unknown paths or methods.\n"]
    parts += [_format_differences(absent)]
    return "\n".join(parts)


def questions(table: Table) -> list[str]:
    """Return the distinct requests, in the order in which they are first sent."""
    return list(
        dict.fromkeys(strip_follower_prefix(question.text) for state in table.states for question in state.questions)
    )


def _format_states(states: Iterable[State]) -> str:
    rows = [f"| {state.name} | {state.driven} | {len(state.questions)} |" for state in states]
    return "\n".join(["| State | Setup | Requests |", "| --- | --- | ---: |", *rows, ""])


def _format_differences(differences: Iterable[Difference]) -> str:
    """Format a table in which requests that differ for the same reason share a row."""
    reasons: dict[tuple[str, tuple[str, ...], tuple[str, ...]], list[str]] = {}
    for difference in differences:
        reasons.setdefault((difference.why, difference.states, difference.parts), []).append(difference.question)
    rows = [
        f"| {_format_code_list(requests)} | {', '.join(states) or 'all'} "
        f"| {_format_code_list(parts) or 'any'} | {_escape_cell(why)} |"
        for (why, states, parts), requests in reasons.items()
    ]
    return "\n".join(["| Requests | States | Fields | Reason |", "| --- | --- | --- | --- |", *rows, ""])


def _format_code_list(values: Iterable[str]) -> str:
    return ", ".join(map(_format_code, values))


def _format_code(value: str) -> str:
    """Format text as inline code that is safe in a table cell."""
    fence = "``" if "`" in value else "`"
    return f"{fence}{_escape_cell(value)}{fence}"


def _escape_cell(value: str) -> str:
    return value.replace("|", "\\|")
