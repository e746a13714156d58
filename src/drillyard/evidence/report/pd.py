"""Renders the report's PD section, with one row per PD member so that disagreements between members are visible.

Response bodies are untrusted. Missing or malformed values are shown as unknown.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any

from drillyard.evidence.contents import PdHttpResponse
from drillyard.evidence.report.components import EvidencePageContext
from drillyard.html.markup import Html, el, link, table

UNKNOWN = "?"
MAX_STORES = 100
_CHECKS = ("miss-peer", "down-peer", "pending-peer")


def render_pd_section(sheet: EvidencePageContext) -> Html:
    views = {name: _PdResponses(answers) for name, answers in sheet.exhibits.pd.items()}
    if not views:
        return el("p", "PD was not queried, because its members were unreachable from this machine.")
    rows = [
        el("tr", *_render_pd_cells(sheet, name, view), class_="" if view.answers else "warn")
        for name, view in views.items()
    ]
    heads = ("PD", "own health", "reported leader", "healthy members", "regions", *_CHECKS, "raw responses")
    stores = next((found for view in views.values() if (found := view.stores())), [])
    return el("div", table(heads, rows, "pd"), *_render_stores(sheet, stores))


class _PdResponses:
    """One PD member's responses, with accessors that tolerate missing or malformed data."""

    def __init__(self, answers: Sequence[PdHttpResponse]) -> None:
        self._by_path = {answer.path: answer for answer in answers}
        self.answers = sum(1 for answer in answers if answer.status)
        self.failure = next((answer.failure for answer in answers if answer.failure), "")

    def parse_body(self, path: str) -> Any:
        answer = self._by_path.get(path)
        if answer is None or answer.status != 200:
            return None
        try:
            return json.loads(answer.body)
        except ValueError:
            return None

    def get_field(self, path: str, *keys: str) -> Any:
        found = self.parse_body(path)
        for key in keys:
            found = found.get(key) if isinstance(found, dict) else None
        return found

    def format_healthy_count(self) -> str:
        listed = self.parse_body("/pd/api/v1/health")
        if not isinstance(listed, list):
            return UNKNOWN
        healthy = [one for one in listed if isinstance(one, dict) and one.get("health") is True]
        return f"{len(healthy)} of {len(listed)}"

    def stores(self) -> list[Any]:
        found = self.get_field("/pd/api/v1/stores", "stores")
        return found if isinstance(found, list) else []


def _render_pd_cells(sheet: EvidencePageContext, name: str, view: _PdResponses) -> Iterator[Html]:
    yield el("td", sheet.member_link(name))
    if not view.answers:
        yield el("td", f"no response: {view.failure}", colspan=str(4 + len(_CHECKS)), class_="say")
    else:
        itself = str(view.get_field("/health", "health") or UNKNOWN)
        yield el("td", {"true": "healthy", "false": "unhealthy"}.get(itself.lower(), itself))
        yield el("td", view.get_field("/pd/api/v1/members", "leader", "name") or UNKNOWN)
        yield el("td", view.format_healthy_count())
        for path in ("count", *(f"check/{check}" for check in _CHECKS)):
            count = view.get_field(f"/pd/api/v1/regions/{path}", "count")
            yield el("td", UNKNOWN if count is None else count)
    yield el("td", link(f"{sheet.root}pd/{name}.txt", f"pd/{name}.txt"))


def _render_stores(sheet: EvidencePageContext, stores: list[Any]) -> Iterator[Html]:
    if not stores:
        return
    names = {member.addresses.get("client", ""): member.name for member in sheet.exhibits.deployment.members}
    rows = []
    for entry in stores[:MAX_STORES]:
        store, status = (entry.get(key) if isinstance(entry, dict) else None for key in ("store", "status"))
        store, status = store if isinstance(store, dict) else {}, status if isinstance(status, dict) else {}
        address, state = str(store.get("address", UNKNOWN)), str(store.get("state_name", UNKNOWN))
        cells = (
            el("td", store.get("id", UNKNOWN), class_="num"),
            el("td", sheet.member_link(names[address]) if address in names else address),
            el("td", el("span", state, class_=f"mark {'good' if state == 'Up' else 'bad'}")),
            *(el("td", status.get(key, default)) for key, default in _STORE_STATUS_FIELDS),
        )
        rows.append(el("tr", *cells))
    yield el("h3", "Stores")
    yield table(
        ("id", "store", "state", "leaders", "regions", "capacity", "available", "last heartbeat"), rows, "stores"
    )


_STORE_STATUS_FIELDS = (
    ("leader_count", "0"),  # PD omits counts that are zero
    ("region_count", "0"),
    ("capacity", UNKNOWN),
    ("available", UNKNOWN),
    ("last_heartbeat_ts", UNKNOWN),
)
