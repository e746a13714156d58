"""Read the runbook, which explains how to handle each drill of the `oncall` suite."""

from __future__ import annotations

import re
from pathlib import Path

from drillyard.drills import catalogue
from drillyard.drills.reports.runbook_link import RUNBOOK_SUITE
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.inputs.records import suggest

_TEST_MARKERS = re.compile(r"^(?:<!--.*-->\n)+(?:\n(?=.))?", re.MULTILINE)


def read_index() -> str:
    """Return the page that lists the others, and explains the variables in their commands."""
    return _require(_read("runbook.md"))


def read_page(drill: str) -> str:
    """Return a drill's page as Markdown. Raises Misuse if it has none."""
    if drill not in (names := catalogue.names(RUNBOOK_SUITE)):
        hint = suggest(drill, names, f"drillyard drill list --suite {RUNBOOK_SUITE}")
        raise Misuse(f"the runbook has no page {short_repr(drill)}", f"name an {RUNBOOK_SUITE} drill; {hint}")
    return _require(find_page(drill))


def find_page(drill: str) -> str:
    """Return a drill's page as Markdown, or "" if it has none."""
    return _read(f"runbook/{drill}.md") if drill in catalogue.names(RUNBOOK_SUITE) else ""


def _read(page: str) -> str:
    """A wheel has the runbook beside the drills. A checkout has it only in its documentation."""
    checkout = Path(__file__).parent.parent.parent.parent
    for path in (catalogue.SUITES_DIR / page, checkout / "docs" / "reference" / page):
        if path.is_file():
            return _TEST_MARKERS.sub("", path.read_text(encoding="utf-8"))
    return ""


def _require(text: str) -> str:
    if not text:
        raise Misuse("this installation does not include the runbook", "reinstall Drillyard with pip")
    return text
