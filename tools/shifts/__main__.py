"""Run the built-in operators on test shifts, and record scores, CPU time and memory. Recorded trials are skipped."""

from __future__ import annotations

import argparse
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from drillyard.drills.rulesets.shift.generator import FIRST_TEST_SEED, LEVELS
from drillyard.drills.rulesets.shift.sources import SUITE
from drillyard.drills.run import grade_tape
from tools.shifts import records
from tools.shifts.measure import run_trial

FIRST_SEED = FIRST_TEST_SEED + 200
BASELINES = ("none", "random", "blind", "rules")
TRIALS = (
    *(("expert", level, FIRST_SEED + number) for number in range(10) for level in LEVELS),
    *((name, level, FIRST_SEED + number) for number, level in enumerate((1, 3, 1, 2, 1)) for name in BASELINES),
)


def main() -> None:
    parser = argparse.ArgumentParser("python -m tools.shifts", description=__doc__)
    parser.add_argument("--jobs", type=int, default=1, help="number of trials to run at a time")
    parser.add_argument("--first", type=int, metavar="N", help="run only the first N trials, which are the expert's")
    parser.add_argument("--model-tapes", type=Path, nargs="+", default=(), help="only record these tapes of a model")
    options = parser.parse_args()
    for tape in options.model_tapes:
        records.append(records.from_trial(grade_tape(tape), "model"))
    recorded = {(one.operator, one.level, one.seed) for one in records.read_all() if one.suite_version == SUITE.version}
    missing = [] if options.model_tapes else [trial for trial in TRIALS[: options.first] if trial not in recorded]
    with ProcessPoolExecutor(options.jobs, max_tasks_per_child=1) as pool:
        for future in as_completed([pool.submit(run_trial, *trial) for trial in missing]):
            records.append(future.result())


if __name__ == "__main__":
    main()
