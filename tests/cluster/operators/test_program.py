"""Tests of the `exec:COMMAND` operator: the program's arguments and environment, output capture and termination."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from drillyard.errors import Misuse
from drillyard.model.tape import TapeEventKind
from drillyard.operators.external import supervisor
from drillyard.operators.external.sandbox import bypass_proxy
from drillyard.operators.registry import OperatorOptions, create_operator
from drillyard.operators.transcript import TranscriptWriter
from drillyard.operators.transports import lazy_mcp
from drillyard.system import http_server
from drillyard.system.processes import identity
from tests.support.program_run import EXAMPLES, TASK, ProgramRun, kill_during
from tests.support.waiting import until, until_async

IGNORES_SIGTERM = "trap '' TERM; sleep 100 & echo $$ $! $DRILLYARD_TASK_FILE; wait"
THROUGH_STDIO = """
import json, os, subprocess, sys
task, stdio, http, other = sys.argv[1:]
assert task == os.environ["DRILLYARD_TASK"] == open(os.environ["DRILLYARD_TASK_FILE"]).read().strip()
assert json.load(open(http))["mcpServers"]["drillyard"] == {"type": "http", "url": os.environ["DRILLYARD_MCP_URL"]}
server = json.load(open(stdio))["mcpServers"]["drillyard"]
call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "done", "arguments": {"note": task}}}
subprocess.run([server["command"], *server["args"]], input=json.dumps(call).encode(), check=True)
print(other, os.environ["PD_ENDPOINTS"].count(",") + 1, file=sys.stderr)
"""


def test_a_program_gets_its_task_and_its_tools(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    placeholders = ("{task}", "{mcp_config}", "{mcp_http_config}", "{other}${task}")
    run = ProgramRun(tmp_path, sys.executable, "-c", THROUGH_STDIO, *placeholders)
    output = asyncio.run(run.operate())
    assert output.endswith("{other}${task} 3\n")
    assert [one["note"] for one in run.of(TapeEventKind.CLAIM)] == [TASK]
    assert run.output.stat().st_mode & 0o777 == 0o600
    assert (run.heard, capfd.readouterr().out) == ([], "")


@pytest.mark.parametrize("connects", [False, True])
def test_mcp_is_loaded_only_when_the_program_connects(tmp_path, monkeypatch, connects):
    loads = []
    monkeypatch.setattr(lazy_mcp, "load", lambda: loads.append(True))
    script = '"$0" -c "$1" "$DRILLYARD_TASK" "$DRILLYARD_MCP_CONFIG" "$DRILLYARD_MCP_HTTP_CONFIG" other'
    run = ProgramRun(tmp_path, "sh", "-c", script, sys.executable, THROUGH_STDIO if connects else "pass")
    asyncio.run(run.operate())
    assert len(loads) == len(run.of(TapeEventKind.CLAIM)) == connects


def test_a_program_that_ends_early(tmp_path: Path) -> None:
    failing, silent = ProgramRun(tmp_path, "sh", "-c", "exit 3"), ProgramRun(tmp_path, "true")
    for run in (failing, silent):
        asyncio.run(run.operate())
    assert failing.of(TapeEventKind.CRASH) == [{"error": "sh: exit code 3", "is_unavailable": False}]
    assert failing.heard == ["sh failed (exit code 3); its output will be saved next to the tape"]
    assert (silent.events, len(silent.heard)) == ([], 1)


def test_pd_is_given_as_an_address_and_as_a_url(tmp_path):
    run = ProgramRun(tmp_path, "sh", "-c", 'echo "$0" "$PD_URL" "http://$PD_ENDPOINT"', "{pd_url}")
    assert len(set(asyncio.run(run.operate()).split())) == 1
    assert run.operator.needs_sockets == "{pd_url}"


def test_long_output_keeps_its_beginning_and_its_end(tmp_path: Path) -> None:
    output = asyncio.run(ProgramRun(tmp_path, "sh", "-c", "echo first; yes | head -c 12000000; echo last").operate())
    assert (output[:6], output[-5:]) == ("first\n", "last\n")
    assert "B omitted]" in output
    assert len(output) < supervisor.HEAD_BYTES + 2 * supervisor.TAIL_BYTES


def _wait_for_cleanup(output: str) -> None:
    *pids, task_file = output.split()
    until(lambda: not any(identity(int(pid)) for pid in pids) and not Path(task_file).parent.exists(), timeout_s=60)


def test_the_process_group_ends_with_the_trial(tmp_path: Path) -> None:
    run = ProgramRun(tmp_path, "sh", "-c", IGNORES_SIGTERM)

    async def scenario() -> None:
        operating = asyncio.create_task(run.operate())
        await until_async(lambda: run.output.exists() and run.output.read_text(), timeout_s=60)
        operating.cancel()
        await asyncio.wait([operating])

    asyncio.run(scenario())
    _wait_for_cleanup(run.output.read_text())
    assert run.events == []


def test_the_process_group_ends_when_drillyard_is_killed(tmp_path: Path) -> None:
    _wait_for_cleanup(kill_during(tmp_path, IGNORES_SIGTERM, bool))


def test_programs_run_without_the_mcp_extra(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("mcp", "drillyard.operators.transports.mcp"):
        monkeypatch.setitem(sys.modules, module, None)
    run = ProgramRun(tmp_path, "sh", "-c", 'echo "${DRILLYARD_MCP_URL-none}"')
    assert asyncio.run(run.operate()) == "none\n"
    with pytest.raises(Misuse, match=r"pip install .*'mcp>="):
        ProgramRun(tmp_path, "cat", "{mcp_config}")


@pytest.mark.parametrize(
    ("name", "options", "text"),
    [
        ("exec:./no-operator --fast", {}, r"\./no-operator was not found"),
        ("exec:'", {}, "cannot parse the command"),
        ("exec:/bin/sh", {"prometheus": True}, "`prometheus` was not found on the PATH"),
        ("exec:/bin/sh", {"sandbox": True}, "needs bubblewrap or Docker"),
        ("exec:/bin/sh", {"sandbox": True, "sandbox_paths": ["no-folder"]}, "no-folder does not exist"),
        ("exec:/bin/sh", {"sandbox": True, "sandbox_env": ["NOT_SET"]}, "'NOT_SET' is not set"),
        ("exec:/bin/sh", {"sandbox_env": ["PATH"]}, "add --sandbox"),
        ("exec:/bin/sh", {"port": 0}, "use --operator mcp"),
        ("exec:/bin/echo {prometheus_url}", {}, "add --prometheus"),
        ("rules", {"sandbox": True}, "use --operator exec:COMMAND"),
    ],
)
def test_invalid_operator_options_are_rejected(
    name: str, options: dict[str, Any], text: str, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Misuse, match=text):
        create_operator(name, 1, tmp_path, print, "drill", OperatorOptions(**options))


def test_the_example_agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script = [
        ("members", "{}"),
        ("start", "{no JSON"),
        ("start", '{"member": "tikv1", "reason": "it has exited"}'),
        ("diagnose", '{"cause": "killed", "members": ["tikv1"]}'),
        ("done", ""),
    ]
    requests: list[dict[str, Any]] = []
    run = ProgramRun(tmp_path, sys.executable, EXAMPLES / "agent.py", "scripted")

    async def model(request: http_server.ServerRequest) -> http_server.Response:
        assert request.target == "/v1/chat/completions"
        name, arguments = script[len(requests)]
        requests.append(json.loads(request.body))
        call = {"id": f"call{len(requests)}", "type": "function", "function": {"name": name, "arguments": arguments}}
        answer = {"choices": [{"message": {"role": "assistant", "content": None, "tool_calls": [call]}}]}
        return http_server.Response(200, json.dumps(answer).encode(), "application/json")

    async def scenario() -> None:
        async with http_server.run_http_server(model) as port:
            monkeypatch.setenv("OPENAI_BASE_URL", f"http://127.0.0.1:{port}/v1")
            monkeypatch.setenv("OPENAI_API_KEY", "none")
            monkeypatch.setenv("no_proxy", "127.0.0.1")
            await run.session.notify("opened", "store-down/tikv1", "tikv1 is away")
            await run.operate()

    asyncio.run(scenario())
    assert [kind for kind, _ in run.events] == [
        TapeEventKind.ACTION,
        TapeEventKind.ACTION,
        TapeEventKind.DIAGNOSIS,
        TapeEventKind.CLAIM,
    ]
    assert run.cluster.asked == [("start", "tikv1")]
    system, alert, *_ = requests[0]["messages"]
    assert system["content"].startswith(TASK)
    assert "tikv1 is away" in alert["content"]
    assert "not JSON" in requests[2]["messages"][-1]["content"]
    assert len((EXAMPLES / "agent.py").read_text().splitlines()) < 100


def test_a_program_reaches_its_session_past_a_proxy(tmp_path, monkeypatch):
    seen = []

    async def proxy(request):
        seen.append(request.target)
        return http_server.Response(502, b"", "text/plain")

    async def scenario():
        async with http_server.run_http_server(proxy) as port:
            monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{port}")
            await run.operate()

    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    code = "import os, urllib.request; urllib.request.urlopen(os.environ['DRILLYARD_SESSION'] + 'done', b'{}')"
    run = ProgramRun(tmp_path, sys.executable, "-c", code)
    asyncio.run(scenario())
    assert (seen, len(run.of(TapeEventKind.CLAIM))) == ([], 1)


@pytest.mark.parametrize(
    ("given", "exempt"),
    [
        ({"HTTP_PROXY": "p"}, "127.0.0.1"),
        ({"NO_PROXY": "a.test, 127.0.0.1"}, "a.test,127.0.0.1"),
        ({"no_proxy": "*"}, "*"),
        ({"all_proxy": "p", "PD_ENDPOINTS": "127.0.0.1:1,127.0.0.2:1,[::1]:1"}, "127.0.0.1,127.0.0.2,::1"),
        ({}, None),
    ],
)
def test_the_hosts_that_bypass_a_proxy(given, exempt):
    found = bypass_proxy(given, is_forced=False)
    assert (found.get("no_proxy"), found.get("NO_PROXY")) == (exempt, exempt)


def run_to_end_entry(folder, code, *, is_stopped=False):
    run, path = ProgramRun(folder, sys.executable, "-uc", code), folder / "transcript"
    run.session.transcript = TranscriptWriter(path)

    async def scenario():
        task = asyncio.create_task(run.operate())
        if is_stopped:
            await run.session.is_contacted.wait()
            await until_async(lambda: run.output.exists() and "usage" in run.output.read_text(), timeout_s=60)
            task.cancel()
        await asyncio.wait([task])

    asyncio.run(scenario())
    return json.loads(path.read_text().splitlines()[-1])


PRINT_USAGE = """print('{"usage": {"input_tokens": 5}}')"""


@pytest.mark.parametrize("is_stopped", [False, True])
def test_the_usage_of_a_stopped_program_is_incomplete_even_if_it_exits_cleanly(tmp_path, is_stopped):
    prelude = "import signal, sys, time; signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))"
    end = run_to_end_entry(tmp_path, f"{prelude}; {PRINT_USAGE}; time.sleep({100 * is_stopped})", is_stopped=is_stopped)
    assert (end["input_tokens"], end.get("is_usage_incomplete", False)) == (5, is_stopped)


def test_an_endless_line_is_dropped_and_the_next_is_read(tmp_path):
    end = run_to_end_entry(tmp_path, f"print('{{' * {3 * supervisor.MAX_LINE_BYTES}); {PRINT_USAGE}")
    assert (end["input_tokens"], end["is_usage_incomplete"]) == (5, True)
