"""Tests how a campaign treats provider outages, crashes and a full disk."""

import errno
from xml.etree import ElementTree

import pytest
from made_campaigns import files_of, new_passes, plan_of, run

from drillyard.campaigns.campaign_run import CampaignStopped
from drillyard.campaigns.merging import summarise
from drillyard.campaigns.process import ResultTooLarge
from drillyard.campaigns.reports.exports import render_junit, summary_to_json
from drillyard.campaigns.reports.html_report import render_campaign_report
from drillyard.campaigns.reports.text_report import format_text_report
from drillyard.drills.grading import Grade, GradeResult, TrialTimes
from drillyard.errors import OutOfDiskSpace


def unavailable(job):
    grade = Grade(GradeResult.VOID, TrialTimes(), ("the provider was unavailable",), is_unavailable=True)
    return files_of(job, None, grade=grade, error="exit code 75")


def new_crashes(job):
    is_new = job.operator.label == "new"
    return files_of(job, False, error="exit code 1", error_lines=("KeyError\x1b",)) if is_new else files_of(job, True)


def test_an_unavailable_trial_is_shown_and_fails_the_threshold(tmp_path):
    run(tmp_path, plan_of(["new"], 2, 1), lambda job: unavailable(job) if job.drill.name == "d0" else new_passes(job))
    summary = summarise([tmp_path])
    stats, text = summary.operators["new"], "\n".join(format_text_report(summary))
    assert (stats.pass_rate, stats.unavailable, stats.is_below(0.6), stats.is_below(0.5)) == (0.5, 1, True, False)
    assert "2 void attempts (retried): new on d0: the provider was unavailable" in text
    assert "crashed" not in text


def test_unavailable_trials_count_as_zero_and_other_void_trials_do_not(tmp_path):
    def attempt(job):
        return unavailable(job) if job.drill.name == "d0" else files_of(job, job.drill.name == "d1" or None)

    summary = summarise([run(tmp_path, plan_of(["new"], 3, 2), attempt, max_errors=0)])
    [found] = summary_to_json(summary)["operators"]
    counts = {"passed": 2, "counted": 4, "void": 4, "unavailable": 2}
    assert (counts | {"rate": 0.5, "mean_score": 0.5, "pass_k": {"1": 0.5, "2": 0.5}}).items() <= found.items()
    assert found["interval"] == pytest.approx((0.095, 0.905), abs=0.001)
    assert (found["scores"]["diagnosis"], found["times"]["restored"]["never"]) == ({"passed": 2, "graded": 4}, 2)
    [suite] = ElementTree.fromstring(render_junit(summary))
    assert (suite.get("failures"), suite.get("errors")) == ("0", "4")
    for report in ("\n".join(format_text_report(summary)), render_campaign_report(summary, str)):
        assert "0/2 (0.000), 2 unavailable" in report
        assert "unavailable trials, counted as 0" in report
        assert "Rerun new on d0 (2 trials)." in report
        assert f"campaign run FILE --output {tmp_path} --rerun-void" in report


@pytest.mark.parametrize("operators", [("new", "old"), ("old", "new")])
@pytest.mark.parametrize(
    ("given_up_by", "given_up", "p"),
    [("old", 8, 1), ("old", 3, 2 / 2**5), ("old", 1, 2 / 2**7), ("new", 3, 2 / 2**5), ("new old", 1, 2 * 9 / 2**8)],
)
def test_a_pass_rate_verdict_must_hold_however_reruns_turn_out(operators, given_up_by, given_up, p, tmp_path):
    def attempt(job):
        gives_up = job.operator.label in given_up_by and int(job.drill.name[1:]) < given_up
        return unavailable(job) if gives_up else new_passes(job)

    summary = summarise([run(tmp_path, plan_of(operators, 8, 1), attempt, max_errors=0)])
    [found], text = summary.comparisons, "\n".join(format_text_report(summary))
    assert (found.pairs, found.unavailable) == (8, given_up * len(given_up_by.split()))
    assert found.p == pytest.approx(p)
    if p < 0.05:
        assert found.verdict == found.score.verdict == ("better" if operators[0] == "new" else "worse")
        assert text.count("The verdict holds however the unavailable trials turn out") == 2
    else:
        assert (found.verdict, found.more_trials) == ("too few trials", None)
        assert "Pass rate: {} vs {}: no verdict while the unavailable".format(*operators) in text


def test_an_outage_of_one_operator_makes_no_winner(tmp_path):
    def attempt(job):
        return unavailable(job) if job.operator.label == "old" else new_passes(job)

    [found] = summarise([run(tmp_path, plan_of(drills=1, trials=8), attempt, max_errors=0)]).comparisons
    assert (found.wins, found.verdict, found.better_in) == (8, "too few trials", ())
    assert (found.score.difference, found.score.verdict, found.score.more_trials) == (1, "too few trials", None)


def test_each_rerun_gives_three_more_attempts(tmp_path):
    for _ in range(4):
        run(tmp_path, plan_of(["new"], 1, 1), unavailable, rerun_void=True)
    [trial] = summarise([run(tmp_path, plan_of(["new"], 1, 1), rerun_void=True)]).trials
    assert (trial.has_passed, len(trial.earlier)) == (True, 12)


def test_crashes_stop_the_campaign_and_stay_failures(tmp_path):
    with pytest.raises(CampaignStopped, match=r"(?s)5 errors in a row from new.*output.txt.*KeyError\\x1b"):
        run(tmp_path, plan_of(), new_crashes, jobs=1)
    total = summarise([run(tmp_path, plan_of(), rerun_void=True)]).operators["new"].total
    assert (total.passed, total.counted) == (1, 6)


def test_the_stop_can_be_switched_off(tmp_path):
    assert not summarise([run(tmp_path, plan_of(), new_crashes, max_errors=0)]).missing


def test_a_full_output_folder_is_named(tmp_path, monkeypatch):
    def fsync(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("os.fsync", fsync)
    with pytest.raises(OutOfDiskSpace, match=f"the disk that holds {tmp_path} is full"):
        run(tmp_path, plan_of())


def test_oversized_results_cost_only_their_own_trials(tmp_path):
    def attempt(job):
        if job.operator.label == "old":
            raise ResultTooLarge("too large")
        return files_of(job, True)

    summary = summarise([run(tmp_path, plan_of(drills=3, trials=2), attempt)])
    assert (summary.operators["new"].total.passed, summary.operators["old"].total.void) == (6, 6)
