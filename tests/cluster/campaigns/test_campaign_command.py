"""End-to-end tests of `drillyard campaign`, including interrupted and resumed runs."""

import asyncio
import json
import signal
import sys
from pathlib import Path

import psutil
import pytest

from drillyard import Misuse, Yard, load_campaign, read_tape
from tests.support.campaign_runs import CampaignCommand, processes_in
from tests.support.shell import Shell
from tests.support.waiting import until

ON_CALL = f"exec:{sys.executable} {Path(__file__).parents[3] / 'examples' / 'on_call.py'}"
WAITING = f"exec:{sys.executable} waiting.py"
HOURS_S = 4 * 3600

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def campaign(tmp_path):
    with CampaignCommand(tmp_path, options=("--jobs", "2")) as command:
        yield command


def assert_nothing_is_left(campaign):
    until(lambda: not processes_in(campaign.home), "all processes to exit", timeout_s=240, interval_s=0.2)
    until(
        lambda: not any(path.is_dir() for path in campaign.home.glob("campaigns/*")),
        "the trials' home directories to be removed",
        timeout_s=240,
        interval_s=0.2,
    )


def test_resumed_campaign_matches_an_uninterrupted_run(campaign):
    campaign.write(drills=["store-lost"], operators=["rules", ON_CALL], trials=3)
    campaign.run("whole")
    assert "6/6" in campaign.log
    campaign.kill_at("cut", 1)
    campaign.kill_at("cut", 3)
    campaign.run("cut")
    assert "already finished" in campaign.log
    assert len(campaign.attempts("cut")) == 6
    report = campaign.report("cut")
    assert report == campaign.report("whole")
    assert [one["passed"] for one in report["operators"]] == [3, 3]
    assert [one["seed"] for one in report["trials"]] == [1, 2, 3] * 2
    assert_nothing_is_left(campaign)
    replayed = Shell(campaign.home)("drill", "replay", str(campaign.attempts("cut")[0] / "tape.jsonl"))
    assert "the same grade and the same events" in replayed.out


def test_a_drill_that_damages_database_files_has_the_same_tape_outside_the_campaign(campaign):
    campaign.write(drills=["sst-corrupt"], operators=["expert"])
    campaign.run("out")
    assert [one["passed"] for one in campaign.report("out")["operators"]] == [1]
    replayed = Shell(campaign.home)("drill", "replay", str(campaign.attempts("out")[0] / "tape.jsonl"))
    assert "the same grade and the same events" in replayed.out


def test_a_campaign_runs_every_level_of_a_generated_suite(campaign):
    campaign.write(suite="episodes", operators=["expert"], seed=1_000_000)
    campaign.run("out")
    report = campaign.report("out")
    played = [(one["drill"], one["seed"]) for one in report["trials"]]
    assert played == [(f"episode-{level}", 1_000_000) for level in (1, 2, 3, 4)]
    assert report["operators"][0]["mean_score"] > 0.85
    assert "median time" not in campaign.log


@pytest.mark.long
@pytest.mark.timeout(2 * HOURS_S)
def test_resumed_oncall_campaign_matches_an_uninterrupted_run(campaign):
    campaign.write(suite="oncall", operators=["expert", "blind", "random", "none"])
    campaign.run("whole", within_s=HOURS_S)
    campaign.kill_at("cut", 50, HOURS_S)
    campaign.kill_at("cut", 130, HOURS_S)
    campaign.run("cut", within_s=HOURS_S)
    assert campaign.report("cut") == campaign.report("whole")


@pytest.mark.parametrize(("sent", "code"), [(signal.SIGINT, 130), (signal.SIGKILL, -9)])
def test_parallel_trials_are_isolated_and_stop_with_the_campaign(campaign, sent, code):
    campaign.write(drills=["store-lost"], operators=[WAITING], trials=2, runtime="local")
    process = campaign.begin("out")
    one, other = campaign.seen(2)
    for name in ("DRILLYARD_HOME", "TMPDIR", "DRILLYARD_PORT_OFFSET", "DRILLYARD_SESSION", "listed"):
        assert one[name] != other[name]
    assert len(one["listed"]) == len(other["listed"]) == 1
    assert not set(one["PD_ENDPOINTS"].split(",")) & set(other["PD_ENDPOINTS"].split(","))
    assert "127.0.0.1:2379" not in (one["PD_ENDPOINT"], other["PD_ENDPOINT"])
    assert len(processes_in(campaign.home)) >= 14
    process.send_signal(sent)
    assert process.wait(200) == code
    if sent == signal.SIGINT:
        assert "run the same command again to resume" in campaign.log
    assert_nothing_is_left(campaign)
    assert not campaign.attempts("out")


def test_killed_trial_is_retried_and_reported(campaign):
    usage = json.dumps({"usage": {"prompt_tokens": 12, "completion_tokens": 3}})
    with (campaign.folder / "waiting.py").open("a") as script:
        script.write(f"print({usage!r})\nsys.exit(3)\n")
    campaign.write(drills=["store-lost"], operators=[WAITING], time_limit="30s")
    process = campaign.begin("out")
    campaign.seen(1)
    trial = psutil.Process(process.pid)
    for _ in ("the fork server", "its fork", "the trial"):
        [trial] = trial.children()
    trial.kill()
    campaign.seen(2)
    (campaign.folder / "go").touch()
    assert process.wait(200) == 0
    assert "1 void attempt (retried)" in campaign.log
    assert "crashed in 1 of 1 trial." in campaign.log
    assert "was killed by signal 9" in campaign.log
    [result] = campaign.report("out")["trials"]
    assert (result["result"], result["input_tokens"], result["output_tokens"]) == ("failed", 12, 3)
    assert_nothing_is_left(campaign)


def test_the_python_api_runs_and_resumes_a_campaign_in_its_own_home(tmp_path):
    (file := tmp_path / "campaign.toml").write_text('drills = ["store-lost"]\noperators = ["rules"]')
    yard, results = Yard(tmp_path / "own"), []
    for _ in range(2):
        summary = asyncio.run(yard.campaign(file, tmp_path / "out", on_result=results.append))
    [result] = results
    assert result.is_deterministic
    assert summary == load_campaign(tmp_path / "out")
    assert read_tape(summary.trials[0].tape).grade == result.grade
    assert (yard.home / "campaigns").is_dir()
    for options in ({"jobs": 0}, {"shard": (3, 2)}):
        with pytest.raises(Misuse):
            asyncio.run(yard.campaign(file, tmp_path / "out", **options))
