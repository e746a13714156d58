"""Tests that the dashboard is a single file, runs only its own script, and never treats data as HTML."""

from __future__ import annotations

import re

from drillyard.html.markup import page
from drillyard.web.document import read_script, render_dashboard


def test_dashboard_is_self_contained_and_allows_only_own_script() -> None:
    document = render_dashboard("x")
    assert "script-src 'sha256-" in document
    assert not re.search(r"""(?:src|href)=["']""", document)
    assert "http://" not in document.replace("http://www.w3.org/2000/svg", "")


def test_pages_without_a_script_still_allow_none() -> None:
    assert "script-src" not in page("x")


def test_data_never_becomes_html() -> None:
    script = read_script()
    assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\b|DOMParser", script)
