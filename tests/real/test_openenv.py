"""Runs OpenEnv's own client and verifiers, both unmodified, against `drillyard openenv` from an installed wheel."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest

from drillyard import Environment
from tests.support.episode_seeds import killed_store, repair_calls
from tests.support.http_servers import ThreadingLoopbackServer
from tests.support.openenv_server import run_server

pytestmark = pytest.mark.timeout(1200)

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs/guides/openenv.md").read_text()
GUIDE_URL, GUIDE_MODEL_URL = "http://127.0.0.1:8000", "http://127.0.0.1:8001"
NO_TELEMETRY = {
    "DO_NOT_TRACK": "1",
    "FASTMCP_CHECK_FOR_UPDATES": "off",
    "GRADIO_ANALYTICS_ENABLED": "False",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_OFFLINE": "1",
    "PRIME_RUNS_MODE": "disabled",
}
# Every Python process of a harness loads this. Other programs, such as uv, get a proxy that forwards nothing.
ONLY_LOOPBACK = """
import os, sys

def check(event, arguments):
    if event in ("socket.getaddrinfo", "socket.gethostbyname"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        host = arguments[1][0]
    else:
        return
    if os.fsdecode(host or "localhost") not in ("127.0.0.1", "::1", "localhost"):
        with open(os.environ["OUTSIDE_HOSTS"], "a") as file:
            print(host, file=file)
        raise OSError("only loopback is allowed")

sys.addaudithook(check)
"""
TWO_CLIENTS = """
import asyncio, sys
from openenv import GenericEnvClient
from openenv.core import CallToolAction, ListToolsAction
from openenv.core.env_server.mcp_types import Tool

async def error_of(request):
    try:
        await request
    except RuntimeError as error:
        return str(error)

async def main():
    async with GenericEnvClient(base_url=sys.argv[1]) as one, GenericEnvClient(base_url=sys.argv[1]) as two:
        first, second = await asyncio.gather(one.reset(seed=1), two.reset(seed=1))
        assert first.observation == second.observation
        listed = await one.step(ListToolsAction())
        assert "diagnose" in [Tool(**tool).name for tool in listed.observation["tools"]]
        assert not (await one.step(CallToolAction(tool_name="members"))).observation["is_error"]
        assert (await one.step({"tool": "members"})).observation["is_error"]
        assert (await one.state())["step_count"] == 3
        assert "is not served" in await error_of(two.reset(drill="./mine.toml"))
        async with GenericEnvClient(base_url=sys.argv[1]) as three:
            assert "CAPACITY_REACHED" in await error_of(three.reset())

asyncio.run(main())
"""


def guide_block(language: str) -> str:
    return GUIDE.partition(f"```{language}\n")[2].partition("```")[0]


def install(harness: str) -> Path:
    made = subprocess.run([ROOT / "scripts" / "harness", harness], stdout=subprocess.PIPE, text=True, check=True)
    return Path(made.stdout.strip())


@contextmanager
def serve_http(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    with ThreadingLoopbackServer(handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def run_offline(venv: Path, folder: Path, program: str, *words: str) -> str:
    """Run a harness without the user's settings or keys, and check that it asked for no other host."""
    proxied: list[str] = []

    class Proxy(BaseHTTPRequestHandler):
        def log_request(self, *_: object) -> None:  # every method is answered with "not implemented"
            proxied.append(self.requestline)

    (folder / "sitecustomize.py").write_text(ONLY_LOOPBACK)
    with serve_http(Proxy) as proxy:
        variables = NO_TELEMETRY | dict.fromkeys(("http_proxy", "https_proxy"), proxy)
        variables |= {"no_proxy": "127.0.0.1,localhost", "PYTHONPATH": folder, "OUTSIDE_HOSTS": folder / "outside"}
        variables |= {"HOME": venv.parent / "home", "PATH": f"{ROOT / '.venv/bin'}:{os.environ['PATH']}"}
        variables |= {"UV_CACHE_DIR": venv.parent / "uv", "UV_PYTHON": venv / "bin/python"}
        done = subprocess.run(
            [venv / "bin" / program, *words], cwd=folder, env=variables, capture_output=True, text=True
        )
    assert not proxied
    assert not (folder / "outside").exists(), (folder / "outside").read_text()
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_client_of_openenv(tmp_path: Path) -> None:
    venv = install("openenv")
    with run_server([venv / "bin/drillyard"], tmp_path, "basics", "--max-sessions", "2") as server:
        program = guide_block("python").replace(GUIDE_URL, server.url) + TWO_CLIENTS  # importing OpenEnv is slow
        assert (
            run_offline(venv, tmp_path, "python", "-c", program, server.url)
            == "tikv0 is not serving requests\nTrue 1.0\n"
        )


def scripted_model(reply: Callable[[list[dict[str, Any]]], str]) -> type[BaseHTTPRequestHandler]:
    """Return a streaming Chat Completions handler. `reply` receives what the environment has sent so far."""

    class Model(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            text = reply([json.loads(one["content"]) for one in request["messages"] if one["role"] == "user"])
            choice = {"index": 0, "delta": {"role": "assistant", "content": text}, "finish_reason": "stop"}
            usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
            head = {"id": "reply", "object": "chat.completion.chunk", "created": 0, "model": request["model"]}
            chunk = json.dumps(head | {"choices": [choice], "usage": usage})
            body = f"data: {chunk}\n\ndata: [DONE]\n\n".encode()
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    return Model


def test_verifiers_reports_the_reward_and_no_reward_for_a_void_episode(tmp_path: Path) -> None:
    prose = "Let me look at the alerts."
    calls = [
        (prose, {}),
        ("pages", {"wait_s": 60}),
        ("diagnose", {"cause": "killed", "members": ["tikv0"]}),
        ("wait", {"seconds": 15}),  # so that the reward is not a round number
        ("start", {"member": "tikv0"}),
    ]
    prompts: list[dict[str, Any]] = []

    def reply(received: list[dict[str, Any]]) -> str:
        prompts.append(received[-1])
        if len(prompts) > len(calls):  # the second episode
            (episode,) = server.episodes()
            episode.kill()
        name, arguments = calls[len(received) - 1]
        return prose if name == prose else json.dumps({"tool_name": name, "arguments": arguments})

    venv, turns = install("verifiers"), str(len(calls))
    with (
        run_server(
            [venv / "bin/drillyard"], tmp_path, "store-lost", "--max-steps", turns, "--max-sessions", "1"
        ) as server,
        serve_http(scripted_model(reply)) as model_url,
    ):
        config = guide_block("toml").replace(GUIDE_URL, server.url).replace(GUIDE_MODEL_URL, model_url)
        (tmp_path / "drillyard.toml").write_text(config)
        options = "--max-concurrent", "1", "--env.player.max-turns", turns, "--no-rich"
        run_offline(venv, tmp_path, "vf-eval", "@", "drillyard.toml", *options)

    (traces,) = tmp_path.glob("outputs/*/traces.jsonl")
    graded, void = map(json.loads, traces.read_text().splitlines())
    with Environment("store-lost") as env:
        env.reset(1, calls=calls)
        reward = env.finish().reward
    assert 0 < reward < 1
    assert (graded["ok"], graded["traces"][0]["rewards"]["openenv_reward"]["score"]) == (True, reward)
    assert not void["ok"]
    assert "VOID_EPISODE" in json.dumps(void["errors"])
    assert not any(trace.get("rewards") for trace in void["traces"])
    assert ["tools" in prompt["observation"] for prompt in prompts[:2]] == [True, False]
    assert len(json.dumps(prompts[2])) < 1000  # the tools are not repeated
    assert "store-lost" not in json.dumps(prompts)


def test_verifiers_reports_the_reward_of_a_generated_episode(tmp_path: Path) -> None:
    seed, store = killed_store()

    def reply(received: list[dict[str, Any]]) -> str:
        name, arguments = repair_calls(store)[len(received) - 1]
        return json.dumps({"tool_name": name, "arguments": arguments})

    venv = install("verifiers")
    with (
        run_server([venv / "bin/drillyard"], tmp_path, "episode-1") as server,
        serve_http(scripted_model(reply)) as model_url,
    ):
        config = guide_block("toml").replace(GUIDE_URL, server.url).replace(GUIDE_MODEL_URL, model_url)
        (tmp_path / "drillyard.toml").write_text(config.replace("{ seed = 1 }, { seed = 2 }", f"{{ seed = {seed} }}"))
        run_offline(venv, tmp_path, "vf-eval", "@", "drillyard.toml", "--no-rich")

    (traces,) = tmp_path.glob("outputs/*/traces.jsonl")
    graded = json.loads(traces.read_text())
    assert (graded["ok"], graded["traces"][0]["rewards"]["openenv_reward"]["score"]) == (True, 1)
