"""The door for MCP clients, with the client of the official SDK."""

from __future__ import annotations

import asyncio
import json
import os
import socket
from typing import Any

import mcp_types as types
import pytest
from fake_hands import FakeHands
from mcp import Client

from drillyard.drills.tape import Kind
from drillyard.errors import StartRefused
from drillyard.operators.desk import Desk
from drillyard.operators.door import Door, Policy
from drillyard.operators.mcp import serve_http, server_for


def desk_of(hands: FakeHands, policy: Policy = Policy.SAFE) -> tuple[Desk, list[tuple[Kind, dict[str, Any]]]]:
    events: list[tuple[Kind, dict[str, Any]]] = []
    causes = {"killed": "a member was ended"}
    return Desk(Door(hands, policy), causes, lambda kind, **fields: events.append((kind, fields))), events


def value_of(result: Any) -> Any:
    return json.loads(result.content[0].text)


def test_tools_say_what_they_do() -> None:
    async def scenario() -> None:
        async with Client(server_for(desk_of(FakeHands())[0])) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert tools["members"].annotations.read_only_hint
            assert not tools["start"].annotations.read_only_hint
            assert tools["remove_store"].annotations.destructive_hint
            assert tools["start"].input_schema["required"] == ["member"]
            assert "diagnose" not in tools

    asyncio.run(scenario())


def test_an_operator_under_test() -> None:
    async def scenario() -> None:
        hands = FakeHands()
        desk, events = desk_of(hands)
        await desk.ring("opened", "store-down/tikv1", "tikv1 does not serve", ["tikv1"])
        async with Client(server_for(desk, has_pager=True)) as client:
            pages = value_of(await client.call_tool("pages", {"after": 0}))
            assert (pages[0]["text"], pages[0]["members"]) == ("tikv1 does not serve", ["tikv1"])
            for wrong in (
                await client.call_tool("pages", {"after": "x"}),
                await client.call_tool("diagnose", {"cause": "magic", "members": ["tikv1"]}),
            ):
                assert wrong.is_error
            await client.call_tool("diagnose", {"cause": "killed", "members": "tikv1"})
            started = await client.call_tool("start", {"member": "tikv1", "reason": "it is away"})
            assert value_of(started)["answer"] == {"state": "running"}
            await client.call_tool("done", {})
        assert [kind for kind, _ in events] == [Kind.DIAGNOSIS, Kind.ACTION, Kind.CLAIM]
        assert events[0][1]["members"] == ["tikv1"]
        assert hands.asked == [("start", "tikv1")]

    asyncio.run(scenario())


def test_a_person_is_asked_where_that_can_be() -> None:
    asked: list[str] = []

    def answering(allow: bool) -> Any:
        async def answer(context: Any, params: Any) -> types.ElicitResult:
            asked.append(params.message)
            return types.ElicitResult(action="accept", content={"allow": allow})

        return answer

    async def restart(**options: Any) -> tuple[bool, str]:
        server = server_for(desk_of(FakeHands())[0])
        async with Client(server, mode="legacy", **options) as client:
            result = await client.call_tool("restart", {"member": "tikv0", "reason": "to try"})
            return bool(result.is_error), result.content[0].text

    async def scenario() -> None:
        is_error, text = await restart()
        assert is_error
        assert "nobody gave it" in text
        assert (await restart(elicitation_callback=answering(False)))[0]
        assert not (await restart(elicitation_callback=answering(True)))[0]
        assert asked == ["Carry out `restart tikv0`? Reason: to try. It costs a quorum."] * 2

    asyncio.run(scenario())


def test_a_port_that_is_taken_is_refused_with_who_has_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(StartRefused, match=rf"port {port} is taken by pid {os.getpid()} .*; use another port"):
            asyncio.run(serve_http(server_for(desk_of(FakeHands())[0]), port, print))
