"""Measure the CPU cost of virtual time, and compare it with an earlier release.

A shared machine's speed changes from second to second. The two versions therefore run the same scenario in two
processes, which take turns after every few simulated seconds.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench.figures import Figure, Results
from bench.plan import BenchFailed
from bench.previous_release import LATEST_COMMIT, Variables
from bench.virtual_scenario import TURN_S, TURNS

SCENARIO_SCRIPT = Path(__file__).with_name("virtual_scenario.py")


class Comparison(NamedTuple):
    absolute: Figure
    relative: Figure

    @classmethod
    def of(cls, key: str, name: str, unit: str) -> Comparison:
        relative = Figure(f"{key}-ratio", f"{name}, relative to {LATEST_COMMIT}", "x", 1.0)
        return cls(Figure(key, name, unit), relative)

    def record(self, results: Results, current: float, earlier: float | None = None) -> None:
        results.add(self.absolute, current)
        if earlier is not None:
            results.add(self.relative, current / earlier)


SECOND = {
    "small": Comparison.of("second-small", "CPU time per simulated second with 3 stores and 16 regions", "ms"),
    "large": Comparison.of("second-large", "CPU time per simulated second with 9 stores and 160 regions", "ms"),
    "no-quorum": Comparison.of("second-no-quorum", "CPU time per simulated second while a quorum is lost", "ms"),
}
LARGE_SETUP = Comparison.of("setup-large", "CPU time to set up 9 stores and 160 regions", "s")
FIGURES = tuple(figure for comparison in (*SECOND.values(), LARGE_SETUP) for figure in comparison)


def measure(results: Results, versions: list[Variables]) -> None:
    """Run all scenarios. `versions` has the environment for the current code, then any for the earlier release."""
    for scenario in SECOND:
        measure_scenario(scenario, results, versions)


def measure_scenario(scenario: str, results: Results, versions: list[Variables]) -> None:
    command, pipe = [sys.executable, "-P", str(SCENARIO_SCRIPT), scenario], subprocess.PIPE
    with ExitStack() as stack:
        processes, setups_s = [], []
        for variables in versions:
            process = stack.enter_context(subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, bufsize=0))
            processes.append(process)
            setups_s.append(_take_turn(process))
        turns_s = [[_take_turn(process) for process in processes] for _ in range(TURNS)]
    SECOND[scenario].record(results, *(1000 * sum(own) / (TURNS * TURN_S) for own in zip(*turns_s, strict=True)))
    if scenario == "large":
        LARGE_SETUP.record(results, *setups_s)


def _take_turn(process: subprocess.Popen[bytes]) -> float:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(b"\n")
    if not (line := process.stdout.readline()):
        raise BenchFailed("the trial ended before the measurement did")
    return float(line)
