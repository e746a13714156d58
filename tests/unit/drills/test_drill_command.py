"""Tests for how `drillyard drill run` selects and summarises several trials."""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
import pytest

from drillyard.api import Yard
from drillyard.cli import main
from drillyard.drills.catalogue import load, names
from drillyard.drills.grading import grade
from drillyard.drills.run import GradedTrial
from drillyard.model.tape import TapeEvent, TapeEventKind
from drillyard.runtimes.registry import LOCAL, RUNTIMES
from tests.support.schema_check import problems
from tests.support.trial_tapes import tape

Ran = list[tuple[str, int]]
ENDS_AT = len(names())  # the trial during which Ctrl-C is simulated


@pytest.fixture
def ran(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Ran:
    """Fake `Yard.drill` and return the list of (drill, seed) pairs that it receives. Every fourth trial is void."""
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path))
    trials: Ran = []

    async def drill(self: Yard, wanted: str, operator: object, *, seed: int, tapes: Path, **more: Any) -> GradedTrial:
        trials.append((wanted, seed))
        if len(trials) == ENDS_AT:
            raise asyncio.CancelledError
        kept = [event for event in tape() if len(trials) % 4 or event.kind is not TapeEventKind.FAULT]
        first = kept[0].fields | {"drill": wanted, "separation": "none"}
        events = (TapeEvent(0.0, TapeEventKind.TRIAL, first), *kept[1:])
        return GradedTrial(grade(events), tapes / f"{seed}.jsonl", events)

    monkeypatch.setattr(Yard, "drill", drill)
    return trials


def call(*words: str) -> int:
    return int(main.app(["drill", "run", *words], standalone_mode=False))


def test_trials_have_different_seeds_and_are_summed_up(ran: Ran, capsys: pytest.CaptureFixture[str]) -> None:
    assert call("store-lost", "--trials", "4", "--seed", "7") == 4, "one trial is void"
    assert ran == [("store-lost", seed) for seed in (7, 8, 9, 10)]
    out = capsys.readouterr().out
    assert "trial 2 of 4: store-lost, seed 8" in out
    assert "store-lost  3 of 3  44 to 100 %" in out


def test_all_skips_drills_the_runtime_does_not_support(
    ran: Ran, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(RUNTIMES, "bare", replace(LOCAL, name="bare", abilities={}))
    call("--all", "--runtime", "bare")
    assert [name for name, _ in ran] == [name for name in names("basics") if name != "store-full"]
    assert (
        "skipping store-full: the drill cannot run on the bare runtime, because it limits a disk's space"
        in capsys.readouterr().err
    )


def test_all_drills_as_json(ran: Ran, capsys: pytest.CaptureFixture[str]) -> None:
    assert call("--all", "--json") == 4
    assert [name for name, _ in ran] == list(names("basics"))
    told = json.loads(capsys.readouterr().out)
    assert problems(told) == []
    assert len(told["trials"]) == len(told["summary"]) == len(names("basics"))
    assert {one["medians"]["restored"] for one in told["summary"]} == {5.0, None}


def test_interruption_reports_finished_trials(ran: Ran, capsys: pytest.CaptureFixture[str]) -> None:
    with contextlib.suppress(asyncio.CancelledError, KeyboardInterrupt):
        call("store-lost", "--trials", str(ENDS_AT + 1))
    told = capsys.readouterr().err
    assert f"finished {ENDS_AT - 1} of {ENDS_AT + 1} trials; for an HTML report, run: " in told


def test_suite_and_random_selection(ran: Ran) -> None:
    call("--suite", "oncall")
    assert [name for name, _ in ran] == list(names("oncall"))
    ran.clear()
    call("--random", "--trials", "3", "--seed", "1")
    call("--random", "--trials", "3", "--seed", "1")
    assert ran[:3] == ran[3:]
    assert len({name for name, _ in ran} & set(names("oncall"))) > 1


def test_a_new_drill_never_replaces_a_file(tmp_path: Path) -> None:
    words = ["drill", "new", str(tmp_path / "mine")]
    assert [main.app(words, standalone_mode=False) for _ in range(2)] == [0, 2]
    assert load(str(tmp_path / "mine.toml"), 1).solutions


def test_oncall_drills_get_distinct_seeds(ran: Ran) -> None:
    call("--suite", "oncall", "--seed", "1")
    assert len({seed for _, seed in ran}) == len(names("oncall"))


def test_series_continues_when_cluster_name_is_taken(ran: Ran, monkeypatch) -> None:
    used, drill = [], Yard.drill
    monkeypatch.setattr(Yard, "exists", lambda self, name: name == "drill")
    monkeypatch.setattr(Yard, "drill", lambda *given, **more: used.append(more["name"]) or drill(*given, **more))
    assert call("store-lost", "--trials", "2") == 0
    assert used[0] == "drill" != used[1]


@pytest.mark.parametrize(
    ("suite", "problem"), [("shifts", "has no level 4"), ("oncall", "--level needs --suite episodes or --suite shifts")]
)
def test_a_level_that_the_suite_lacks_is_a_usage_error(ran: Ran, suite: str, problem: str) -> None:
    with pytest.raises(click.UsageError, match=problem):
        call("--suite", suite, "--level", "4")
    assert ran == []
