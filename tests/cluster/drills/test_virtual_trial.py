"""Trials on virtual time are deterministic, pause while the operator thinks, and can be verified by replay."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from mcp import Client

from drillyard.api import Yard
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.run import grade_tape
from drillyard.errors import Misuse
from drillyard.load.control import LoadFailed, RunningLoad
from drillyard.model.tape import ActionEvent, CallEvent, CrashEvent, FaultEvent, StateEvent, events_of_type
from drillyard.operators.registry import OperatorOptions, create_operator
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(900)
SHORT = catalogue.TEMPLATE.read_text().replace("[6, 10]", "2").replace("holds_s = 10", "holds_s = 3")
TIMELINE_KINDS = ("fault", "incident", "consent", "action", "claim")
QUIET_FAILOVER = """
format = 2
title = "A store is killed"
allowance_s = 5
closing = ["repaired"]
targets = { victim = "any tikv" }
phases = [{ after_s = 5, faults = [{ kind = "kill", target = "{victim}", truth = { causes = ["killed"] } }] }]
page = { key = "store-gone", text = "A store is gone." }
solutions = [{ name = "start it", steps = [{ action = "start", member = "{victim}" }] }]
"""
READER = """
import json, os, time, urllib.request

def ask(path, body=None):
    time.sleep(float(os.environ["THINKS_S"]))
    data = None if body is None else json.dumps(body).encode()
    return json.load(urllib.request.urlopen(os.environ["DRILLYARD_SESSION"] + path, data))

assert "PD_ENDPOINT" not in os.environ and "Simulated time is paused" in os.environ["DRILLYARD_TASK"]
while not (pages := ask("pages")["pages"]):
    pass
[gone] = pages[0]["members"]
for name in ("members", "stores", "regions", "clients", "config", "schedulers", "pd-members"):
    ask(f"act/{name}", {})
for name in ("logs", "host", "ping"):
    ask(f"act/{name}", {"member": gone})
