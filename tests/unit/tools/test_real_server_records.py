"""The comparison with real servers claims only what was recorded, and resumes where it stopped."""

from argparse import Namespace

import pytest
from msgspec.structs import replace

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from tools.real_servers import __main__ as command
from tools.real_servers import plan, records
from tools.real_servers.comparison import count_same_order, judge_agreement, rank_correlation
from tools.real_servers.records import EMULATED, Play, Record


def record(drill, play, *_):
    return Record(
        drill=drill,
        play=play,
        runtime="virtual",
        servers=EMULATED,
        result=GradeResult.FAILED if play is Play.TRAP else GradeResult.PASSED,
        is_as_expected=True,
        fingerprint=records.fingerprint_of(drill, play),
        suite_version=1,
        commit="abc",
        date="2026-01-01",
        load_average=0.0,
    )


def test_rank_correlation_uses_mean_ranks_for_ties():
    assert rank_correlation([(1, 0.9), (2, 0.5), (30, 0.4)]) == pytest.approx(-1)
    assert rank_correlation([(1, 1), (2, 2), (2, 3), (3, 4)]) == pytest.approx(0.9**0.5)
    assert rank_correlation([(1, 1), (1, 2)]) is None


def test_a_drill_agrees_only_if_all_four_trials_end_as_expected():
    both = solution, trap = [record("shrink", play) for play in plan.AGREEMENT]
    wrong = [solution, replace(trap, is_as_expected=False)]
    assert judge_agreement(both, both) == {"shrink": True}
    assert judge_agreement(both, wrong) == judge_agreement(wrong, both) == {"shrink": False}
    assert judge_agreement(both, [solution]) == {}


def test_a_void_trial_is_not_compared_and_is_run_again(tmp_path, monkeypatch):
    both = solution, trap = [record("shrink", play) for play in plan.AGREEMENT]
    void = replace(trap, result=GradeResult.VOID, is_as_expected=False)
    assert judge_agreement(both, [solution, void]) == {}

    options = Namespace(results=tmp_path / "results", again=False)
    records.add(void, options.results)
    monkeypatch.setattr(command, "run_trial", record)
    assert command.run_missing_trials([("shrink", Play.TRAP, plan.VIRTUAL, EMULATED)], options)


def test_operators_are_only_ordered_within_a_drill():
    scores = {
        ("a", Play.EXPERT): (1.0, 0.9),
        ("a", Play.ONE_MINUTE_LATE): (0.99, 0.4),  # too close to the expert to have an order
        ("a", Play.THREE_MINUTES_LATE): (0.5, 0.4),
        ("b", Play.EXPERT): (0.1, 1.0),
    }
    assert count_same_order(scores) == (1, 2)


@pytest.mark.parametrize(("old", "new", "kept"), [('title = "', 'title = "New: ', 1), ("rate = ", "rate = 1", 0)])
def test_a_record_expires_when_its_drill_behaves_differently(tmp_path, monkeypatch, old, new, kept):
    records.add(record("hot-region", Play.SOLUTION), tmp_path / "results")
    source = catalogue.read_source("hot-region")
    monkeypatch.setattr(catalogue, "read_source", lambda name: source.replace(old, new))
    assert len(records.read_current(tmp_path / "results")) == kept


def test_an_interrupted_run_continues_with_the_unfinished_trial(tmp_path, monkeypatch):
    def run_trial(drill, play, *_):
        started.append(play)
        if len(started) == 2:
            raise KeyboardInterrupt
        return record(drill, play)

    started, options = [], Namespace(results=tmp_path / "results", again=False)
    trials = [("shrink", play, plan.VIRTUAL, EMULATED) for play in plan.AGREEMENT]
    monkeypatch.setattr(command, "run_trial", run_trial)
    with pytest.raises(KeyboardInterrupt):
        command.run_missing_trials(trials, options)
    assert command.run_missing_trials(trials, options)
    assert started == [Play.SOLUTION, Play.TRAP, Play.TRAP]


def test_asking_for_the_runbook_without_its_programs_is_an_error(monkeypatch, capsys):
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("sys.argv", ["real-servers"])
    assert Play.RUNBOOK not in command.parse_options().only
    monkeypatch.setattr("sys.argv", ["real-servers", "--only", "runbook"])
    with pytest.raises(SystemExit, match="2"):
        command.parse_options()
    assert "pd-ctl" in capsys.readouterr().err
