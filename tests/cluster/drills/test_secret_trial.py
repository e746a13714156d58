"""Run a trial with a human operator and check that no interface reveals the true cause until the trial ends."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any

import httpx
import psutil
import pytest

from drillyard.api import Yard
from drillyard.cli import exit_codes
from drillyard.errors import Misuse
from drillyard.load import progress_files
from tests.support.shell import CLI, PATIENCE_S, Shell
from tests.support.waiting import until

DRILL = """
format = 2
title = "Quokka title"
evidence = "Quokka evidence."
repair = "Quokka repair."
closing = ["repaired"]
[setup]
pd = 1
regions = 1
[load]
rate = 10
keys = 20
[[phases]]
after_s = 1
faults = [{ kind = "kill", target = "tikv1", truth = { causes = ["killed"] } }]
[page]
key = "store-down/tikv1"
text = "tikv1 does not serve"
when = {}
[objective]
holds_s = 2
[goal]
repaired = true
[[solutions]]
name = "start it"
steps = [{ action = "start", member = "tikv1" }]
"""
SEED = "918273645"
# Text that would reveal the drill, the cause, its effect on the data, the fix or the injected fault.
SECRETS = ("quokka", SEED, '"killed"', "cause: killed", "(killed)", "no data is lost", "start tikv1", "kill tikv1")
SECRETS += ("kill on tikv1", "in effect", 'kind="kill"')
READ_ONLY_COMMANDS = [
    ("verify",),
    ("verify", "--json"),
    ("status",),
    ("diagnose",),
    ("logs", "--json"),
    ("act", "clients"),
]
REFUSED = [
    ("fault", "list"),
    ("fault", "heal", "--all", "--json"),
    ("fault", "add", "kill", "tikv1"),
    ("reset", "--delete-data"),
    ("pause", "tikv1"),
]


@pytest.fixture
def yard(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path / "home")
    yield shell
    shell.clear()


def assert_no_secrets(surface: object, text: str) -> None:
    assert [secret for secret in SECRETS if secret in text.lower()] == [], (surface, text[:4000])


def read_until(stream: IO[str] | None, words: str) -> str:
    assert stream is not None
    text = ""
    while words not in text:
        line = stream.readline()
        assert line, f"{words!r} did not appear in the output: {text}"
        text += line
    return text


def poll_until(fetch: Callable[[], Any], predicate: Callable[[Any], object]) -> Any:
    [answer] = until(lambda: predicate(found := fetch()) and [found], lambda: str(fetch()), PATIENCE_S, interval_s=0.2)
    return answer


@contextmanager
def running(yard: Shell, *words: str) -> Iterator[subprocess.Popen[str]]:
    with yard.begin(*words) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=PATIENCE_S)


def check_commands(yard: Shell) -> None:
    [tape] = (yard.home / "tapes").glob("*.jsonl")
    commands = [(*words, "--name", "drill") for words in (*READ_ONLY_COMMANDS, *REFUSED)] + [
        ("drill", "grade", str(tape))
    ]
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda words: yard(*words), commands))
    for words, ran in zip(commands, results, strict=True):
        assert_no_secrets(words, ran.out + ran.err)
    assert "tikv1" in results[0].err, "the failed health check should be visible"
    assert "SIGKILL" in results[2].out, "the process state should be visible"
    assert all(ran.code != exit_codes.OK for ran in results[len(READ_ONLY_COMMANDS) :])
    [bundle] = (yard.home / "deployments/drill/evidence").glob("*-diagnosis")
    for path in bundle.rglob("*.*"):
        assert_no_secrets(path, path.read_text(errors="replace").replace('"killed": false', ""))


async def check_api_and_mcp(yard: Shell) -> None:
    from mcp import Client, StdioServerParameters

    cluster = Yard(yard.home).cluster("drill")
    trouble = (await cluster.verify()).trouble
    assert trouble is not None
    assert (trouble.cause, trouble.next_command) == (None, "")
    for call in (cluster.faults, cluster.heal):
        with pytest.raises(Misuse, match="a trial is running"):
            await call()
    server = StdioServerParameters(command=CLI[0], args=[*CLI[1:], "mcp", "--name", "drill"], env=yard.env)
    async with Client(server) as client:
        assert_no_secrets("mcp", str(client.instructions))
        for tool in ("members", "clients", "rolling_restart"):
            assert_no_secrets(tool, str(await client.call_tool(tool, {})))


def check_processes_and_files(yard: Shell, trial: subprocess.Popen[str]) -> None:
    """Assert that no process command line or file name reveals a secret.

    The fault guard and the keeper are detached from the trial process, so they are found by the home directory in
    their arguments.
    """
    own = psutil.Process(trial.pid)
    family = {process.pid for process in (own, *own.children(recursive=True))}
    lines = {one.pid: " ".join(one.info["cmdline"] or ()) for one in psutil.process_iter(["cmdline"])}
    ours = "\n".join(line for pid, line in lines.items() if pid in family or str(yard.home) in line)
    assert all(words in ours for words in ("drill run", "drillyard.faults.guard", "drillyard.load"))
    assert_no_secrets("processes", ours)
    assert_no_secrets("files", "\n".join(map(str, yard.home.rglob("*"))))


def test_true_cause_is_hidden_until_the_trial_ends(yard: Shell, tmp_path: Path) -> None:
    path = tmp_path / "quokka.toml"
    path.write_text(DRILL)
    earlier: dict[str, Any] = {
        "kind": "second",
        "at": time.time(),
        "operations": 0,
        "failed": 137,
        "p50_ms": None,
        "p99_ms": None,
    }
    progress_files.create_load_file(yard.home / "loads", "drill.", progress_files.SUFFIX).write_text(
        json.dumps(earlier) + "\n"
    )
    with ExitStack() as stack:
        trial = stack.enter_context(running(yard, "drill", "run", str(path), "--operator", "human", "--seed", SEED))
        rules = read_until(trial.stderr, "--nothing-wrong")
        assert "You are on call" in rules
        assert_no_secrets("terminal", rules + read_until(trial.stdout, "tikv1 does not serve"))

        web = stack.enter_context(running(yard, "web", "--name", "drill"))
        watch = stack.enter_context(running(yard, "watch", "--name", "drill", "--metrics", "0", "--json"))
        http = stack.enter_context(httpx.Client(trust_env=False, timeout=PATIENCE_S))
        page, metrics = read_until(web.stdout, "http").split()[-1], read_until(watch.stderr, "http").split()[-1]
        assert_no_secrets("watch", read_until(watch.stdout, "store-down/tikv1"))
        scraped = poll_until(lambda: http.get(metrics), lambda answer: answer.is_success).text
        assert_no_secrets("metrics", scraped)
        watch.send_signal(signal.SIGINT)

        def state() -> Any:
            return http.get(f"{page}state").json()

        shown = poll_until(state, lambda found: found.get("trial") and found["load"] and "offers" in found["head"])
        assert_no_secrets("dashboard", json.dumps(shown))
        assert shown["head"]["tone"] != "good"
        assert (shown["head"]["offers"], shown["trial"]["may_answer"]) == ([], True)
        assert [one["text"] for one in shown["trial"]["tickets"]] == ["tikv1 does not serve"]
        assert shown["load"][0][0] > earlier["at"] + 0.1, "an earlier cluster's workload should not be shown"
        check_processes_and_files(yard, trial)
        check_commands(yard)
        asyncio.run(check_api_and_mcp(yard))

        named = {"name": "diagnose", "arguments": {"cause": "killed", "members": ["tikv1"]}}
        assert http.post(f"{page}answer", json=named).is_success
        poll_until(state, lambda found: found["trial"]["answers"] == {"tikv1": "killed"})
        assert "cluster owner: " in yard("drill", "answer", "--ask-consent", "replace", "member=tikv1").out
        assert yard("start", "tikv1", "--name", "drill").code == exit_codes.OK
        with http.stream("GET", f"{page}events") as events:
            assert http.post(f"{page}answer", json={"name": "done"}).is_success
            updates = events.read().decode()
        assert "no member is running" not in updates
        assert "Quokka evidence." in updates.split('\n\ndata: {"result"')[-1], "the page should end on the report"
        end = read_until(trial.stdout, "drill report")
        assert (web.wait(PATIENCE_S), read_until(web.stdout, "\n")[:17]) == (exit_codes.OK, "the trial is over")
    for words in ("diagnosis: passed", "drill: quokka", "evidence: Quokka evidence.", "repair: Quokka repair."):
        assert words in end
