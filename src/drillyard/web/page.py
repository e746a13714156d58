"""The live page itself: one document made of the project's HTML kit, and of page.html, page.css and page.js."""

from __future__ import annotations

import json
from pathlib import Path

from drillyard.drills.reports import plots
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html.markup import Html, page
from drillyard.operators.session import description

HERE = Path(__file__).parent


def live_page(deployment: str) -> str:
    """For one deployment; everything that changes comes as data."""
    lists = json.dumps(description(CAUSES)).replace("<", "\\u003c")
    body = Html(_read("page.html") + f'<script type="application/json" id="lists">{lists}</script>')
    return page(f"{deployment}: live", body, style=plots.STYLE + _read("page.css"), script=_read("page.js"))


def _read(name: str) -> str:
    return (HERE / name).read_text(encoding="utf-8")
