"""Builds the dashboard's HTML document from the shared layout and the dashboard.{html,css,js} files."""

from __future__ import annotations

import json
from pathlib import Path

from drillyard.drills.reports import plots
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html.markup import Html, page
from drillyard.operators.session import describe_actions_and_causes

ASSETS_DIR = Path(__file__).parent


def render_dashboard(deployment: str) -> str:
    """Return the dashboard for a cluster as a static HTML document. Its script fetches the live data."""
    lists = json.dumps(describe_actions_and_causes(CAUSES)).replace("<", "\\u003c")
    body = Html(_read_asset("dashboard.html") + f'<script type="application/json" id="lists">{lists}</script>')
    return page(
        f"{deployment}: dashboard",
        body,
        style=plots.STYLE + _read_asset("dashboard.css"),
        script=_read_asset("dashboard.js"),
    )


def _read_asset(name: str) -> str:
    return (ASSETS_DIR / name).read_text(encoding="utf-8")
