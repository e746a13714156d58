"""Tests `drillyard openenv` with real episodes."""

from __future__ import annotations

import json
import signal

import psutil
import pytest
from websockets.sync.client import connect

from drillyard import Environment
from tests.support.episode_seeds import killed_store, repair_calls
from tests.support.openenv_server import is_running, run_server, scratch_directories
from tests.support.shell import CLI
from tests.support.waiting import until

SEED = 987_654


def open_session(server):
    return connect(f"ws{server.url.removeprefix('http')}/ws", proxy=None)


def ask(socket, kind, **data):
    socket.send(json.dumps({"type": kind, "data": data}))
    return json.loads(socket.recv())["data"]


def test_an_episode_and_its_branch_equal_those_of_environment(tmp_path):
    with run_server(CLI, tmp_path, "basics") as server, open_session(server) as one, open_session(server) as two:
        seen = [ask(one, "reset", seed=SEED, drill="store-lost")]
        actions = [{"tool": "pages"}, {"tool_name": "pages", "arguments": {"wait_s": 60}}]
        seen += [ask(one, "step", **action) for action in actions]
        (member,) = seen[-1]["observation"]["result"][0]["members"]
        seen.append(ask(two, "reset", seed=SEED, drill="store-lost", calls=actions))
        repair = {"tool_name": "start", "arguments": {"member": member}}
        ends = [[ask(each, "step", **repair), ask(each, "step", type="finish")] for each in (one, two)]
        seen += [*ends[0], ask(one, "state")]
    with Environment("store-lost") as env:
        env.reset(SEED, calls=[("", {}), ("pages", {"wait_s": 60}), ("start", {"member": member})])
        assert ends[0][-1]["reward"] == env.finish().reward > 0
    assert ends[0] == ends[1]
    assert seen[1]["observation"]["is_error"]
    assert "store-lost" not in json.dumps(seen)
    assert str(SEED) not in json.dumps(seen)


def test_a_generated_episode_ends_by_itself_with_its_reward(tmp_path):
    seed, store = killed_store()
    with run_server(CLI, tmp_path, "episodes") as server, open_session(server) as socket:
        ask(socket, "reset", seed=seed, drill="episode-1")
        steps = (ask(socket, "step", tool_name=name, arguments=arguments) for name, arguments in repair_calls(store))
        assert next(step for step in steps if step["done"])["reward"] == 1


def test_a_lost_process_makes_the_episode_void(tmp_path):
    with run_server(CLI, tmp_path, "store-lost") as server, open_session(server) as socket:
        ask(socket, "reset", seed=1)
        (episode,) = server.episodes()
        episode.kill()
        assert ask(socket, "step", tool_name="members")["code"] == "VOID_EPISODE"
        assert "void: store-lost with seed 1: the trial process was killed" in server.errors.read_text()
        assert ask(socket, "reset", seed=1)["observation"]["task"]


def test_a_client_that_leaves_during_a_long_step_frees_its_place(tmp_path):
    with run_server(CLI, tmp_path, "shift-1", "--max-sessions", "1") as server:
        with open_session(server) as socket:
            ask(socket, "reset", seed=1)
            (episode,) = server.episodes()
            socket.send(json.dumps({"type": "step", "data": {"type": "finish"}}))
        until(lambda: not is_running(episode), "the episode to stop")
        with open_session(server) as socket:
            assert ask(socket, "state")["step_count"] == 0


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], ids=lambda one: one.name)
def test_nothing_is_left_when_the_server_stops(tmp_path, stop):
    with run_server(CLI, tmp_path, "store-lost") as server, open_session(server) as socket:
        ask(socket, "reset", seed=1)
        processes = psutil.Process(server.process.pid).children(recursive=True)
        (directory,) = scratch_directories(*server.episodes())
        server.process.send_signal(stop)
        assert server.process.wait() == (-stop if stop == signal.SIGKILL else 128 + stop)
        until(lambda: not any(map(is_running, processes)), "the server's processes to exit")
    assert not directory.exists()
    assert list(tmp_path.iterdir()) == [server.errors]
    assert server.errors.read_text() == ""
