"""What a running trial shows of itself. tests/cluster/drills/test_secret_trial.py walks all surfaces of a real one."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.trial.public_view import PublicAlert, PublicTrialStatus, build_trial_status, read_trial_status
from drillyard.errors import Misuse
from drillyard.model.drill_expectations import GradingCriteria, Resolution
from drillyard.model.tape import DiagnosisEvent, TapeEventKind, TimeLimits
from drillyard.runtimes.trial_lock import check_no_trial, in_trial
from tests.support.trial_tapes import tape


def test_a_trial_that_was_killed_hides_nothing(tmp_path: Path) -> None:
    with in_trial(tmp_path):
        assert read_trial_status(tmp_path) == PublicTrialStatus()
        with pytest.raises(Misuse, match="a trial is running"):
            check_no_trial(tmp_path)
    assert list(tmp_path.iterdir())
    assert read_trial_status(tmp_path) is None
    check_no_trial(tmp_path)


def test_a_fault_changes_nothing_before_the_page() -> None:
    before_the_page = [one for one in tape() if one.at < 10.2]
    assert build_trial_status(TrialHistory(before_the_page), "rules", 1000.0) == PublicTrialStatus("rules")


def test_the_notice_has_the_tickets_and_the_answers_that_count() -> None:
    more = (
        DiagnosisEvent(at=13.0, cause="paused", members=("pd0", "pd1")),
        DiagnosisEvent(at=14.0, cause="", members=("pd0",)),
    )
    notice = build_trial_status(TrialHistory(tape(*more)), "", 1000.0)
    assert notice.tickets == (PublicAlert(1010.4, "tikv1 does not serve", is_open=False),)
    assert (notice.answers, notice.closing) == ({"tikv1": "killed", "pd1": "paused"}, "repaired")


def test_the_clock_is_the_same_without_a_fault_and_never_promises_too_much() -> None:
    first, *rest = tape()
    first = replace(first, limits=TimeLimits(1200.0, 1200.0, 10.0))
    false_alarm = [
        replace(first, expected=GradingCriteria(closings=(Resolution.NOTHING_WRONG,))),
        *(e for e in rest if e.kind is not TapeEventKind.FAULT),
    ]
    for events in ([first, *rest], false_alarm):
        notice = build_trial_status(TrialHistory(events), "", 0.0)
        assert (notice.paged_at, notice.due_at) == (10.4, 10.4 + 1140.0)
