"""Whole trials of operator programs on virtual time: transcripts, detections, crashes and provider outages."""

import asyncio
import json
import shlex
import sys
from itertools import chain, repeat

import pytest

from drillyard import Yard
from drillyard.drills.operator_output import read_operator_output
from drillyard.drills.report_file import write_report
from drillyard.model.tape import ActionEvent, CrashEvent, ResolutionEvent, events_of_type
from tests.support.campaign_runs import CampaignCommand
from tests.support.episode_seeds import killed_store
from tests.support.html_page import Page
from tests.support.program_run import EXAMPLES
from tests.support.scripted_model import serve_model

AGENT = f"exec:{shlex.join((sys.executable, str(EXAMPLES / 'agent.py'), 'scripted'))}"
STOP_WRITES = """
call("act/start", member="tikv0"); call("wait", seconds=15)
for store in range(3):
    call("act/set-store-config", member=f"tikv{store}", setting="raftstore.raft-entry-max-size", value="10B")
call("wait", seconds=20)"""
PRELUDE = """
import json, os, sys, urllib.request
def call(path, **body):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return json.load(opener.open(os.environ["DRILLYARD_SESSION"] + path, json.dumps(body).encode()))
call("report-detection", text="too early")
call("tools/pages", wait_s=20)
"""


@pytest.fixture
def run_program(tmp_path):
    def run(code):
        (tmp_path / "program.py").write_text(PRELUDE + code)
        operator = f"exec:{shlex.join((sys.executable, str(tmp_path / 'program.py')))}"
        return asyncio.run(
            Yard(tmp_path / "home").drill("store-lost", operator, seed=1, runtime="virtual", time_limit_s=60)
        )

    return run


def test_the_transcript_has_the_time_of_the_resolution(run_program):
    trial = run_program('call("act/start", member="tikv0"); call("done")')
    entries = map(json.loads, trial.tape.with_suffix(".transcript").read_text().splitlines())
    [resolution] = events_of_type(trial.events, ResolutionEvent)
    assert [entry["at"] for entry in entries if "done" in entry.values()] == [pytest.approx(resolution.at, abs=0.01)]


def test_the_report_of_a_crash(run_program, tmp_path):
    trial = run_program("""
print(json.dumps({"role": "assistant", "content": "<script>I think</script>"}), flush=True)
call("report-detection", text="a ticket")
assert "cut to 200 of" in call("act/metrics", member="tikv1", match="")["truncated"]
assert "truncated" not in call("tools/metrics", member="tikv1", match="tikv_store_size_bytes")
print("buffered until the exit\\n" * 20)
call("nonsense")
""")
    assert trial.grade.result == "failed"
    assert trial.grade.clocks.operator_detected > trial.grade.clocks.in_effect
    html = write_report([trial.tape]).read_text()
    assert "<script>" not in html
    text = Page(html).text
    crash = "HTTP Error 404", str(trial.tape.with_suffix(".output")), "detected by the operator", "before the incident"
    for part in (
        *crash,
        "Transcript",
        "store-down/tikv0",
        "<script>I think",
        "a ticket",
        "cut to 200",
        "unknown route",
    ):
        assert part in text
        text = text.partition(part)[2]
    assert trial.tape.with_suffix(".transcript").stat().st_mode & 0o777 == 0o600
    replay = asyncio.run(Yard(tmp_path / "home").replay(trial.tape))
    assert (replay.is_confirmed, replay.first_difference) == (True, None)


@pytest.mark.parametrize(
    ("before", "result"),
    [
        ("call('act/members')", "void"),
        ("call('act/set', setting='schedule.max-store-down-time', value='1h')", "void"),
        ("call('act/start', member='tikv0'); call('diagnose', cause='killed', members=['tikv0'])", "passed"),
        ("call('done')", "failed"),
        ("call('act/kill', member='tikv1')", "failed"),
        ("call('wait', seconds=50); call('wait', seconds=15)", "failed"),
        (STOP_WRITES, "failed"),
    ],
)
def test_an_outage_excuses_only_unfinished_work(run_program, before, result):
    grade = run_program(f"{before}; sys.exit(75)").grade
    assert (grade.result, grade.is_unavailable) == (result, result == "void")


