"""docs/internals/tikv-methods.md says of each method whether it is there."""

from __future__ import annotations

import re
from pathlib import Path

from drillyard.wire.method import Method
from drillyard.wire.services import TIKV

PAGE = Path(__file__).parents[3] / "docs" / "internals/tikv-methods.md"


def test_the_page_names_what_is_there_and_what_is_not() -> None:
    known = {name for name, value in vars(TIKV).items() if isinstance(value, Method)}
    absent, named = set[str](), set[str]()
    for line in PAGE.read_text().splitlines():
        if line.startswith("| `"):
            names = set(re.findall(r"`(\w+)`", line))
            named |= names
            absent |= names if line.endswith("| absent |") else set()
    assert len(absent) > 10
    assert not absent & known
    others = {name for name in known - named if not name.lower().startswith(("raw", "kv"))}
    assert others <= {"BatchCommands"}
