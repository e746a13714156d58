"""Tests of when findings are collected, announced and cleared."""

import json
from dataclasses import replace

import pytest

from drillyard.health.findings.finding import Severity
from drillyard.operations.poll_findings import SurveySchedule
from drillyard.output.watch_lines import WatchFormatter
from drillyard.watch.alerts import webhook_payload
from drillyard.watch.finding_tracker import FindingsUpdate, track_findings
from drillyard.watch.watcher import Health
from tests.support.sample_findings import CUT_OFF, FAILED_CHECK, SILENT, SLOW


def track(*surveys, has_pd_leader=True):
    """Return the update after each survey. A health check fails in the surveys that contain `SILENT`."""
    updates = [FindingsUpdate()]
    for at, findings in enumerate(surveys, 1):
        problem = FAILED_CHECK if SILENT in findings else None
        updates.append(track_findings(updates[-1], at, findings, problem, has_pd_leader=has_pd_leader))
    return updates[1:]


def events(updates):
    return [(update.at, event.change, event.tracked.name) for update in updates for event in update.events]


def lines(changes, as_json=False):
    formatter = WatchFormatter(as_json)
    return [json.loads(line) if as_json else line[10:] for change in changes for line in formatter.lines(change)]


def test_an_intermittent_finding_is_one_alert():
    later = replace(SLOW, measured="syncs take 200 ms")
    updates = track([SLOW], [], [], [later], [], [], [])
    assert events(updates) == [(1, "opened", "slow-disk/tikv0"), (7, "closed", "slow-disk/tikv0")]
    assert [update.findings for update in updates] == [(SLOW,)] * 3 + [(later,)] * 3 + [()]
    firing, resolved = (webhook_payload(one, "x")["alerts"][0] for update in updates for one in update.events)
    assert (firing["status"], resolved["status"]) == ("firing", "resolved")
    assert all(firing[field] == resolved[field] for field in ("labels", "fingerprint", "startsAt"))


def test_subjects_come_and_go_separately():
    both = replace(SLOW, subjects=("tikv0", "tikv2"))
    updates = track([SLOW], [both], [SLOW], [SLOW], [SLOW])
    assert events(updates)[1:] == [(2, "opened", "slow-disk/tikv2"), (5, "closed", "slow-disk/tikv2")]
    assert [update.findings for update in updates[1:3]] == [(both,), (SLOW,)]


def test_the_cause_of_a_failed_check_clears_when_the_checks_pass():
    assert events(track([SILENT, SLOW], []))[2:] == [(2, "closed", "not-serving/tikv1")]


def test_only_the_latest_explanation_of_a_failed_check_is_listed():
    update = track_findings(track([SILENT])[0], 2, [CUT_OFF], FAILED_CHECK, has_pd_leader=True)
    assert update.findings == (CUT_OFF,)


def test_a_warning_does_not_clear_without_a_pd_leader():
    assert track([SLOW], *[[SILENT]] * 5, has_pd_leader=False)[-1].findings == (SILENT, SLOW)


def test_a_finding_does_not_clear_while_its_member_cannot_be_read():
    assert SLOW in track([SLOW], *[[replace(SLOW, cause="diagnosis-incomplete")]] * 5)[-1].findings


def test_a_finding_that_gets_worse_is_not_reported_as_cleared():
    updates = track([SLOW], *[[replace(SLOW, severity=Severity.CRITICAL)]] * 3)
    assert [line.partition(":")[0] for line in lines(updates)] == ["warning", "critical"]
    assert [tracked.key for tracked in updates[-1].open] == ["critical/slow-disk/tikv0"]


def test_watch_says_healthy_only_without_findings():
    assert lines([Health(0, True, 1, 1), *track([SLOW], [], [], [])]) == [
        "all health checks pass",
        "warning: slow-disk: syncs take 300 ms; fix: replace it",
        "all health checks pass, but there is 1 finding",
        "finding cleared: slow-disk/tikv0",
        "healthy",
    ]


def test_concern_lines_omit_the_cause_of_the_failed_check():
    assert [(line["event"], line["key"]) for line in lines(track([SILENT, SLOW], [SLOW]), as_json=True)] == [
        ("finding", "not-serving/tikv1"),
        ("finding", "slow-disk/tikv0"),
        ("concern", "slow-disk/tikv0"),
        ("finding-cleared", "not-serving/tikv1"),
    ]


@pytest.mark.parametrize(
    ("stores", "failure_at", "expected"),
    [
        pytest.param(40, lambda now: None, [0, 20, 40, 60], id="40 stores"),
        pytest.param(200, lambda now: None, [0, 60], id="200 stores"),
        pytest.param(200, lambda now: now >= 30 or None, [0, 32], id="a lasting failure"),
        pytest.param(200, lambda now: now == 60 or None, [0, 63], id="one failed observation"),
        pytest.param(200, lambda now: now // 3 or None, [0, 17, 32, 47, 62], id="a spreading outage"),
        pytest.param(200, lambda now: now or None, [0, 61], id="checks that never settle"),
    ],
)
def test_survey_times(stores, failure_at, expected):
    schedule, started = SurveySchedule(), []
    for now in range(70):
        if schedule.start_if_due(now, stores, failure_at(now)):
            schedule.finished_at = now
            started.append(now)
    assert started == expected
