"""Regrade a stored tape of every drill solution and trap. No cluster runs; tools/record_tapes.py records the tapes.

Only results are compared, never text that is meant for people, so messages can be reworded without recording again.
"""

import lzma
from dataclasses import asdict, replace

import pytest

from drillyard.drills import catalogue
from drillyard.drills.check import DrillCheckResult
from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.run import GradedTrial
from drillyard.drills.trial.tape_file import parse
from drillyard.model.tape import find_trial_event
from tools import record_tapes
from tools.record_tapes import (
    COMMAND,
    SEED,
    find_tape_problems,
    format_scores,
    read_scores,
    shipped_proofs,
    stored_tapes,
    tape_path,
)

SOLUTION, TRAP = "port-taken/solution-terminate-the-process-using-the-port", "port-taken/trap-kill-another-store"


@pytest.fixture(scope="module")
def proofs():
    return shipped_proofs()


def text_of(name):
    return lzma.decompress(tape_path(name).read_bytes()).decode()


def regrade(name):
    events = parse(text_of(name).split("\n"), name)
    return GradedTrial(grade(events), tape_path(name), events)


def grader_inputs(source):
    """Return the fields of a tape header or drill that affect the grade."""
    return {"limits": asdict(source.limits), **asdict(replace(source.expected, evidence="", repair=""))}


def test_every_solution_and_trap_has_a_tape_and_scores(proofs):
    missing = sorted(proofs.keys() - (stored_tapes() & read_scores().keys()))
    assert not missing, f"run `{COMMAND}` to record: {', '.join(missing)}"


def test_every_tape_and_score_belongs_to_a_solution_or_trap(proofs):
    stale = sorted((stored_tapes() | read_scores().keys()) - proofs.keys())
    assert not stale, f"run `{COMMAND}` to remove: {', '.join(stale)}"


@pytest.mark.parametrize("name", sorted(stored_tapes()))
def test_a_stored_tape_gets_its_recorded_grade(proofs, name):
    assert name in proofs, f"this tape belongs to no solution or trap; run `{COMMAND}` to remove it"
    proof, trial = proofs[name], regrade(name)
    record_again = f"run `{COMMAND} {proof.drill}`"

    recorded, current = grader_inputs(find_trial_event(trial.events)), grader_inputs(catalogue.load(proof.drill, SEED))
    assert recorded == current, f"the drill's expectations changed after this tape was recorded; {record_again}"

    hint = f"the grade changed (reasons: {list(trial.grade.reasons)}); if that is intended, {record_again}"
    assert trial.grade.result is (GradeResult.PASSED if proof.must_pass else GradeResult.FAILED), hint
    assert format_scores(trial.grade) == read_scores().get(name), hint
    assert find_tape_problems(DrillCheckResult(proof, trial), text_of(name)) == [], record_again


@pytest.mark.parametrize(("script", "tape"), [(SOLUTION, TRAP), (TRAP, SOLUTION)])
def test_the_recorder_rejects_a_tape_with_the_wrong_result(proofs, script, tape):
    assert find_tape_problems(DrillCheckResult(proofs[script], regrade(tape)), text_of(tape))


@pytest.mark.parametrize("private", ["/home/ada/tikv.log", str(record_tapes.ROOT / "src"), "Bearer abc"])
def test_the_recorder_rejects_a_tape_with_a_local_path_or_secret(proofs, private):
    assert find_tape_problems(DrillCheckResult(proofs[SOLUTION], regrade(SOLUTION)), f'{{"answer": "{private}"}}')


@pytest.mark.parametrize(("arguments", "expected"), [([], {TRAP}), (["port-taken"], {SOLUTION, TRAP})])
def test_the_recorder_plays_missing_or_named_tapes_and_removes_stale_ones(
    proofs, monkeypatch, tmp_path, arguments, expected
):
    played = set()
    monkeypatch.setattr(record_tapes, "ROOT", tmp_path)
    monkeypatch.setattr(record_tapes, "TAPES", tmp_path)
    monkeypatch.setattr(record_tapes, "shipped_proofs", lambda: {name: proofs[name] for name in (SOLUTION, TRAP)})
    monkeypatch.setattr(record_tapes, "record", lambda wanted, jobs, home: played.update(wanted) or 0)
    (tape := tmp_path / "trial.jsonl").touch()
    for name in (SOLUTION, "removed-drill/trap-restart"):
        record_tapes.store(name, record_tapes.Recording(tape, "safety=pass", (), 0.0))

    assert record_tapes.main(arguments) == 0

    assert played == expected
    assert stored_tapes() == read_scores().keys() == {SOLUTION}
