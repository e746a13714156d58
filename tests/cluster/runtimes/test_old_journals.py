"""Exit records from 0.1.0 journals can be parsed. They hold the exit reason in a text note instead of in fields."""

from __future__ import annotations

from typing import Any

import pytest

from drillyard.model.member import EndedBy
from drillyard.runtimes.local.records import parse_exit

OLD: dict[str, Any] = {"code": None, "signal": 9, "asked": True, "at": 5.0}


@pytest.mark.parametrize(
    ("note", "by", "is_forced", "error"),
    [
        ("kill", EndedBy.KILL, False, ""),
        ("stop, killed after 10 s of grace", EndedBy.STOP, True, ""),
        ("owner gone", EndedBy.OWNER_GONE, False, ""),
        ("keeper lost, swept", EndedBy.KEEPER_LOST, False, ""),
        ("could not be started: [Errno 12] no memory", EndedBy.NOT_STARTED, False, "[Errno 12] no memory"),
        ("", EndedBy.UNKNOWN, False, ""),
    ],
)
def test_exit_reason_is_parsed_from_a_legacy_note(note: str, by: EndedBy, is_forced: bool, error: str) -> None:
    found = parse_exit({**OLD, "note": note})
    assert (found.by, found.is_forced, found.error, found.note) == (by, is_forced, error, note)


def test_exit_reason_fields_override_the_note() -> None:
    found = parse_exit({**OLD, "by": "stop", "forced": True, "note": "whatever"})
    assert (found.by, found.is_forced) == (EndedBy.STOP, True)
