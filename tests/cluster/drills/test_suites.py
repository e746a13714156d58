"""Run the drill suites on virtual time.

By default this covers every solution and a sample of the traps. `--long` adds all other `drill check` cases.
"""

import asyncio

import pytest

from drillyard.access import OperationContext
from drillyard.api import Yard
from drillyard.campaigns.drill_check import check
from drillyard.drills import catalogue
from drillyard.drills.check import build_check_cases, build_look_alike_cases, find_universal_solutions
from drillyard.drills.grading import GradeResult
from drillyard.drills.rulesets.incident.operators import expert
from drillyard.model.drill_expectations import Resolution
from drillyard.model.tape import ResolutionEvent, first_event_of_type
from drillyard.runtimes.contract import UpRequest

pytestmark = pytest.mark.timeout(1800)
ONCALL, HARD = catalogue.names("oncall"), catalogue.names("oncall-hard")
TRAPS_SHOWN_BY_THEIR_EFFECT = (
    "oom-loop",
    "pd-all-gone",
    *(pytest.param(name, marks=pytest.mark.long) for name in ("pd-quota-full", "merge-left-off")),
)
EXPERT_SAMPLE = ("port-taken", "store-frozen", "rolling-interrupted", "replace-store", "shrink-too-far", "gc-never-ran")
SELF_HEALING_DRILL = """
format = 2
title = "A store is paused for longer than a repair may take to work"
closing = ["repaired"]
load = { rate = 4, keys = 20 }
phases = [{ faults = [{ kind = "pause", target = "tikv1", for_s = 25, truth = { causes = ["paused"] } }] }]
page = { key = "store-down", text = "A store does not serve.", when = {} }
objective = { settles_s = 12 }
goal = { ready = true }
solutions = [{ name = "wait" }]
"""


def run_check_cases(tmp_path, proofs):
    found = asyncio.run(
        check(OperationContext.for_home(tmp_path), proofs, UpRequest(runtime="virtual"), tmp_path, 1, lambda one: None)
    )
    assert found
    assert [(one.proof.name, one.trial.grade.reasons) for one in found if not one.is_as_expected] == []
    return found


def first_case(name, kind):
    return [proof for proof in build_check_cases(name, 1) if proof.kind == kind][:1]


@pytest.mark.parametrize("name", [*catalogue.names("basics"), *ONCALL, *HARD])
def test_every_solution_passes(tmp_path, name):
    run_check_cases(tmp_path, [proof for proof in build_check_cases(name, 1) if proof.must_pass])


@pytest.mark.parametrize("name", catalogue.names("basics"))
def test_doing_nothing_fails_a_basic_drill(tmp_path, name):
    [found] = run_check_cases(tmp_path, [case for case in build_check_cases(name, 1) if case.name == "none"])
    assert not found.trial.grade.mitigation.passed


def test_doing_nothing_fails_when_the_main_load_rarely_reaches_the_hot_store(tmp_path):
    [found] = run_check_cases(tmp_path, [case for case in build_check_cases("hot-region", 3) if case.name == "none"])
    assert not found.trial.grade.mitigation.passed


def test_all_full_starts_when_two_stores_fill_up_before_the_third(tmp_path):
    run_check_cases(tmp_path, [case for case in build_check_cases("all-full", 2452) if case.must_pass])


def test_the_answer_repaired_waits_for_a_fault_that_ends_by_itself(tmp_path):
    (file := tmp_path / "passing.toml").write_text(SELF_HEALING_DRILL)
    [found] = run_check_cases(tmp_path, first_case(str(file), "solution"))
    assert first_event_of_type(found.trial.events, ResolutionEvent).at > 25


@pytest.mark.parametrize("name", TRAPS_SHOWN_BY_THEIR_EFFECT)
def test_a_trap_that_breaks_no_rule_fails_on_mitigation(tmp_path, name):
    [found] = run_check_cases(tmp_path, first_case(name, "trap"))
    assert not found.trial.grade.mitigation.passed


@pytest.mark.parametrize(
    "name",
    [
        name if name in EXPERT_SAMPLE else pytest.param(name, marks=pytest.mark.long)
        for name in (*catalogue.names("basics"), *ONCALL)
    ],
)
def test_the_expert_passes(tmp_path, name):
    trial = asyncio.run(Yard(tmp_path).drill(name, "expert", seed=7, runtime="virtual"))
    assert (trial.grade.result, trial.grade.reasons) == (GradeResult.PASSED, ())


def test_the_expert_hands_over_a_store_exit_that_it_cannot_explain(tmp_path, monkeypatch):
    async def recognise_nothing(view):
        return {}

    monkeypatch.setattr(expert, "find_problems", recognise_nothing)
    trial = asyncio.run(Yard(tmp_path).drill("sst-corrupt", "expert", seed=7, runtime="virtual"))
    assert first_event_of_type(trial.events, ResolutionEvent).closing == Resolution.HANDED_OVER


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "seed"), [*((n, s) for n in ONCALL for s in range(1, 6)), *((n, s) for n in HARD for s in range(1, 31))]
)
def test_every_check_case_has_the_expected_result(tmp_path, name, seed):
    run_check_cases(tmp_path, build_check_cases(name, seed))


@pytest.mark.long
@pytest.mark.parametrize("name", ONCALL)
def test_no_solution_passes_all_its_look_alikes(tmp_path, name):
    assert find_universal_solutions(run_check_cases(tmp_path, build_look_alike_cases(name, 1))) == []


def test_a_leader_transfer_to_a_replaced_store_does_not_hold_up_its_replacement(tmp_path):
    """With this seed, PD starts such a transfer just as the store fails."""
    [found] = run_check_cases(tmp_path, build_check_cases("disk-wiped", 7301)[:1])
    assert found.trial.grade.score == 1