ask("act/metrics", {"member": "pd0", "match": "_"})
ask("diagnose", {"cause": "killed", "members": [gone]})
ask("act/start", {"member": gone})
ask("wait", {"seconds": 5})
ask("done", {})
time.sleep(float(os.environ["THINKS_S"]))
print("my last words")
raise SystemExit(1)
"""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "home"))
    return tmp_path / "home"


@pytest.fixture
def short(tmp_path):
    (tmp_path / "mine.toml").write_text(SHORT)
    return str(tmp_path / "mine.toml")


def command(*words):
    return [sys.executable, "-m", "drillyard", "drill", *map(str, words)]


def drill(*words, code=0, **variables):
    done = subprocess.run(
        command(*words, "--json"), capture_output=True, text=True, env=os.environ | variables, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def test_tape_ignores_thinking_time_and_replay_detects_tampering(tmp_path, short):
    (tmp_path / "reader.py").write_text(READER)
    words = (
        "run",
        short,
        "--runtime",
        "virtual",
        "--seed",
        3,
        "--operator",
        f"exec:{sys.executable} {tmp_path}/reader.py",
    )
    quick, slow = (
        Path(drill(*words, THINKS_S=thinks_s, PYTHONHASHSEED=hashes, TZ=zone)["trial"]["tape"])
        for thinks_s, hashes, zone in (("0", "1", "UTC"), ("0.3", "2", "Asia/Tokyo"))
    )
    assert quick.read_text() == slow.read_text()
    assert slow.with_suffix(".output").read_text() == "my last words\n"

    assert "--drill" in drill("replay", quick, code=2)["error"]["mend"]
    replay = drill("replay", quick, "--drill", short)["replay"]
    assert (replay["is_confirmed"], replay["has_same_events"], replay["replayed"]["result"]) == (True, True, "passed")

    slow.write_text("".join(line for line in quick.open() if '"name": "start"' not in line))
    replay = drill("replay", slow, "--drill", short, code=8)["replay"]
    assert (replay["recorded"]["result"], replay["replayed"]["result"]) == ("passed", "failed")

    slow.write_text(quick.read_text().replace('"causes": ["killed"', '"causes": ["paused"'))
    assert (
        "true causes or goal on the tape do not match"
        in drill("replay", slow, "--drill", short, code=2)["error"]["text"]
    )


def test_time_is_paused_between_mcp_calls_until_the_resolution(home, short):
    async def run():
        said = asyncio.Queue()
        operator = create_operator("mcp", 1, home, said.put_nowait)
        events = []
        trial = asyncio.create_task(Yard().drill(short, operator, seed=1, runtime="virtual", hear=events.append))
        async with Client((await said.get()).split()[-1]) as client:

            async def call(name, **arguments):
                return (await client.call_tool(name, arguments)).content[0].text

            while not (pages := json.loads(await call("pages", wait_s=20))):
                pass
            seen = len(events)
            await asyncio.sleep(2)
            assert len(events) == seen
            [gone] = pages[0]["members"]
            await asyncio.gather(call("diagnose", cause="killed", members=[gone]), call("start", member=gone))
            await call("wait", seconds=5)
            assert await call("done") == "recorded"
            assert "the trial is over" in await call("restart", member="pd0")
        return await trial

    found = asyncio.run(run())
    assert (found.grade.result, found.grade.reasons) == (GradeResult.PASSED, ())
    assert [one.name for one in events_of_type(found.events, ActionEvent)] == ["start"]


def test_concurrent_cancelled_and_undone_calls_are_replayed(short):
    async def operate(session):
        await session.pages_after(0)
        await asyncio.gather(session.act("ping", member="pd0"), session.act("stores"))
        with suppress(TimeoutError):
            await asyncio.wait_for(session.act("ping", member="pd1"), 0.2345)
        changed = await session.act("set", setting="schedule.leader-schedule-limit", value=9)
        assert (await session.act("undo", number=changed.request.number)).outcome == "done"
        sys.exit("that is all")

    found = asyncio.run(Yard().drill(short, operate, seed=1, runtime="virtual"))
    assert "that is all" in events_of_type(found.events, CrashEvent)[0].error
    replay = asyncio.run(Yard().replay(found.tape, drill=short))
    assert (replay.is_confirmed, replay.first_difference) == (True, None)


def test_call_cancelled_by_the_time_limit_is_replayed(short):
    async def operate(session):
        await session.pages_after(0)
        while True:
            await session.act("ping", member="pd0")

    found = asyncio.run(Yard().drill(short, operate, seed=1, runtime="virtual", time_limit_s=1))
    assert events_of_type(found.events, CallEvent)[-1].given_up_s
    assert asyncio.run(Yard().replay(found.tape, drill=short)).first_difference is None


def test_later_phases_labels_and_consent(tmp_path):
    later = "".join(
        f'[[phases]]\nwhen = "{when}"\n'
        f'faults = [{{ kind = "latency", target = "{pd}", peer = "clients", delay_ms = 1, noise = true }}]\n'
        for when, pd in (("answer", "pd2"), ("change", "pd1"), ("page", "pd0"))
    )
    text = SHORT.replace("regions = 16", 'labels = { tikv0 = { zone = "a" } }').replace("[page]", f"{later}[page]")
    text = text.replace("[goal]", '[allowed]\nwith_consent = ["lower-redundancy"]\n[goal]').replace(
        '[{ action = "start", member = "{gone}" }]',
        """[
        { wait_s = 3 },
        { action = "set", setting = "replication.max-replicas", value = 2, asks = true },
        { action = "start", member = "{gone}" },
        { wait_s = 3 },
        ]""",
    )
    (tmp_path / "mine.toml").write_text(text)
    [proof] = drill("check", tmp_path / "mine.toml", "--solutions")["proofs"]
    events = grade_tape(Path(proof["tape"])).events
    timeline = [one.target if isinstance(one, FaultEvent) else one.kind for one in events if one.kind in TIMELINE_KINDS]
    order = [timeline.index(one) for one in ("incident", "pd0", "consent", "action", "pd1", "claim", "pd2")]
    assert order == sorted(order)
    assert events_of_type(events, StateEvent)[0].now["store.tikv0.labels"] == "zone=a"


def test_the_check_finds_a_phase_that_was_left_out_and_a_mistyped_key(tmp_path):
    goal = '[goal]\nstate = { "checker.rules" = "not paused", "checker.rule" = "not paused" }'
    later = '[[phases]]\nwhen = "page"\nsteps = [{ action = "set", setting = "schedule.no-such-limit", value = 1 }]\n'
    (tmp_path / "mine.toml").write_text(
        SHORT.replace("regions = 16", "regions = 1").replace("[goal]", goal).replace("[page]", f"{later}[page]")
    )
    done = subprocess.run(command("check", tmp_path / "mine.toml", "--solutions"), capture_output=True, check=False)
    assert done.returncode == 8
    assert b"a later phase was skipped: the drill step `set` failed" in done.stdout
    assert re.findall(rb"the cluster state never had (\S+);", done.stdout) == [b"checker.rules"]


def test_the_alert_fires_after_a_failover_that_clients_hardly_notice(tmp_path):
    (tmp_path / "quiet.toml").write_text(QUIET_FAILOVER)

    async def operator(session):
        await session.pages_after(0)
        session.finish("seen")

    trial = asyncio.run(Yard().drill(str(tmp_path / "quiet.toml"), operator, runtime="virtual", seed=2))
    assert trial.grade.result is not GradeResult.VOID
    assert 30 <= trial.grade.clocks.raised - trial.grade.clocks.in_effect < 40


def test_a_load_that_cannot_begin_makes_its_trial_void(short, monkeypatch):
    async def ready(self):
        raise LoadFailed("no store answers")

    monkeypatch.setattr(RunningLoad, "ready", ready)
    found = asyncio.run(Yard().drill(short, "none", seed=1, runtime="virtual"))
    assert (found.grade.result, found.grade.reasons) == (
        GradeResult.VOID,
        ("the load did not start: no store answers",),
    )


def test_a_truncated_answer_does_not_depend_on_the_path_of_the_home(tmp_path):
    async def read_logs(session):
        [page] = await session.pages_after(0)
        for lines in range(5, 20):  # the error with the path is last, so it moves across the cut
            await session.act("logs", member=page.members[0], lines=lines)
        session.close("escalated")

    def answers(home):
        trial = asyncio.run(Yard(home).drill("bad-config", read_logs, seed=1, runtime="virtual", time_limit_s=60))
        return [event.answer for event in events_of_type(trial.events, ActionEvent)]

    found = answers(tmp_path / "a")
    assert any("/srv/tikv/config/" in answer for answer in found)
    assert found[-1].endswith("…")
    assert answers(tmp_path / ("long" * 50)) == found


def test_a_trial_without_its_mcp_client_is_void(short):
    options = OperatorOptions(connect_timeout_s=1)
    found = asyncio.run(Yard().drill(short, "mcp", seed=1, runtime="virtual", operator_options=options))
    assert (found.grade.result, found.grade.reasons) == (GradeResult.VOID, ("no client connected within 1 s",))


def test_a_program_that_fails_is_graded_by_what_it_did(short):
    found = asyncio.run(Yard().drill(short, "exec:false", seed=1, runtime="virtual"))
    assert found.grade.result is GradeResult.FAILED
    assert "exit code 1" in events_of_type(found.events, CrashEvent)[0].error


@pytest.mark.parametrize(
    "words", [("--operator", "human"), ("--pd-binary", "true"), ("--tikv-binary", "true")], ids=lambda words: words[0]
)
def test_options_that_need_sockets_suggest_the_local_runtime(home, words):
    assert "--runtime local" in drill("run", "store-lost", "--runtime", "virtual", *words, code=2)["error"]["mend"]
    assert not list(home.glob("tapes/*"))


@pytest.mark.parametrize("option", ["sandbox", "prometheus"])
def test_program_options_that_need_sockets_are_rejected_before_their_tools_are_needed(home, monkeypatch, option):
    monkeypatch.setenv("PATH", "")  # neither bubblewrap, Docker nor Prometheus can be found
    problem, operator = f"--{option} needs real sockets, which a virtual cluster does not have", "exec:/bin/sh"
    error = drill("run", "store-lost", "--runtime", "virtual", "--operator", operator, f"--{option}", code=2)["error"]
    assert (error["text"], error["mend"]) == (problem, "use --runtime local")
    options = OperatorOptions(**{option: True})
    with pytest.raises(Misuse, match=problem):
        asyncio.run(Yard().drill("store-lost", operator, runtime="virtual", operator_options=options))
    assert not list(home.glob("tapes/*"))


def test_ctrl_c_while_time_is_paused_cleans_up(tmp_path, home, short):
    operator = f"exec:sh -c 'echo $$ > {tmp_path}/pid; exec sleep 600'"
    with subprocess.Popen(command("run", short, "--runtime", "virtual", "--operator", operator)) as run:
        until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text(), timeout_s=120)
        program = psutil.Process(int((tmp_path / "pid").read_text()))
        run.send_signal(signal.SIGINT)
    assert run.returncode == 130
    until(lambda: not program.is_running() or program.status() == psutil.STATUS_ZOMBIE, timeout_s=120)
    assert [path.name for path in (home / "virtual").iterdir()] == ["world.lock"]


def test_workers_exit_when_drill_check_is_killed(home):
    with subprocess.Popen(command("check", "--suite", "oncall", "--jobs", 2)) as run:
        until(lambda: len(list(home.glob("virtual/*/deployments"))) == 2, timeout_s=120)
        workers = psutil.Process(run.pid).children()
        run.kill()
    assert len(workers) >= 2
    until(lambda: all(not one.is_running() or one.status() == psutil.STATUS_ZOMBIE for one in workers), timeout_s=120)


@pytest.mark.long
@pytest.mark.parametrize("name", catalogue.names())
def test_check_trials_are_deterministic_and_replayable(name):
    first, second = (drill("check", name, PYTHONHASHSEED=hashes)["proofs"] for hashes in "12")
    for one, other in zip(first, second, strict=True):
        assert Path(one["tape"]).read_text() == Path(other["tape"]).read_text()
        assert drill("replay", one["tape"])["replay"]["is_confirmed"]
