"""Builds the dashboard's HTML document from the shared layout and the dashboard.{html,css,js} files."""

from __future__ import annotations

import json
from pathlib import Path

from drillyard.drills.reports import plots
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html.markup import Html, page
from drillyard.operators.session import description

HERE = Path(__file__).parent


def live_page(deployment: str) -> str:
    """Return the dashboard for a cluster as a static HTML document. Its script fetches the live data."""
    lists = json.dumps(description(CAUSES)).replace("<", "\\u003c")
    body = Html(_read("dashboard.html") + f'<script type="application/json" id="lists">{lists}</script>')
    return page(
        f"{deployment}: dashboard", body, style=plots.STYLE + _read("dashboard.css"), script=_read("dashboard.js")
    )


def _read(name: str) -> str:
    return (HERE / name).read_text(encoding="utf-8")
