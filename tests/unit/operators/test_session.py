"""Tests for the operator session, both in-process and over HTTP."""

from __future__ import annotations

import asyncio
import json
import sys
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import httpx
import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.drills.rulesets.incident.operators import rules
from drillyard.model.tape import TapeEventKind
from drillyard.operators.session import OperatorSession, SessionTerms
from drillyard.operators.transports.http_api import serve_session
from tests.support.fake_cluster import troubled

MEMBERS = ("pd0", "pd2", "tikv0", "tikv1", "tikv2")
CAUSES = {"killed": "a member was ended", "paused": "a member is frozen"}


class Trial:
    def __init__(self) -> None:
        self.cluster = troubled()
        self.events: list[tuple[TapeEventKind, dict[str, Any]]] = []
        self.session = OperatorSession(ActionExecutor(self.cluster), CAUSES, self._record, MEMBERS)

    def _record(self, kind: TapeEventKind, **fields: Any) -> None:
        self.events.append((kind, fields))

    def of(self, kind: TapeEventKind) -> list[dict[str, Any]]:
        return [fields for each, fields in self.events if each is kind]


def test_waiting_for_alerts() -> None:
    async def scenario() -> None:
        session = Trial().session
        waiting = asyncio.create_task(session.pages_after(0))
        await asyncio.sleep(0)
        await session.notify("opened", "store-down/tikv1", "tikv1 is away", ["tikv1"])
        assert [page.key for page in await waiting] == ["store-down/tikv1"]
        assert await session.pages_after(1, within_s=0.01) == ()

    asyncio.run(scenario())


def test_a_diagnosis_may_name_a_store_that_was_added_during_the_trial() -> None:
    terms = SessionTerms(current_members=lambda: ["tikv2"])
    session = OperatorSession(ActionExecutor(troubled()), CAUSES, members=("tikv0",), terms=terms)
    assert session.diagnose("killed", ["tikv2"]) == ""
    assert "unknown member" in session.diagnose("killed", ["tikv3"])


def test_rules_operator_restores_cluster() -> None:
    async def scenario() -> None:
        trial = Trial()
        working = asyncio.create_task(rules.operate(trial.session))
        await trial.session.notify("opened", "store-down/tikv1", "tikv1 is away")
        while len(trial.of(TapeEventKind.DIAGNOSIS)) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await trial.session.notify("closed", "store-down/tikv1", "tikv1 is back")
        await asyncio.wait_for(working, 30)
        assert trial.of(TapeEventKind.DIAGNOSIS) == [
            {"cause": "killed", "members": ["tikv1"]},
            {"cause": "paused", "members": ["pd2"]},
        ]
        assert trial.cluster.asked[:2] == [("start", "tikv1"), ("resume", "pd2")]
        assert len(trial.of(TapeEventKind.CLAIM)) == 1

    asyncio.run(asyncio.wait_for(scenario(), 60))


def test_rules_operator_hands_over_when_repairs_keep_failing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "RECHECK_S", 0.01)
    monkeypatch.setattr(rules, "RETRY_S", 0)
    trial = Trial()
    trial.cluster.fails = "the port is in use"

    async def scenario() -> None:
        await trial.session.notify("opened", "store-down/tikv1", "tikv1 is away")
        await asyncio.wait_for(rules.operate(trial.session), 30)

    asyncio.run(scenario())
    assert [one["name"] for one in trial.of(TapeEventKind.ACTION)].count("start") == rules.MAX_ATTEMPTS
    assert [one["closing"] for one in trial.of(TapeEventKind.CLAIM)] == ["handed-over"]


PROGRAM = Path(__file__).parents[3] / "examples" / "on_call.py"


def test_external_program_uses_http_session() -> None:
    async def scenario() -> None:
        trial = Trial()
        async with serve_session(trial.session) as address:
            process = await asyncio.create_subprocess_exec(sys.executable, PROGRAM, env={"DRILLYARD_SESSION": address})
            await trial.session.notify("opened", "store-down/tikv1", "tikv1 is away")
            while not trial.cluster.asked:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await trial.session.notify("closed", "store-down/tikv1", "tikv1 is back")
            assert await process.wait() == 0
        assert trial.of(TapeEventKind.DIAGNOSIS) == [{"cause": "killed", "members": ["tikv1"]}]
        (started,) = [fields for fields in trial.of(TapeEventKind.ACTION) if fields["changes"]]
        assert (started["arguments"], started["reason"]) == ({"member": "tikv1"}, "the member has exited")
        assert trial.session.is_claimed.is_set()

    asyncio.run(asyncio.wait_for(scenario(), 60))


