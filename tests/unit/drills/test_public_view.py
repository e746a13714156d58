"""Tests for the public status of a running trial.

tests/cluster/drills/test_secret_trial.py checks every interface of a real trial for leaks.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.trial.public_view import PublicAlert, PublicTrialStatus, build_trial_status, read_trial_status
from drillyard.errors import Misuse
from drillyard.model.drill_expectations import GradingCriteria, Resolution
from drillyard.model.tape import DiagnosisEvent, TapeEventKind, TimeLimits
from drillyard.runtimes.trial_lock import check_no_trial, hold_trial_lock
from tests.support.trial_tapes import tape


def test_stale_trial_lock_is_ignored(tmp_path: Path) -> None:
    with hold_trial_lock(tmp_path):
        assert read_trial_status(tmp_path) == PublicTrialStatus()
        with pytest.raises(Misuse, match="a trial is running"):
            check_no_trial(tmp_path)
    assert list(tmp_path.iterdir())
    assert read_trial_status(tmp_path) is None
    check_no_trial(tmp_path)


def test_status_does_not_reveal_fault_before_alert() -> None:
    before_the_page = [one for one in tape() if one.at < 10.2]
    assert build_trial_status(TrialHistory(before_the_page), "rules", 1000.0) == PublicTrialStatus("rules")


def test_status_has_alerts_and_current_diagnoses() -> None:
    more = (
        DiagnosisEvent(at=13.0, cause="paused", members=("pd0", "pd1")),
        DiagnosisEvent(at=14.0, cause="", members=("pd0",)),
    )
    notice = build_trial_status(TrialHistory(tape(*more)), "", 1000.0)
    assert notice.tickets == (PublicAlert(1010.4, "tikv1 does not serve", is_open=False),)
    assert (notice.answers, notice.closing) == ({"tikv1": "killed", "pd1": "paused"}, "repaired")


def test_deadline_is_conservative_and_does_not_reveal_false_alarm() -> None:
    first, *rest = tape()
    first = replace(first, limits=TimeLimits(1200.0, 1200.0, 10.0))
    false_alarm = [
        replace(first, expected=GradingCriteria(closings=(Resolution.NOTHING_WRONG,))),
        *(e for e in rest if e.kind is not TapeEventKind.FAULT),
    ]
    for events in ([first, *rest], false_alarm):
        notice = build_trial_status(TrialHistory(events), "", 0.0)
        assert (notice.paged_at, notice.due_at) == (10.4, 10.4 + 1140.0)
