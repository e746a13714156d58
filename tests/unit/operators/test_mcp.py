"""Actions for MCP clients, with the client of the official SDK."""

from __future__ import annotations

import asyncio
import json
import os
import socket
from typing import Any

import mcp_types as types
import pytest
from fake_cluster import FakeCluster, troubled
from mcp import Client

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.errors import StartRefused
from drillyard.model.tape import Kind
from drillyard.operators.mcp import serve_http, server_for
from drillyard.operators.session import OperatorSession


def session_of(
    cluster: FakeCluster, policy: Policy = Policy.SAFE
) -> tuple[OperatorSession, list[tuple[Kind, dict[str, Any]]]]:
    events: list[tuple[Kind, dict[str, Any]]] = []
    causes = {"killed": "a member was ended"}
    return OperatorSession(
        ActionExecutor(cluster, policy), causes, lambda kind, **fields: events.append((kind, fields))
    ), events


def value_of(result: Any) -> Any:
    return json.loads(result.content[0].text)


def test_tools_say_what_they_do() -> None:
    async def scenario() -> None:
        async with Client(server_for(session_of(troubled())[0])) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert tools["members"].annotations.read_only_hint
            assert not tools["start"].annotations.read_only_hint
            destructive = {name for name, tool in tools.items() if tool.annotations.destructive_hint}
            assert destructive >= {
                "remove_store",
                "set",
                "remove_scheduler",
                "end_transactions",
                "kill",
                "scale",
                "undo",
            }
            assert not destructive & {"start", "resume", "evict_leaders", "members"}
            assert tools["scale"].input_schema["required"] == []
            assert tools["start"].input_schema["required"] == ["member"]
            assert "diagnose" not in tools

    asyncio.run(scenario())


def test_an_operator_under_test() -> None:
    async def scenario() -> None:
        cluster = troubled()
        session, events = session_of(cluster)
        await session.notify("opened", "store-down/tikv1", "tikv1 does not serve", ["tikv1"])
        async with Client(server_for(session, has_pager=True)) as client:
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
        assert [kind for kind, _ in events] == [Kind.DIAGNOSIS, Kind.ACTION, Kind.CLAIM]
        assert events[0][1]["members"] == ["tikv1"]
        assert cluster.asked == [("start", "tikv1")]

    asyncio.run(scenario())


@pytest.mark.parametrize("mode", [{"mode": "legacy"}, {}], ids=["2025-11-25", "current"])
def test_a_person_is_asked_where_that_can_be(mode) -> None:
    asked: list[str] = []

    def answering(allow: bool) -> Any:
        async def answer(context: Any, params: Any) -> types.ElicitResult:
            asked.append(params.message)
            return types.ElicitResult(action="accept", content={"allow": allow})

        return answer

    async def restart(**options: Any) -> tuple[bool, str]:
        server = server_for(session_of(troubled())[0])
        async with Client(server, **mode, **options) as client:
            result = await client.call_tool("restart", {"member": "tikv0", "reason": "to try"})
            return bool(result.is_error), result.content[0].text

    async def scenario() -> None:
        is_error, text = await restart()
        assert is_error
        assert "nobody gave it" in text
        assert (await restart(elicitation_callback=answering(False)))[0]
        assert not (await restart(elicitation_callback=answering(True)))[0]
        assert asked == ["Carry out `restart tikv0`? It costs a quorum: clients will lose service. Reason: to try."] * 2

    asyncio.run(scenario())


def test_consent_holds_only_for_the_cost_that_was_shown() -> None:
    cluster, asked = FakeCluster(), []

    async def person(context, params):
        asked.append(params.message)
        cluster.states["tikv1"] = "exited"
        return types.ElicitResult(action="accept", content={"allow": len(asked) == 1})

    async def scenario() -> bool:
        async with Client(server_for(session_of(cluster, Policy.ASK)[0]), elicitation_callback=person) as client:
            return (await client.call_tool("kill", {"member": "tikv0"})).is_error

    assert asyncio.run(scenario())
    assert asked == ["Carry out `kill tikv0`?", "Carry out `kill tikv0`? It costs a quorum: clients will lose service."]
    assert cluster.asked == []


def test_an_action_whose_client_gives_up_is_finished_and_recorded() -> None:
    cluster = FakeCluster()
    cluster.restart_s = 0.2
    session, events = session_of(cluster)

    async def scenario() -> None:
        async with Client(server_for(session)) as client:
            call = asyncio.create_task(client.call_tool("restart", {"member": "pd2"}))
            while not cluster.asked:  # noqa: ASYNC110
                await asyncio.sleep(0)
            call.cancel()
        await session.executor.finish()

    asyncio.run(scenario())
    assert cluster.states["pd2"] == "running"
    assert [(one["name"], one["outcome"], one["takes_away"]) for _, one in events] == [("restart", "done", ["pd2"])]


def test_a_port_that_is_taken_is_refused_with_who_has_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(StartRefused, match=rf"port {port} is taken by pid {os.getpid()} .*; use another port"):
            asyncio.run(serve_http(server_for(session_of(troubled())[0]), port, print))
