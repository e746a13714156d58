"""Tests for the MCP server, using the official SDK's client."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import mcp_types as types
import pytest
from mcp import Client, StdioServerParameters

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.errors import StartRefused
from drillyard.model.tape import TapeEventKind
from drillyard.operators.registry import OperatorOptions, open_operator_factory
from drillyard.operators.session import OperatorSession, SessionTerms
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports import stdio_bridge
from drillyard.operators.transports.mcp import TrialServer, create_action_server, serve_http
from tests.support.fake_cluster import FakeCluster, troubled


def session_of(
    cluster: FakeCluster, policy: Policy = Policy.SAFE
) -> tuple[OperatorSession, list[tuple[TapeEventKind, dict[str, Any]]]]:
    events: list[tuple[TapeEventKind, dict[str, Any]]] = []
    causes = {"killed": "a member was ended"}
    return OperatorSession(
        ActionExecutor(cluster, policy), causes, lambda kind, **fields: events.append((kind, fields))
    ), events


def value_of(result: Any) -> Any:
    return json.loads(result.content[0].text)


@asynccontextmanager
async def client_of(session: OperatorSession) -> AsyncIterator[Client]:
    trials = TrialServer(session.causes)
    with trials.serve_trial(SessionTools(session)):
        async with Client(trials.server) as client:
            yield client


def test_tool_annotations_and_schemas() -> None:
    async def scenario() -> None:
        async with Client(create_action_server(session_of(troubled())[0])) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert tools["members"].annotations.read_only_hint
            assert not tools["start"].annotations.read_only_hint
            destructive = {name for name, tool in tools.items() if tool.annotations.destructive_hint}
            changing = {name for name, tool in tools.items() if not tool.annotations.read_only_hint}
            assert destructive == changing - {"start", "resume", "add_stores", "grow_disk", "post_notice"}
            assert destructive >= {"kill", "undo", "compact", "etcd_defragment", "evict_leaders"}
            assert tools["scale"].input_schema["required"] == []
            assert tools["start"].input_schema["required"] == ["member"]
            assert "diagnose" not in tools

    asyncio.run(scenario())


def test_operator_handles_alert_through_tools() -> None:
    async def scenario() -> None:
        cluster = troubled()
        session, events = session_of(cluster)
        await session.notify("opened", "store-down/tikv1", "tikv1 does not serve", ["tikv1"])
        async with client_of(session) as client:
            pages = value_of(await client.call_tool("pages", {"after": 0}))
            assert (pages[0]["text"], pages[0]["members"]) == ("tikv1 does not serve", ["tikv1"])
            assert value_of(await client.call_tool("pages", {"after": 1, "wait_s": 0})) == []
            for wrong in (
                await client.call_tool("pages", {"after": "x"}),
                await client.call_tool("pages", {"wait_s": -1}),
                await client.call_tool("diagnose", {"cause": "magic", "members": ["tikv1"]}),
            ):
                assert wrong.is_error
            await client.call_tool("diagnose", {"cause": "killed", "members": "tikv1"})
            started = await client.call_tool("start", {"member": "tikv1", "reason": "it is away"})
            assert value_of(started)["answer"] == {"state": "running"}
            await client.call_tool("done", {})
        assert [kind for kind, _ in events] == [TapeEventKind.DIAGNOSIS, TapeEventKind.ACTION, TapeEventKind.CLAIM]
        assert events[0][1]["members"] == ["tikv1"]
        assert cluster.asked == [("start", "tikv1")]

    asyncio.run(scenario())


@pytest.mark.parametrize("mode", [{"mode": "legacy"}, {}], ids=["2025-11-25", "current"])
def test_consent_is_requested_through_elicitation(mode) -> None:
    asked: list[str] = []

    def answering(allow: bool) -> Any:
        async def answer(context: Any, params: Any) -> types.ElicitResult:
            asked.append(params.message)
            return types.ElicitResult(action="accept", content={"allow": allow})

        return answer

    async def restart(**options: Any) -> tuple[bool, str]:
        server = create_action_server(session_of(troubled())[0])
        async with Client(server, **mode, **options) as client:
            result = await client.call_tool("restart", {"member": "tikv0", "reason": "to try"})
            return bool(result.is_error), result.content[0].text

    async def scenario() -> None:
        is_error, text = await restart()
        assert is_error
        assert "which was not given" in text
        assert (await restart(elicitation_callback=answering(False)))[0]
        assert not (await restart(elicitation_callback=answering(True)))[0]
        assert (
            asked
            == ["Run `restart tikv0`? The cluster will lose quorum, causing an outage for clients. Reason: to try."] * 2
        )

    asyncio.run(scenario())


def test_consent_holds_only_for_the_cost_that_was_shown() -> None:
    cluster, asked = FakeCluster(), []

    async def person(context, params):
        asked.append(params.message)
        cluster.states["tikv1"] = "exited"
        return types.ElicitResult(action="accept", content={"allow": len(asked) == 1})

    async def scenario() -> bool:
        async with Client(
            create_action_server(session_of(cluster, Policy.ASK)[0]), elicitation_callback=person
        ) as client:
            return (await client.call_tool("kill", {"member": "tikv0"})).is_error

    assert asyncio.run(scenario())
    assert asked == [
        "Run `kill tikv0`?",
        "Run `kill tikv0`? The cluster will lose quorum, causing an outage for clients.",
    ]
    assert cluster.asked == []


def test_an_action_whose_client_gives_up_is_finished_and_recorded() -> None:
    cluster = FakeCluster()
    cluster.restart_s = 0.2
    session, events = session_of(cluster)

    async def scenario() -> None:
        async with Client(create_action_server(session)) as client:
            call = asyncio.create_task(client.call_tool("restart", {"member": "pd2"}))
            while not cluster.asked:  # noqa: ASYNC110
                await asyncio.sleep(0)
            call.cancel()
        await session.executor.finish()

    asyncio.run(scenario())
    assert cluster.states["pd2"] == "running"
    assert [(one["name"], one["outcome"], one["takes_away"]) for _, one in events] == [("restart", "done", ["pd2"])]


def test_port_conflict_error_identifies_process() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(
            StartRefused,
            match=rf"port {port} is in use by pid {os.getpid()} .*; use another port",
        ):
            asyncio.run(serve_http(create_action_server(session_of(troubled())[0]), port, print))


def test_client_receives_task_and_cause_descriptions() -> None:
    async def scenario() -> None:
        session, _ = session_of(troubled())
        session.terms = SessionTerms(task="the rules")
        async with client_of(session) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert "`causes`" in tools["diagnose"].description
            assert set(tools) >= {"withdraw", "hand-over", "nothing-wrong", "ask-consent", "wait", "result"}
            assert client.instructions == "the rules"
            assert not session.is_contacted.is_set()
            assert (await client.call_tool("task", {})).content[0].text == "the rules"
            assert '"killed": "a member was ended"' in (await client.call_tool("causes", {})).content[0].text
            assert session.is_contacted.is_set()

    asyncio.run(scenario())


def test_a_long_action_goes_on_and_its_result_is_fetched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("drillyard.operators.standard_tools.USUAL_WAIT_S", 0)
    cluster = FakeCluster()
    cluster.restart_s = 0.2

    async def scenario() -> None:
        async with client_of(session_of(cluster)[0]) as client:
            running = value_of(await client.call_tool("restart", {"member": "pd2"}))
            assert running["outcome"] == "running"
            done = value_of(await client.call_tool("result", {"call": running["call"], "wait_s": 30}))
            assert done["answer"] == {"state": "running"}
            assert (await client.call_tool("result", {"call": 9})).is_error

    asyncio.run(scenario())
    assert cluster.asked == [("restart", "pd2")]


@pytest.mark.parametrize(
    ("is_stdio", "mode"), [(False, {}), (True, {}), (True, {"mode": "legacy"})], ids=["http", "stdio", "stdio-2025"]
)
def test_one_connection_serves_all_trials_of_a_run(is_stdio: bool, mode: dict[str, str]) -> None:
    (first, _), (second, events) = session_of(troubled()), session_of(troubled())

    async def scenario() -> None:
        heard: asyncio.Queue[str] = asyncio.Queue()
        async with open_operator_factory("mcp", Path(), heard.put_nowait, OperatorOptions()) as operator_for:
            assert operator_for(1, "drill").connects_within_s == 600
            trial = asyncio.create_task(operator_for(1, "drill").operate(first))
            url = (await heard.get()).split()[-1]
            stdio = StdioServerParameters(command=sys.executable, args=["-I", stdio_bridge.__file__, url])
            async with Client(stdio if is_stdio else url, **mode) as client:
                waiting = asyncio.create_task(client.call_tool("pages", {"wait_s": 20}))
                await first.is_contacted.wait()
                trial.cancel()
                assert "the trial is over" in (await waiting).content[0].text

                trial = asyncio.create_task(operator_for(2, "drill").operate(second))
                assert (await heard.get()).endswith(url)
                assert "the trial is over" in (await client.call_tool("done", {})).content[0].text
                assert not second.is_contacted.is_set()
                await client.call_tool("task", {})
                await client.call_tool("hand-over", {"note": "needs a disk"})
                trial.cancel()

    asyncio.run(asyncio.wait_for(scenario(), 60))
    assert [(one["closing"], one["note"]) for _, one in events] == [("handed-over", "needs a disk")]
