"""Tests that the terminal, the HTML report and the dashboard show each problem once, with the finding's fix."""

from dataclasses import replace

import pytest
from web_scenes import KILLED, NOW, killed, picture

from drillyard.evidence.contents import BundleContents, BundleSubject
from drillyard.evidence.report.index import render_report
from drillyard.health.finding_report import finding_record
from drillyard.health.report import Report, ReportOutcome
from drillyard.output import console, json_output
from drillyard.web.state import DashboardData, build_state
from tests.support.sample_findings import CUT_OFF, FAILED_CHECK, SILENT, SLOW


@pytest.fixture(params=["terminal", "report", "dashboard"])
def show(request, capsys):
    def render(findings, problem=None):
        status = picture(tikv1=KILLED) if problem else picture()
        ending = problem.ending if problem else ReportOutcome.OK
        report = Report("x", "local", ending, problem is None, (), (), (), trouble=problem)
        if request.param == "terminal":
            console.show_verdict(report, findings)
            return "".join(capsys.readouterr())
        if request.param == "report":
            subject = BundleSubject("diagnosis", status.deployment, status, report, findings=findings)
            return dict(render_report(BundleContents(subject, NOW, {})))["index.html"]
        state = build_state(
            DashboardData("x", picture=status, trouble=problem, findings=findings, surveyed_problem=problem)
        )
        return str([state["head"], *(one["details"] for one in state["findings"] if not one["is_headline"])])

    return render


def test_a_cluster_with_findings_is_not_called_healthy(show):
    assert "is healthy" in show(())
    text = show((SLOW,))
    assert "is healthy" not in text
    for words in ("health checks pass, but there is 1 finding", SLOW.fix, SLOW.threshold, SLOW.evidence):
        assert words in text


def test_the_terminal_points_out_an_orderly_restart(capsys):
    problem = replace(FAILED_CHECK, restarting=("tikv1",))
    report = Report("x", "attached", problem.ending, False, (), (), (), trouble=problem)
    for findings, is_shown in (((), True), ((SILENT,), False)):
        console.show_verdict(report, findings)
        assert ("orderly restart of tikv1" in capsys.readouterr().err) == is_shown


def test_each_fix_is_shown_once(show):
    text = show((SILENT, SLOW), FAILED_CHECK)
    assert (text.count(SILENT.fix), text.count(SLOW.fix)) == (1, 1)


def test_a_more_specific_finding_replaces_the_advice_of_the_checks(show):
    text = show((CUT_OFF, SLOW), FAILED_CHECK)
    assert (text.count(CUT_OFF.fix), text.count(CUT_OFF.evidence)) == (1, 1)
    assert [words for words in (SILENT.fix, SILENT.measured, FAILED_CHECK.next_command) if words in text] == []


def test_the_dashboard_offers_no_button_for_a_replaced_cause():
    known = killed(may_act=True, trouble=FAILED_CHECK, surveyed_problem=FAILED_CHECK)
    assert build_state(replace(known, findings=(SILENT,)))["head"]["offers"]
    assert not build_state(replace(known, findings=(CUT_OFF,)))["head"]["offers"]


def test_an_earlier_warning_does_not_explain_a_new_failure():
    assert build_state(killed(findings=(SLOW,)))["head"]["fix"] == "`drillyard start tikv1`"


def test_the_dashboard_is_not_green_before_the_first_survey():
    assert build_state(DashboardData("x", picture=picture(), findings=None))["head"]["tone"] == "wait"


def test_the_record_in_json_output_and_evidence_bundles():
    assert finding_record(SLOW) == {
        "cause": "slow-disk",
        "severity": "warning",
        "subjects": ["tikv0"],
        "measured": "syncs take 300 ms",
        "threshold": "100 ms",
        "evidence": "curl tikv0",
        "fix": "replace it",
        "data": "no data is lost",
    }


@pytest.mark.parametrize("command", ["verify", "diagnose"])
def test_json_has_findings_even_after_an_error(command):
    assert json_output.envelope(command, 2)["findings"] == []