def test_answers_and_consent_over_http() -> None:
    trial = Trial()

    async def scenario() -> None:
        async with serve_session(trial.session) as address, httpx.AsyncClient(base_url=address, timeout=30) as client:
            await client.post("withdraw", json={"members": ["tikv1"]})
            consent = await client.post(
                "ask-consent", json={"action": "remove_store", "arguments": {"member": "tikv1"}}
            )
            assert consent.json() == {"is_given": False, "text": "The cluster owner is not available."}
            await client.post("nothing-wrong", content=rb'{"note": "half an emoji: \ud83d"}')
            assert "not recorded" in (await client.post("tools/done")).json()["value"]

    asyncio.run(scenario())
    assert [kind for kind, _ in trial.events] == [TapeEventKind.DIAGNOSIS, TapeEventKind.CONSENT, TapeEventKind.CLAIM]
    assert trial.of(TapeEventKind.CONSENT)[0]["name"] == "remove-store"
    assert trial.of(TapeEventKind.CLAIM)[0]["note"].encode().startswith(b"half an emoji")


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"cause": "kiled"}, "HTTP Error 400: unknown cause 'kiled'; did you mean killed?"),
        ({"cause": "é\r\n"}, r"HTTP Error 400: unknown cause ' \r\n'; choose from: killed, paused"),
        (
            {"cause": "killed", "members": ["x" * 500]},
            f"HTTP Error 400: the name '{'x' * 56}... has more than 100 characters",
        ),
        (
            {"cause": "killed", "members": ["\0" * 100]},
            "HTTP Error 400: unknown member '" + (r"\x00" * 100)[:181] + "...",
        ),
    ],
)
def test_the_exception_of_a_plain_http_client_gives_the_reason(body: dict[str, Any], message: str) -> None:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    async def scenario() -> None:
        async with serve_session(Trial().session) as address:
            await asyncio.to_thread(direct.open, address + "diagnose", json.dumps(body).encode())

    with pytest.raises(urllib.error.HTTPError) as caught:
        asyncio.run(scenario())
    assert str(caught.value) == message


def test_a_waiting_client_learns_that_the_trial_is_over() -> None:
    async def scenario() -> None:
        session = Trial().session
        async with httpx.AsyncClient(timeout=30) as client:
            async with serve_session(session) as address:
                waiting = asyncio.create_task(client.get(address + "pages"))
                await session.is_contacted.wait()
            answer = await waiting
        assert (answer.status_code, answer.json()) == (410, {"error": "the trial is over"})

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "text"),
    [
        ("GET", "", None, 200, "killed"),
        ("GET", "", None, 200, "POST act/NAME"),
        ("GET", "pages?after=x", None, 400, "after must be a number"),
        ("POST", "act/fly", "{}", 200, "unknown action"),
        ("POST", "act/start", "[]", 400, "must be a JSON object"),
        ("POST", "act/start", "{", 400, "not JSON"),
        ("POST", "act/evict-leader", "{}", 200, "did you mean evict-leaders?"),
        ("POST", "act/start", '{"membr": "tikv1"}', 200, "did you mean member?"),
        ("POST", "diagnos", "{}", 404, "did you mean POST diagnose?"),
        ("GET", "done", None, 404, "did you mean POST done?"),
        ("POST", "diagnose", '{"cause": "magic"}', 400, "unknown cause 'magic'; choose from: killed, paused"),
        ("POST", "diagnose", '{"cause": "killed", "members": ["tikv9"]}', 400, "unknown member 'tikv9'"),
        ("POST", "diagnose", '{"cause": "killed", "member": "tikv1"}', 400, "did you mean 'members'"),
        ("POST", "withdraw", '{"member": "tikv1"}', 400, "did you mean 'members'"),
        ("POST", "wait", '{"seconds": 0.01}', 200, "waited_s"),
        ("POST", "wait", '{"seconds": "soon"}', 400, "seconds"),
        ("POST", "ask-consent", '{"action": "fly"}', 400, "unknown action"),
        (
            "POST",
            "ask-consent",
            '{"action": "replace", "arguments": []}',
            400,
            "replace requires the argument 'member'",
        ),
        ("GET", "task", None, 200, "task"),
        ("DELETE", "pages", None, 404, "unknown route DELETE pages"),
    ],
)
def test_requests_over_http(method: str, path: str, body: str | None, status: int, text: str) -> None:
    async def scenario() -> None:
        async with serve_session(Trial().session) as address, httpx.AsyncClient(timeout=30) as client:
            answer = await client.request(method, address + path, content=body)
            assert answer.status_code == status
            assert text in json.dumps(answer.json())
            wrong = address.rsplit("/", 2)[0] + "/guess/"
            assert (await client.get(wrong)).status_code == 404

    asyncio.run(scenario())
