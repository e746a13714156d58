"""Tests of `drillyard sim`, which simulates one cluster per random seed and checks its invariants."""

from __future__ import annotations

import pytest

from drillyard.operations.simulate import SimulationOptions, SimulationReport, _record_result, format_simulation_report
from tests.support.shell import Shell


def test_seed_range_is_simulated_and_checked(drillyard: Shell) -> None:
    result = drillyard("sim", "--seeds", "0..3", "--jobs", "2", "--json").document["simulation"]
    assert (result["seeds"], result["failures"], result["trace"]) == (4, [], None)
    assert result["virtual_s"] > 4
    assert result["totals"]["elections"] > 4
    assert result["totals"]["calls"] > 40


def test_same_seed_gives_the_same_trace_and_event_log(drillyard: Shell) -> None:
    first, second = (drillyard("sim", "--seed", "2", "--json").document["simulation"] for _ in range(2))
    assert first["trace"] == second["trace"]
    assert first["tale"] == second["tale"]
    assert any("faults begin" in line["text"] for line in first["tale"])
    ran = drillyard("sim", "--seed", "2")
    assert f"trace {first['trace']}" in ran.out
    assert "1 seed: " in ran.out


def test_stores_option_sets_the_cluster_size(drillyard: Shell) -> None:
    drawn, small, large = (
        drillyard("sim", "--seed", "2", *words, "--json").document["simulation"]
        for words in ((), ("--stores", "3"), ("--stores", "5"))
    )
    assert len({drawn["trace"], small["trace"], large["trace"]}) == 3
    assert any("store5" in line["text"] for line in large["tale"])
    assert not any("store4" in line["text"] for line in small["tale"])


@pytest.mark.parametrize(("stores", "replay"), [(None, "sim --seed 7"), (3, "sim --seed 7 --stores 3")])
def test_a_seed_that_fails_says_how_to_replay_it(stores: int | None, replay: str) -> None:
    report = SimulationReport(SimulationOptions(0, 9, stores=stores))
    result = {"seed": 7, "trace": "ab", "virtual_us": 5_000_000, "invariant": "liveness", "text": "nobody leads"}
    _record_result(report, result)
    assert not report.has_passed
    lines = "\n".join(format_simulation_report(report))
    assert "seed 7 failed on version " in lines
    assert "nobody leads" in lines
    assert lines.splitlines()[1].endswith(f"drillyard {replay}")


def test_non_linearizable_history_is_reported_as_a_failure() -> None:
    report = SimulationReport(SimulationOptions(0, 9))
    history = [
        [1, "put", "k", "1-1", 0, 10, "ok", None, False, None],
        [2, "get", "k", None, 20, 30, "ok", None, False, None],
    ]
    _record_result(report, {"seed": 8, "trace": "ab", "virtual_us": 5_000_000, "calls": 2, "history": history})
    assert [failure.invariant for failure in report.failures] == ["linearizable history"]
