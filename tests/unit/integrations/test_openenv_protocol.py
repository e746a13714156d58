"""Tests the OpenEnv server over real sockets, with environments that run no trial."""

from __future__ import annotations

import asyncio
import json
import resource
from contextlib import asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidStatus

from drillyard.drills import catalogue
from drillyard.errors import Misuse
from drillyard.inputs.limits import MAX_WEBSOCKET_BYTES
from drillyard.integrations.openenv import messages
from drillyard.integrations.openenv.served_drills import ServedDrills
from drillyard.integrations.openenv.server import ServerLimits, create_app, serve
from drillyard.integrations.openenv.session import Session
from drillyard.system.asgi_server import open_listener
from drillyard.training.environment import VoidTrial
from drillyard.training.steps import Step, parse_calls
from tests.support.waiting import until_async

REASON = "tikv1 could not be killed"
VOID_SEED = 13
TOOLS = [{"name": "done", "description": "", "input_schema": {}}]


class FakeEnvironment:
    """The tools `done`, `break` and `hang` end the episode, make it void, and never return."""

    tools = TOOLS

    def __init__(self, drill):
        self.drill, self.seed, self.calls, self.grade, self.is_closed = drill, None, [], None, False

    async def reset(self, seed, *, calls):
        self.seed, self.calls = seed, parse_calls(calls)
        if seed == VOID_SEED:
            self._end(None)
            raise VoidTrial(REASON)
        return "the task"

    async def step(self, name, arguments):
        self.calls.append((name, arguments))
        if name == "hang":
            await asyncio.Event().wait()
        if name in ("done", "break"):
            self._end(0.75 if name == "done" else None)
        return Step("a result", is_error=not name)

    async def finish(self):
        self._end(-0.5)
        return Step("over")

    async def close(self):
        self.is_closed = True

    def _end(self, reward):
        self.grade = self.grade or SimpleNamespace(reward=reward, reasons=(REASON,))


class FakeDrills(ServedDrills):
    def __init__(self):
        self.created, self.notices = [], []
        super().__init__(["store-lost", "store-full"], self.notices.append)
        self.created.clear()

    def create_environment(self, name):
        self.created.append(FakeEnvironment(name))
        return self.created[-1]


def reset(**options):
    return json.dumps({"type": "reset", "data": options})


def step(action):
    return json.dumps({"type": "step", "data": action})


def call(name):
    return step({"tool_name": name})


STATE = '{"type": "state"}'


def converse(*texts, max_steps=None):
    """Return the drills, and the data of a session's responses."""
    drills = FakeDrills()
    session = Session(drills, max_steps, drills.notices.append)

    async def run():
        return [json.loads(json.dumps(await session.answer(text)))["data"] for text in texts]

    return drills, asyncio.run(run())


def test_the_reward_comes_with_the_last_step_only():
    _, (first, middle, last, state) = converse(reset(episode_id="a"), call("logs"), call("done"), STATE)
    assert first == {"observation": {"task": "the task", "tools": TOOLS}, "reward": None, "done": False}
    assert middle == {"observation": {"result": "a result", "is_error": False}, "reward": None, "done": False}
    assert (last["reward"], last["done"]) == (0.75, True)
    assert state == {"episode_id": "a", "step_count": 2, "done": True, "is_void": False}


def test_finish_and_the_step_limit_grade_the_episode():
    assert converse(reset(), step({"type": "finish"}))[1][-1]["reward"] == -0.5
    _, responses = converse(reset(), call("logs"), step({"type": "list_tools"}), max_steps=2)
    assert [one["reward"] for one in responses] == [None, None, -0.5]


@pytest.mark.parametrize(
    "text",
    [
        *map(step, ({}, None, [1], {"tool_name": 1}, {"tool_name": "logs", "member": "pd0"}, {"type": "reset"})),
        step({"type": "other", "tool_name": "done"}),
        '{"type": "step", "data": ' + "[" * 200_000 + "]" * 200_000 + "}",
    ],
    ids=range(8),
)
def test_a_malformed_action_is_an_error_observation_and_takes_a_turn(text):
    drills, (_, response) = converse(reset(), text)
    assert response["observation"] == {"result": messages.MALFORMED_ACTION, "is_error": True}
    assert drills.created[0].calls == [messages.MALFORMED_CALL]


@pytest.mark.parametrize("texts", [(reset(seed=VOID_SEED, drill="store-full"),), (reset(seed=1), call("break"))])
def test_a_void_episode_is_an_error_whose_reason_only_the_server_prints(texts):
    drills, responses = converse(*texts, step({"type": "finish"}), STATE)
    assert [one.get("code") for one in responses[-3:-1]] == ["VOID_EPISODE"] * 2
    assert responses[-1]["is_void"]
    assert drills.notices == [f"void: store-full with seed {drills.created[0].seed}: {REASON}"]
    assert REASON not in json.dumps(responses)
    assert "store-full" not in json.dumps(responses)


def test_the_seed_chooses_the_drill_unless_it_is_named():
    drills, _ = converse(reset(seed=2), reset(seed=3), reset(seed=3, drill="store-lost"))
    assert [one.drill for one in drills.created] == ["store-lost", "store-full", "store-lost"]
    assert [one.is_closed for one in drills.created] == [True, True, False]


def test_reset_replays_actions_and_pairs():
    earlier = [{"tool_name": "a", "arguments": {"b": 1}}, {"type": "list_tools"}, {"x": 1}, ["c", "{}"]]
    drills, _ = converse(reset(calls=earlier))
    assert drills.created[0].calls == [("a", {"b": 1}), messages.MALFORMED_CALL, ("c", "{}")]


