"""Benchmark the cluster simulator and the consistency checkers."""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

from bench import figures, histories
from bench.deployment import BenchCluster
from bench.figures import Results
from bench.plan import BenchFailed
from drillyard.consistency import linearizability, serializability
from drillyard.consistency.linearizability import ClientOperation, HistoryVerdict

# Use enough seeds that the time to start and join the worker processes (0.3 s) is negligible.
RUNS = (
    (figures.SIMULATION, ("--seeds", "6000..6799", "--stores", "3")),
    (figures.SIMULATION_RANDOM_SIZE, ("--seeds", "6000..6799")),
    (figures.SIMULATION_ONE_CORE, ("--seeds", "6000..6399", "--jobs", "1")),
)
OPERATIONS, KEYS = 100_000, 1_000
TRANSACTIONS = 400


def measure_simulator(results: Results) -> None:
    """Measure the speed of `drillyard sim` on all cores and on one core. Every round uses the same seeds."""
    with tempfile.TemporaryDirectory() as home:
        command = BenchCluster(Path(home), Path())
        for figure, options in RUNS:
            told = command.run("sim", *options).document["simulation"]
            if told["failures"]:
                raise BenchFailed(
                    f"a simulation violated an invariant; replay it with: {told['failures'][0]['replay']}"
                )
            results.add(figure, told["virtual_s"] / told["elapsed_s"])


def measure_checkers(results: Results) -> None:
    _time_linearizability_check(results, figures.CHECKER, histories.generate_register_history(OPERATIONS, KEYS, seed=1))
    troubled = histories.generate_register_history(OPERATIONS, KEYS, seed=1, trouble=0.1)
    _time_linearizability_check(results, figures.CHECKER_WITH_FAILURES, troubled)
    history, opening = histories.generate_bank_history(TRANSACTIONS, seed=1)
    began = time.perf_counter()
    judged = serializability.check(history, initial=opening)
    results.add(figures.BANK, time.perf_counter() - began)
    _require_valid(judged)


def _time_linearizability_check(results: Results, figure: figures.Figure, operations: list[ClientOperation]) -> None:
    began = time.perf_counter()
    judged = linearizability.check(operations)
    results.add(figure, time.perf_counter() - began)
    _require_valid(judged)


def _require_valid(judged: linearizability.LinearizabilityResult | serializability.SerializabilityResult) -> None:
    if judged.verdict is not HistoryVerdict.LINEARIZABLE:
        raise BenchFailed(f"the checker did not accept a valid history: {judged.explain()}")
