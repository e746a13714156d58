"""Tests for how `drillyard drill check` selects and retries trials, and checks allowances. The trials are faked."""

import json
from dataclasses import replace

import pytest

from drillyard.campaigns import drill_check
from drillyard.cli import main
from drillyard.drills import catalogue
from drillyard.drills.grading import Grade, GradeResult, PriceCategory, PricedItem, Score, TrialTimes
from drillyard.drills.grading.charges import Charges
from drillyard.drills.run import GradedTrial
from drillyard.drills.spec.drill import OperatorScript
from tests.support.schema_check import problems
from tests.support.trial_tapes import tape


@pytest.fixture
def ran():
    return []


@pytest.fixture
def check(ran, tmp_path, monkeypatch, capsys):
    """Check a drill with the solutions `quick` and `slow`, whose costs are multiplied by the seed."""
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path))
    quick, slow, trap = (OperatorScript(name, ()) for name in ("quick", "slow", "wrong"))
    drill = replace(catalogue.load("slow-store", 1), solutions=(quick, slow), traps=(trap,))

    def call(*words, allowance_s=None, is_void=False, priced=(), code=0):
        async def run_script(scope, name, seed, script, cluster, tapes, **options):
            ran.append(script.name)
            grade = Grade(GradeResult.FAILED, TrialTimes(), safety=Score(False), score=0.0)
            if is_void:
                grade = Grade(GradeResult.VOID, TrialTimes())
            elif cost_s := {"quick": 1.0, "slow": 3.0}.get(script.name):
                charges = Charges(cost_s * seed, 0.0, 0.0, priced)
                grade = Grade(GradeResult.PASSED, TrialTimes(), score=1.0, charges=charges)
            return GradedTrial(grade, tapes, tuple(tape()))

        expected = replace(drill.expected, allowance_s=allowance_s)
        monkeypatch.setattr(catalogue, "load", lambda *_: replace(drill, expected=expected))
        monkeypatch.setattr(drill_check.DrillCheckResult, "coverage_gaps", [])
        monkeypatch.setattr(drill_check, "run_script", run_script)
        assert main.app(["drill", "check", "slow-store", "--jobs", "1", *words], standalone_mode=False) == code
        return "".join(capsys.readouterr())

    return call


@pytest.mark.parametrize(
    ("words", "names"),
    [
        ("--only wrong", ["wrong"]),
        ("--only slow --only blind", ["slow", "blind"]),
        ("--kind trap", ["wrong"]),
        ("--solutions", ["quick", "slow"]),
    ],
)
def test_selection(check, ran, words, names):
    check(*words.split())
    assert ran == names


def test_an_unknown_name_is_rejected_with_the_choices(check):
    assert "'quick', 'slow', 'wrong'" in check("--only", "quik", code=2)


@pytest.mark.parametrize(
    ("words", "allowance_s", "code", "text"),
    [
        ("", 3, 0, "`slow` passed, cost 3.00 s, score 1.000"),
        ("", 4, 0, "fits (at least 3 s, at most 4 s)"),
        ("", 0, 8, "too low (at least 3 s, at most 4 s); set allowance_s = 3.5"),
        ("", 4.1, 8, "too high"),
        ("", None, 0, "set allowance_s = 3.5"),
        ("--seeds 2", 4, 8, "no value fits"),
        ("--only slow", 50, 0, "fits (at least 3 s)"),
        ("--runtime local", 0, 0, "cost 3.00 s"),
    ],
)
def test_allowance(check, words, allowance_s, code, text):
    assert text in check(*words.split(), allowance_s=allowance_s, code=code)


def test_a_solution_shows_its_charges_only_if_it_has_any(check):
    priced = (PricedItem(PriceCategory.ROUTINE, 0.5, "It was not called for."),)
    assert "cost 1.00 s, charges 0.50 s, score" in check("--only", "quick", priced=priced)
    assert "cost 1.00 s, score" in check("--only", "quick")


def test_json(check):
    found = json.loads(check("--json"))
    assert problems(found) == []
    assert (found["proofs"][1]["cost_s"], found["allowances"][0]["suggested_s"]) == (3, 3.5)


@pytest.mark.parametrize(("runtime", "attempts"), [("virtual", 1), ("local", 3)])
def test_a_void_trial_is_retried_only_in_real_time(check, ran, runtime, attempts):
    check("--only", "quick", "--runtime", runtime, is_void=True, code=8)
    assert len(ran) == attempts
