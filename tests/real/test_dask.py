"""Tests campaigns on a real Dask scheduler with TLS, from an installed wheel and without a shared campaign folder."""

import json
import signal
from pathlib import Path

import pytest
from dask_hosts import ADDRESS, DaskHosts, install

from tests.support.campaign_runs import WAITING, CampaignCommand, processes_in
from tests.support.waiting import until

HOURS_S = 4 * 3600

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    return install(tmp_path_factory.mktemp("wheel"))


@pytest.fixture
def hosts(commands, tmp_path):
    (tmp_path / "client").mkdir()
    with DaskHosts(commands, tmp_path, tmp_path / "client") as found:
        yield found


@pytest.fixture
def campaign(hosts, tmp_path):
    with CampaignCommand(tmp_path / "client", hosts.drillyard, ("--scheduler", ADDRESS, *hosts.tls)) as command:
        yield command


def trial_of(hosts, worker):
    return [path for path in hosts.home_of(worker).glob("campaigns/*") if path.is_dir()]


def compare_with_a_local_run(hosts, campaign, commands, kills, within_s):
    hosts.scheduler()
    first, _ = hosts.worker("first"), hosts.worker("second", threads=2)
    for count in kills:
        campaign.kill_at("cut", count, within_s)
    until(
        lambda: not trial_of(hosts, "first") and not trial_of(hosts, "second"),
        "the end of the trials",
        timeout_s=240,
        interval_s=0.2,
    )
    process = campaign.begin("cut")
    until(lambda: trial_of(hosts, "first"), "a trial on the first worker", timeout_s=240, interval_s=0.2)
    first.kill()
    hosts.worker("third")
    assert process.wait(within_s) == 0, campaign.log
    until(lambda: not trial_of(hosts, "first"), "the end of the killed worker's trial", timeout_s=240, interval_s=0.2)
    assert not (campaign.home / "campaigns").exists(), "no trial should have run on the client"
    with CampaignCommand(campaign.folder, (commands / "drillyard",)) as local:
        local.run("whole", within_s=within_s)
        assert len(campaign.attempts("cut")) == len(local.attempts("whole"))
        assert campaign.report("cut") == local.report("whole")


def test_the_recipe_leaves_no_plain_http_port(hosts):
    for process in (hosts.scheduler(), hosts.worker("first")):
        assert list(hosts.ports_with_plain_http(process).values()) == [False, False]


def test_a_killed_client_and_a_killed_worker_change_nothing(hosts, campaign, commands):
    campaign.write(drills=["store-lost"], operators=["rules", "expert"], trials=3)
    compare_with_a_local_run(hosts, campaign, commands, [1], 400)
    assert [one["counted"] for one in campaign.report("cut")["operators"]] == [3, 3]


@pytest.mark.long
@pytest.mark.timeout(2 * HOURS_S)
def test_oncall_results_match_a_local_run(hosts, campaign, commands):
    campaign.write(suite="oncall", operators=["expert", "blind", "random", "none"])
    compare_with_a_local_run(hosts, campaign, commands, [50, 130], HOURS_S)


def test_a_cancel_and_a_lost_scheduler_leave_no_cluster(hosts, campaign, commands, tmp_path):
    (tmp_path / "waiting.py").write_text(WAITING)
    operator = f"exec:{commands / 'python'} {tmp_path / 'waiting.py'}"
    campaign.write(drills=["store-lost"], operators=[operator], trials=2, runtime="local")
    scheduler, worker, home = hosts.scheduler(), hosts.worker("only"), hosts.home_of("only")
    there = Path(f"/proc/{worker.pid}/root{campaign.folder}")  # the same path in the worker's mount namespace
    for is_cancelled in (True, False):
        assert worker.poll() is None
        process = campaign.begin("out")
        seen = until(lambda: next(there.glob("seen-*.json"), None), "the operator", timeout_s=240, interval_s=0.2)
        assert Path(json.loads(seen.read_text())["DRILLYARD_HOME"]).is_relative_to(home)
        assert len(processes_in(home)) >= 7
        seen.unlink()
        if is_cancelled:
            process.send_signal(signal.SIGINT)
        else:
            scheduler.kill()
        assert process.wait(200) == (130 if is_cancelled else 3), campaign.log
        assert ("the results so far are saved" if is_cancelled else "the scheduler disconnected") in campaign.log
        assert "Traceback" not in campaign.log
        until(
            lambda: not processes_in(home) and not trial_of(hosts, "only"),
            "the end of the cluster",
            timeout_s=240,
            interval_s=0.2,
        )
    assert not campaign.attempts("out")


def test_a_client_without_the_certificate_is_refused(hosts, tmp_path):
    hosts.scheduler()
    with CampaignCommand(tmp_path / "client", hosts.drillyard, ("--scheduler", ADDRESS)) as campaign:
        campaign.write(suite="basics", operators=["none"])
        assert campaign.begin("out").wait(200) == 3
        assert "--tls-ca-file" in campaign.log
        assert not (campaign.folder / "out").exists()


@pytest.mark.parametrize("drill", ["shift-1", "episode-1"])
def test_a_worker_runs_a_generated_drill(hosts, campaign, drill):
    campaign.write(drills=[drill], operators=["expert"])
    hosts.scheduler()
    hosts.worker("only")
    campaign.run("out", within_s=600)
    [expert] = campaign.report("out")["operators"]
    assert expert["mean_score"] > 0.85
