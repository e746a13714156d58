"""The session API reference covers every HTTP route and every trial tool."""

from __future__ import annotations

import re

import pytest

from drillyard.operators.standard_tools import STANDARD_TOOLS, trial_tools
from tools.pages import DOCS

PAGE = (DOCS / "reference/session-api.md").read_text()
SECTIONS = dict(re.findall(r"^### `([A-Z]+ [^`]+)`\n(.*?)(?=^#)", PAGE, re.MULTILINE | re.DOTALL))


def test_documented_routes_match_the_server() -> None:
    assert set(SECTIONS) == set(STANDARD_TOOLS.routes)


@pytest.mark.parametrize("route", STANDARD_TOOLS.routes)
def test_route_has_an_example_request_and_response(route: str) -> None:
    prefix = re.sub(r"(NAME|N)$", "", route)
    assert re.search(rf"^> {re.escape(prefix)}.*\n< \{{", SECTIONS[route], re.MULTILINE)


def test_every_trial_tool_is_mentioned() -> None:
    assert [tool.name for tool in trial_tools({}) if f"`{tool.name}`" not in PAGE] == []
