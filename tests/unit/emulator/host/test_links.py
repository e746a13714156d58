"""Test network faults between a member and its peers: bytes are held or delayed, but never lost."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock, call

import httpx
import pytest

from drillyard.emulator.host import socket_owners
from drillyard.emulator.host.controls import ControlEndpoints
from drillyard.emulator.host.http import Router, text_response
from drillyard.emulator.host.links import MAX_QUEUED_BYTES, LinkFaultController, LinkFaultRule, LinkRules, RuleCondition
from drillyard.emulator.host.logs import open_log
from drillyard.emulator.host.member import PortListener
from drillyard.wire import kvrpcpb, services
from drillyard.wire.controls import LINKS as PATH
from drillyard.wire.controls import SECRET_FILE_VARIABLE, SECRET_HEADER
from drillyard.wire.rpc import Channel

ME = (os.getpid(),)
SECRET = {SECRET_HEADER: "sesame"}
SHORT_S = 0.3  # long enough for a response to arrive on a healthy link
CUT = RuleCondition(is_cut=True)


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Callable[[Awaitable[None]], None]:
    import uvloop

    make = uvloop.new_event_loop if request.param == "uvloop" else asyncio.new_event_loop

    def run_on(test: Awaitable[None]) -> None:
        with asyncio.Runner(loop_factory=make) as runner:
            runner.run(asyncio.wait_for(test, 30))

    return run_on


async def raw_get(request: kvrpcpb.RawGetRequest) -> kvrpcpb.RawGetResponse:
    return kvrpcpb.RawGetResponse(value=request.key)


@asynccontextmanager
async def member(tmp_path: Path) -> AsyncIterator[tuple[LinkFaultController, Channel, str]]:
    """Start a listener and yield its fault controller, a connected gRPC channel and its HTTP URL."""
    links, router, controls = LinkFaultController(), Router(), ControlEndpoints(b"sesame")
    controls.add(PATH, links.handle_request)

    async def page(request: Any) -> Any:
        return text_response("hello")

    router.add("GET", "/page", page)
    listener = PortListener(open_log(tmp_path / "member.log"), links, controls)
    await listener.start("127.0.0.1", 0, {services.TIKV.RawGet: raw_get}, router)
    channel = Channel("127.0.0.1", listener.port)
    assert await get(channel, b"first") == b"first"
    try:
        yield links, channel, f"http://127.0.0.1:{listener.port}"
    finally:
        channel.close()
        await listener.close()


async def get(channel: Channel, key: bytes) -> bytes:
    return bytes((await channel.unary(services.TIKV.RawGet, kvrpcpb.RawGetRequest(key=key), timeout_s=20)).value)


@pytest.mark.parametrize(
    "rule", [LinkFaultRule(ME, incoming=CUT), LinkFaultRule(ME, outgoing=CUT), LinkFaultRule((1,), True, CUT, CUT)]
)
def test_traffic_resumes_after_a_cut_is_removed(run: Any, tmp_path: Path, rule: LinkFaultRule) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (links, channel, url):
            links.set_rules(LinkRules((rule,), 60))
            asked = [asyncio.create_task(get(channel, b"%d" % number)) for number in range(5)]
            other = Channel(*url.removeprefix("http://").split(":"))  # type: ignore[arg-type]
            asked.append(asyncio.create_task(get(other, b"new")))  # a connection opened during the fault
            done, _ = await asyncio.wait(asked, timeout=SHORT_S)
            assert not done
            links.set_rules(LinkRules((), 0))
            assert await asyncio.gather(*asked) == [b"0", b"1", b"2", b"3", b"4", b"new"]
            assert await get(channel, b"after") == b"after"
            other.close()

    run(scenario())


def test_a_delay_counts_for_each_direction(run: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (links, channel, _):
            late = RuleCondition(delay_ms=100, jitter_ms=5)
            links.set_rules(LinkRules((LinkFaultRule(ME, incoming=late, outgoing=late),), 60))
            began = time.monotonic()
            await get(channel, b"k")
            assert time.monotonic() - began >= 0.2

    run(scenario())


def test_delayed_link_resumes_reading_after_its_queue_was_full(run: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (links, channel, _):
            links.set_rules(LinkRules((LinkFaultRule(ME, incoming=RuleCondition(delay_ms=300)),), 60))
            assert len(await get(channel, bytes(2 * MAX_QUEUED_BYTES))) == 2 * MAX_QUEUED_BYTES

    run(scenario())


def test_what_was_sent_before_a_connection_is_closed_arrives(run: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (links, _, url), httpx.AsyncClient(base_url=url, timeout=20) as client:
            late = RuleCondition(delay_ms=50)
            links.set_rules(LinkRules((LinkFaultRule(ME, incoming=late, outgoing=late),), 60))
            assert (await client.get("/page", headers={"Connection": "close"})).text == "hello"

    run(scenario())


@pytest.mark.parametrize("has_diag", [True, False])
def test_remote_socket_is_mapped_to_its_process(monkeypatch: pytest.MonkeyPatch, has_diag: bool) -> None:
    """The owner is found through sock_diag where the kernel supports it, and by port number elsewhere."""
    if has_diag and sys.platform != "linux":
        return
    assert (sys.platform == "linux") == socket_owners.HAS_DIAG
    monkeypatch.setattr(socket_owners, "HAS_DIAG", has_diag)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as here:
        there, _ = server.accept()
        with there:
            number = socket_owners.remote_socket_id(there.getpeername(), there.getsockname())
            assert number in socket_owners.process_socket_ids(os.getpid())
            assert number not in socket_owners.process_socket_ids(os.getppid())
            assert number != socket_owners.remote_socket_id(here.getpeername(), here.getsockname())


def test_sockets_are_listed_once_per_loop_iteration(run, monkeypatch):
    list_sockets = Mock(wraps=socket_owners.process_socket_ids)
    monkeypatch.setattr(socket_owners, "process_socket_ids", list_sockets)

    async def scenario():
        links = LinkFaultController()
        before = links.socket_ids(ME)
        assert links.socket_ids((*ME, os.getppid())) >= before == links.socket_ids(ME)
        assert list_sockets.call_args_list == [call(os.getpid()), call(os.getppid())]
        with socket.create_server(("127.0.0.1", 0)):
            await asyncio.sleep(0)
            assert links.socket_ids(ME) - before, "a socket that was opened later must be found"

    run(scenario())


def test_rules_do_not_affect_other_processes(run: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (links, channel, _):
            links.set_rules(
                LinkRules((LinkFaultRule(ME, is_inverted=True, incoming=CUT), LinkFaultRule((1,), incoming=CUT)), 60)
            )
            assert await get(channel, b"k") == b"k"

    run(scenario())


def test_rules_expire(run: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (links, channel, _):
            links.set_rules(LinkRules((LinkFaultRule(ME, incoming=CUT),), 0.05))
            assert await get(channel, b"k") == b"k"

    run(scenario())


@pytest.mark.parametrize("headers", [{}, {SECRET_HEADER: ""}, {SECRET_HEADER: "sesam"}, {"X-Other": "sesame"}])
def test_without_the_secret_a_control_path_is_like_an_unknown_one(tmp_path: Path, headers: dict[str, str]) -> None:
    async def ask(url: str, method: str) -> tuple[object, ...]:
        async with httpx.AsyncClient(timeout=20, headers=headers, verify=False) as client:
            answer = await client.request(method, url)
        return answer.status_code, answer.content, {**answer.headers, "date": ""}

    async def scenario() -> None:
        async with member(tmp_path) as (links, _, url):
            for method in ("GET", "PUT", "POST", "HEAD"):
                assert await ask(url + PATH, method) == await ask(f"{url}/other/path", method)
            links.set_rules(LinkRules((LinkFaultRule(ME, incoming=CUT),), 60))
            asked = asyncio.create_task(ask(url + PATH, "GET"))
            done, _ = await asyncio.wait([asked], timeout=SHORT_S)
            assert not done, "a control request without the secret must be held like any other request"
            links.set_rules(LinkRules((), 0))
            assert (await asked)[0] == 404

    asyncio.run(scenario())


def test_a_member_without_a_secret_has_no_control_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def is_opened(secret: str) -> bool:
        return ControlEndpoints.from_environment().has_valid_secret(
            f"GET / HTTP/1.1\r\n{SECRET_HEADER}: {secret}\r\n\r\n".encode()
        )

    monkeypatch.delenv(SECRET_FILE_VARIABLE, raising=False)
    assert not is_opened("")
    monkeypatch.setenv(SECRET_FILE_VARIABLE, str(tmp_path / "secret"))
    assert not is_opened("")
    (tmp_path / "secret").write_text("")
    assert not is_opened("")
    (tmp_path / "secret").write_text("sesame\n")
    assert is_opened("sesame")


def test_rules_over_http_reach_a_member_that_is_cut_off(run: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with member(tmp_path) as (_, channel, url), httpx.AsyncClient(base_url=url, timeout=10) as client:
            assert (await client.get("/page")).text == "hello"
            rule = {"pids": list(ME), "incoming": {"is_cut": True}}
            async with httpx.AsyncClient(base_url=url, timeout=10, headers=SECRET) as control:
                answer = await control.put(PATH, content=json.dumps({"rules": [rule], "ttl_s": 60}))
                assert answer.json()["connections"] == 2
                waiting = asyncio.create_task(get(channel, b"k"))
                while not (await control.get(PATH)).json()["held_bytes"]:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                assert not waiting.done()
                shown = (await control.get(PATH)).json()["rules"]
                assert 0 < shown[0]["longest_wait_ms"] < 30_000
                for wrong in ({"rules": [rule], "ttl_s": 0}, {"rules": [{"pid": 1}], "ttl_s": 1}, [1], "{"):
                    refused = await control.put(PATH, content=wrong if wrong == "{" else json.dumps(wrong))
                    assert refused.status_code == 400
                answer = await control.put(PATH, content=json.dumps({"rules": [], "ttl_s": 0}))
                assert answer.json() == {"rules": [], "connections": 0, "held_bytes": 0}
            assert await waiting == b"k"

    run(scenario())
