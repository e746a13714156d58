"""Tests for saving and loading benchmark results, including the partial results of a failed run."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from bench import __main__ as command
from bench import saved_results
from bench.figures import Figure, Results
from bench.plan import Bench, BenchFailed

FIGURE = Figure("x", "x", "s")


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(saved_results, "DIRECTORY", tmp_path / "results")
    return tmp_path / "results"


def make_benchmark(bad_round: int) -> Bench:
    """Return a benchmark that fails in round `bad_round`, or never fails if `bad_round` is 0."""

    def measure(results: Results) -> None:
        if sum(map(len, results.samples.values())) + 1 == bad_round:
            raise BenchFailed("the cluster is unavailable")
        results.add(FIGURE, 1.0)
        results.mark_missing("client-go", "Go is missing")

    return Bench("some", "", measure)


def test_saved_results_round_trip(directory: Path) -> None:
    told = command.run_benchmark(make_benchmark(0), rounds=3, is_kept=True)
    assert saved_results.read() == {"some": told}
    assert told["figures"][0]["samples"] == [1.0, 1.0, 1.0]
    assert told["missing"] == {"client-go": "Go is missing"}
    assert {"commit", "date", "machine"} <= set(told)


def test_rounds_before_a_failure_are_saved(directory: Path) -> None:
    told = command.run_benchmark(make_benchmark(3), rounds=5, is_kept=True)
    assert told["figures"][0]["runs"] == 2
    assert told["failure"] == "round 3: BenchFailed: the cluster is unavailable"
    assert saved_results.read() == {"some": told}


@pytest.mark.parametrize("trouble", [BenchFailed("x"), OSError("x"), subprocess.TimeoutExpired("x", 1), KeyError("x")])
def test_run_without_samples_keeps_previous_results(directory: Path, trouble: Exception) -> None:
    command.run_benchmark(make_benchmark(0), rounds=1, is_kept=True)
    before = saved_results.read()

    def measure(results: Results) -> None:
        raise trouble

    assert "failure" in command.run_benchmark(Bench("some", "", measure), rounds=1, is_kept=True)
    assert saved_results.read() == before


def test_a_file_has_a_line_for_each_figure(directory: Path) -> None:
    command.run_benchmark(make_benchmark(0), rounds=1, is_kept=True)
    text = (directory / "some.json").read_text()
    assert json.loads(text)["figures"]
    assert [line for line in text.splitlines() if '"key": "x"' in line]