@pytest.mark.parametrize(
    "options",
    [
        *({"drill": name} for name in ("port-taken", str(catalogue.TEMPLATE), "\ud800", 1)),
        *({"seed": seed} for seed in (-1, "1", True, 1.5, 10**30)),
        *({"calls": calls} for calls in ("a", [1], [{"type": "finish"}])),
        {"sead": 1},
        {"\ud800": 1},
    ],
    ids=range(14),
)
def test_an_invalid_reset_leaves_no_episode(options):
    _, responses = converse(reset(), reset(**options), call("done"))
    assert [one["code"] for one in responses[1:]] == ["VALIDATION_ERROR", "SESSION_ERROR"]


def test_invalid_messages_do_not_end_the_session():
    _, (*errors, tools) = converse("{", b"\xff", "[]", '{"type": "mcp"}', step({"type": "list_tools"}))
    assert [one["code"] for one in errors] == ["INVALID_JSON"] * 2 + ["UNKNOWN_TYPE"] * 2
    assert tools["observation"] == {"tools": TOOLS}


def test_suites_and_files_are_served_by_name(tmp_path):
    for folder in "ab":
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "mine.toml").write_text(f"{catalogue.read_source('store-lost')}\n# {folder}")
    drills = ServedDrills([str(tmp_path / "a"), "basics", "store-lost"], print)
    assert drills.names == ("mine", *catalogue.names("basics"))
    assert drills.first_tools[0].keys() == TOOLS[0].keys()
    with pytest.raises(Misuse, match="two drills have the name mine"):
        ServedDrills([str(tmp_path / "a"), str(tmp_path / "b" / "mine.toml")], print)
    with pytest.raises(Misuse, match="did you mean store-lost"):
        ServedDrills(["store-lots"], print)


@asynccontextmanager
async def serving(max_sessions=1, idle_s=60, admission_s=30):
    drills, ready = FakeDrills(), asyncio.Future()
    limits = ServerLimits(max_sessions, idle_s, admission_s=admission_s)
    task = asyncio.create_task(serve(drills, limits, ("127.0.0.1", 0), ready.set_result, drills.notices.append))
    await asyncio.wait((task, ready), return_when=asyncio.FIRST_COMPLETED)
    url = task.result() if task.done() else ready.result()
    try:
        yield drills, lambda **more: connect(f"ws{url.removeprefix('http')}/ws", proxy=None, **more)
    finally:
        task.cancel()
        await asyncio.wait([task])
    assert all(one.is_closed for one in drills.created)


async def ask(socket, text):
    await socket.send(text)
    return json.loads(await socket.recv())["data"]


def test_a_session_past_the_limit_is_rejected():
    async def run():
        async with serving(2, admission_s=0.01) as (_, open_session), open_session() as one, open_session() as two:
            await ask(one, reset())
            await one.send(call("hang"))
            assert not (await ask(two, reset()))["done"]
            async with open_session() as three:
                refusal = json.loads(await three.recv())["data"]
            assert refusal["code"] == "CAPACITY_REACHED"
            assert "limit of 2 sessions" in refusal["message"]

    asyncio.run(run())


def test_a_place_is_freed_however_its_client_leaves():
    async def run():
        async with serving() as (drills, open_session):
            async with open_session() as vanishing:
                await ask(vanishing, reset())
                await vanishing.send(call("hang"))
                await until_async(lambda: drills.created[0].calls)
                vanishing.transport.abort()
            for last in ('{"type": "close"}', call("x" * MAX_WEBSOCKET_BYTES)):
                async with open_session() as socket:
                    assert not (await ask(socket, reset()))["done"]
                    with pytest.raises(ConnectionClosed):
                        await ask(socket, last)
            await until_async(lambda: [one.is_closed for one in drills.created] == [True] * 3)

    asyncio.run(run())


def test_an_idle_session_is_closed():
    async def run():
        async with serving(idle_s=0.01) as (_, open_session):
            for _ in range(2):
                async with open_session() as socket:
                    assert "was idle" in json.loads(await socket.recv())["data"]["message"]

    asyncio.run(run())


def test_a_web_page_cannot_open_a_session():
    async def run():
        async with serving() as (_, open_session):
            with pytest.raises(InvalidStatus, match="403"):
                await open_session(origin="http://localhost:3000")

    asyncio.run(run())


@pytest.mark.parametrize(
    ("is_local", "headers", "status"),
    [
        *((True, {"host": host}, 200) for host in ("127.0.0.1:1", "LOCALHOST", "[::1]:1")),
        *((True, {"host": host}, 403) for host in ("site.test", "localhost.site.test:1", "[", "")),
        (True, {"host": "localhost", "origin": "null"}, 403),
        (False, {"host": "trainer.test"}, 200),
        (False, {"host": "site.test", "origin": "http://site.test"}, 403),
    ],
)
def test_host_and_origin_are_checked(is_local, headers, status):
    async def run():
        app = create_app(FakeDrills(), ServerLimits(1, 1), print, is_local=is_local)
        return await httpx.ASGITransport(app).handle_async_request(
            httpx.Request("GET", "http://localhost/schema", headers=headers)
        )

    assert asyncio.run(run()).status_code == status


def test_an_empty_host_does_not_mean_every_address():
    with pytest.raises(Misuse, match="cannot listen"):
        open_listener(0, "")


def test_the_open_file_limit_must_allow_every_session(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 256))
    with pytest.raises(Misuse, match="ulimit -n 416"):
        asyncio.run(serve(FakeDrills(), ServerLimits(128, 1), ("127.0.0.1", 0), print, print))
