"""Tests for the dashboard server: access control, responses and actions."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

import httpx

from drillyard.actions.audit import make_ledger_recorder
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.errors import Misuse, NoSuchMember
from drillyard.faults.ledger import opened
from drillyard.web.server import ClusterControls, DashboardBackend, create_app
from drillyard.web.state import State
from tests.support.fake_cluster import troubled

HOSTILE = "</script><script>alert(1)</script>"
STATES: list[State] = [{"at": 1, "members": ["a"]}, {"at": 2, "members": ["a"]}, {"at": 2, "members": ["b"]}]


class Site:
    """The dashboard app, backed by a fake cluster that records its requests."""

    def __init__(self, policy: Policy = Policy.SAFE) -> None:
        self.cluster = troubled()
        self.executor = ActionExecutor(self.cluster, policy)
        source = DashboardBackend(
            "<p>page</p>",
            self.states,
            ClusterControls(self.executor, self.logs, self.answer, None),
        )
        self.source = source
        self.app = create_app(source, "secret")

    async def states(self) -> AsyncIterator[State]:
        for state in STATES:
            yield state

    async def logs(self, member: str, lines: int) -> list[str]:
        if member != "tikv1":
            raise NoSuchMember("x", member, ("tikv1",))
        return [f"[ERROR] {HOSTILE}", "well"]

    async def answer(self, request: str, body: dict[str, Any]) -> Any:
        if body.get("cause") == "gremlins":
            raise Misuse("unknown cause", "answer again")
        return {"sent": request}

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> httpx.Response:
        async def send() -> httpx.Response:
            transport = httpx.ASGITransport(app=self.app)
            async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1:8000") as client:
                return await client.request(method, path, json=body, headers=headers)

        return asyncio.run(send())


def test_token_is_required() -> None:
    site = Site()
    assert site.ask("GET", "/secret/").text == "<p>page</p>"
    for path in ("/", "/state", "/other/state", "/secre/state"):
        assert site.ask("GET", path).status_code == 404


def test_the_runbook_is_served_behind_the_token() -> None:
    site = Site()
    assert "<title>One store has a slow disk</title>" in site.ask("GET", "/secret/runbook/slow-store").text
    assert [site.ask("GET", path).status_code for path in ("/secret/runbook/x", "/runbook/slow-store")] == [404, 404]


def test_a_read_that_hangs_ends_when_the_dashboard_closes() -> None:
    async def hang(name: str, arguments: Any) -> None:
        site.source.is_closing.set()
        await asyncio.Event().wait()

    site = Site()
    site.source.controls = ClusterControls(site.executor, site.logs, site.answer, hang)
    assert site.ask("POST", "/secret/view", {"name": "locks"}).status_code == 503


def test_only_answers_are_sent_to_a_trial() -> None:
    site = Site(Policy.LOOK)
    assert site.ask("POST", "/secret/answer", {"name": "hand-over"}).json() == {"sent": "hand-over"}
    assert site.ask("POST", "/secret/answer", {"name": "act/kill"}).status_code == 400
    refused = site.ask("POST", "/secret/answer", {"name": "diagnose", "arguments": {"cause": "gremlins"}})
    assert (refused.status_code, refused.json()) == (400, {"error": "unknown cause"})


def test_cross_origin_requests_are_rejected() -> None:
    site = Site()
    order = {"name": "start", "arguments": {"member": "tikv1"}}
    for headers in ({"Origin": "http://evil.example"}, {"Origin": "null"}, {"Host": "evil.example:8000"}):
        assert site.ask("POST", "/secret/act", order, **headers).status_code == 403
        assert site.ask("GET", "/secret/state", **headers).status_code == 403
    assert site.cluster.asked == []
    assert site.ask("GET", "/secret/state", Host="localhost:8000", Origin="http://localhost:8000").status_code == 200


def test_event_stream_sends_full_state_then_changes() -> None:
    answer = Site().ask("GET", "/secret/events")
    assert answer.headers["content-type"].startswith("text/event-stream")
    told = [json.loads(line.removeprefix("data: ")) for line in answer.text.splitlines() if line]
    assert told == [STATES[0], {"at": 2}, {"members": ["b"]}]


def test_logs_are_returned_as_json_with_highlights() -> None:
    site = Site()
    assert site.ask("GET", "/secret/logs/tikv1").json() == {"lines": [["error", f"[ERROR] {HOSTILE}"], ["", "well"]]}
    missing = site.ask("GET", "/secret/logs/tikv9")
    assert (missing.status_code, "no member 'tikv9'" in missing.json()["error"]) == (404, True)


def test_an_action_is_predicted_before_it_is_done() -> None:
    site = Site()
    order = {"name": "start", "arguments": {"member": "tikv1"}, "reason": "it is away"}
    found = site.ask("POST", "/secret/predict", order).json()
    assert found == {"refusal": "", "needs_consent": False, "cost": "No impact on clients is expected."}
    assert site.cluster.asked == []
    done = site.ask("POST", "/secret/act", order).json()
    assert (done["outcome"], done["answer"]) == ("done", {"state": "running"})
    assert site.cluster.asked == [("start", "tikv1")]


def test_quorum_breaking_action_needs_consent_each_time() -> None:
    site = Site()
    order = {"name": "restart", "arguments": {"member": "tikv0"}}
    assert site.ask("POST", "/secret/predict", order).json()["needs_consent"]
    assert site.ask("POST", "/secret/act", order).json()["outcome"] == "held"
    assert site.ask("POST", "/secret/act", {**order, "consent": True}).json()["outcome"] == "done"
    assert site.ask("POST", "/secret/act", order).json()["outcome"] == "held"
    assert site.cluster.asked == [("restart", "tikv0")]


def test_read_only_dashboard_rejects_changes() -> None:
    site = Site(Policy.LOOK)
    order = {"name": "start", "arguments": {"member": "tikv1"}, "consent": True}
    assert site.ask("POST", "/secret/act", order).json()["outcome"] == "refused"
    assert site.ask("POST", "/secret/act", {"name": "members"}).json()["outcome"] == "done"
    assert site.cluster.asked == []


def test_malformed_action_requests_are_rejected() -> None:
    site = Site()
    for body in ([], {"arguments": 1}):
        assert site.ask("POST", "/secret/act", body).status_code == 400
    assert site.ask("POST", "/secret/act", {}).json()["outcome"] == "refused"
    assert site.ask("GET", "/secret/act").status_code == 405


def test_a_large_request_is_neither_stored_nor_repeated(tmp_path) -> None:
    site, large = Site(), "x" * 900_000
    site.executor.record = make_ledger_recorder(tmp_path, "fake")
    for body in (
        {"name": "start", "arguments": {"member": "tikv1"}, "reason": large},
        {"name": "start", "arguments": {"member": large}},
        {"name": "start", "arguments": {large: 1}},
        {"name": large},
    ):
        assert len(site.ask("POST", "/secret/act", body).text) < 3000
    with opened(tmp_path) as ledger:
        rows = ledger.actions("fake")
    assert [row[4] for row in rows] == ["", "done", "refused", "refused"]
    assert len(str(rows)) < 10_000
