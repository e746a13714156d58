"""A sample of `python -m tools.diagnosis_accuracy`, and a check that its judge notices wrong findings."""

from dataclasses import replace

import pytest

from drillyard.health.causes.cause import Cause
from tools.diagnosis_accuracy.surveys import VIEWS, survey_trial
from tools.diagnosis_accuracy.verdicts import Outcome, judge


@pytest.mark.parametrize(
    "drill",
    ["slow-store", "far-pd-leader", "cut-from-pd", "pd-disk-hung", "pd-port-blocked", "pd-quota-full", "one-hot-key"],
)
def test_both_views_name_the_cause(drill):
    trial = survey_trial(drill, 1)
    assert [judge(trial, view).outcome for view in VIEWS] == [Outcome.CAUSE] * 2


def test_the_judge_rejects_false_causes_and_traps():
    trial = survey_trial("clients-cut", 1)
    (cut,) = next(true for true in trial.truth if not true.is_optional).subjects
    planted = Cause("crashed", "text", "data", f"`drillyard restart {cut} --name drill`", (cut,))
    wrong = replace(trial, during={"own": replace(trial.during["own"], check_causes=(planted,))})
    assert judge(trial, "own").errors == ()
    assert judge(wrong, "own").errors == ("crashed is false: text", f"the fix restart {cut} is a trap")