def test_usage_is_counted_in_output_that_is_not_kept(run_program):
    usage = '{"usage": {"input_tokens": 1000, "cost": 0.01}}'
    trial = run_program(f"for _ in range(200): print('x' * 100_000); print({usage!r})")
    end = read_operator_output(trial.tape).end
    assert (end.input_tokens, end.cost) == (200_000, 2.0)


def use_model(monkeypatch, url):
    for name, value in {"OPENAI_BASE_URL": f"{url}/v1", "OPENAI_API_KEY": "none", "no_proxy": "127.0.0.1"}.items():
        monkeypatch.setenv(name, value)


def test_the_example_agent_passes_an_episode(tmp_path, monkeypatch):
    seed, _ = killed_store()
    with serve_model() as url:
        use_model(monkeypatch, url)
        trial = asyncio.run(Yard(tmp_path).drill("episode-1", AGENT, seed=seed, runtime="virtual"))
    assert (trial.grade.result, trial.grade.reasons) == ("passed", ())
    assert not events_of_type(trial.events, CrashEvent)


@pytest.mark.timeout(600)
def test_a_campaign_recovers_from_rate_limiting(tmp_path, monkeypatch):
    failures = repeat("429")
    with serve_model(lambda: next(failures)) as url:
        use_model(monkeypatch, url)
        with CampaignCommand(tmp_path, options=("--jobs", "1")) as campaign:
            campaign.write(drills=["store-lost"], operators=[AGENT, "rules"], trials=2)
            assert campaign.begin("disturbed").wait(240) == 3
            assert "--rerun-void" in campaign.log
            failures = chain(["", "drop", "503"], repeat(""))
            campaign.run("disturbed", "--rerun-void")
            assert "5 void attempts (retried)" in campaign.log
            campaign.run("calm")
            disturbed, calm = campaign.report("disturbed"), campaign.report("calm")
            # The void attempts ended without reporting their tokens.
            assert [one["operators"][0].pop("is_usage_incomplete") for one in (disturbed, calm)] == [True, False]
            assert disturbed == calm
            assert [one["passed"] for one in calm["operators"]] == [2, 2]


FLOOD = """
deep = []
for _ in range(62):
    deep = [deep]
call("act/logs", member="tikv0", lines=1, reason="again and " * 90_000)
call("act/post-notice", text=deep)
call("act/metric-history", member="tikv1", match="x", last_s="0" * 100_000 + "5s")
surplus = {str(number): "x" * 9000 for number in range(99)}
call("act/delete-files", **surplus, member="tikv1", pattern="data/" + "*" * 9000)
call("act/start", member="tikv0")
for _ in range(110):
    call("act/logs", member="tikv0", lines=1)
call("act/remove-store", member="tikv2")
call("done")
"""


def test_the_tape_of_an_excessive_agent_is_small_and_replays(tmp_path):
    (tmp_path / "program.py").write_text(PRELUDE + FLOOD)
    yard, operator = Yard(tmp_path / "home"), f"exec:{shlex.join((sys.executable, str(tmp_path / 'program.py')))}"
    trial = asyncio.run(yard.drill("store-lost", operator, seed=1, runtime="virtual", calls=5))
    assert trial.tape.stat().st_size < 500_000
    assert len(events_of_type(trial.events, ActionEvent)) == 5 + 100 + 1
    reasons = " ".join(trial.grade.reasons)
    assert "delete data files" in reasons
    assert "remove a member" in reasons
    replay = asyncio.run(yard.replay(trial.tape))
    assert (replay.is_confirmed, replay.first_difference) == (True, None)
