"""Builds the dashboard as one HTML document, from the shared styles and the files in assets/."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from drillyard.actions.executor import available_actions
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html import chart
from drillyard.html.markup import Html, el, page
from drillyard.operators.session import describe_actions_and_causes
from drillyard.web.cause_groups import CAUSE_GROUPS
from drillyard.web.runbook_site import links_by_cause

ASSETS_DIR = Path(__file__).with_name("assets")
# An action that predicts a cost is styled as dangerous, unless it only changes something that can be changed back.
_ROUTINE_ACTIONS = (
    *("set", "edit-config", "set-store-config", "set-label", "set-store-limit", "set-data-dir"),
    *("add-scheduler", "remove-scheduler"),
)


def render_dashboard(deployment: str) -> str:
    """Return the dashboard for a cluster as a static HTML document. Its script fetches the live data."""
    lists = json.dumps(_build_catalogue()).replace("<", "\\u003c")
    return page(
        f"{deployment}: dashboard",
        el("div", id="app"),
        el("noscript", "The dashboard needs JavaScript. In a terminal, `drillyard watch` shows incidents."),
        Html(f'<script type="application/json" id="lists">{lists}</script>'),
        style=chart.STYLE + (ASSETS_DIR / "dashboard.css").read_text(encoding="utf-8"),
        script=read_script(),
    )


def read_script() -> str:
    """Join the scripts, which share one scope. They only declare things, except for app.js, which comes last."""
    paths = sorted(ASSETS_DIR.rglob("*.js"), key=lambda path: (path.name == "app.js", path))
    return "\n".join(("'use strict';", *(path.read_text(encoding="utf-8") for path in paths)))


def _build_catalogue() -> dict[str, Any]:
    found = describe_actions_and_causes(CAUSES)
    helps = {action.name: action.help for action in available_actions()}
    for action in found["actions"]:
        action["about"] = " ".join(helps[action["name"]].split())
        action["is_dangerous"] = action["may_need_consent"] and action["name"] not in _ROUTINE_ACTIONS
    return found | {"cause_groups": CAUSE_GROUPS, "runbook_links": links_by_cause()}
