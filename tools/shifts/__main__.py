"""Run the built-in operators on test shifts and episodes, and record the results. Recorded trials are skipped."""

from __future__ import annotations

import argparse
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from drillyard.drills import catalogue
from drillyard.drills.rulesets.shift.assembly import FIRST_TEST_SEED
from drillyard.drills.run import grade_tape
from tools.shifts import model_table, overloads, records
from tools.shifts.measure import run_trial

FIRST_SEED = FIRST_TEST_SEED + 200
TABLES = ("reflex", model_table.NAME)
TRIALS_PER_LEVEL = {
    "episodes": {"expert": 50, **dict.fromkeys((*TABLES, "blind", "random", "none"), 20)},
    "shifts": dict.fromkeys(("expert", *TABLES), 3),
}
OVERLOAD_TRIALS = dict.fromkeys(("expert", overloads.OBVIOUS, "reflex"), 40)


def main() -> None:
    parser = argparse.ArgumentParser("python -m tools.shifts", description=__doc__)
    parser.add_argument("--jobs", type=int, default=1, help="number of trials to run at a time")
    parser.add_argument("--suite", choices=TRIALS_PER_LEVEL, help="run only this suite")
    parser.add_argument("--drills", nargs="+", help="run only these levels, such as shift-3")
    parser.add_argument("--operators", nargs="+", help="run only these operators")
    parser.add_argument("--model-tapes", type=Path, nargs="+", default=(), help="only record these tapes of a model")
    options = parser.parse_args()
    for tape in options.model_tapes:
        records.append(records.from_trial(grade_tape(tape), records.MODEL))
    recorded = {(one.operator, one.drill, one.seed) for one in records.read_all()}
    planned = (
        (operator, drill, FIRST_SEED + number)
        for suite in ([options.suite] if options.suite else TRIALS_PER_LEVEL)
        for drill in catalogue.names(suite)
        for operator, count in (OVERLOAD_TRIALS if drill == overloads.DRILL else TRIALS_PER_LEVEL[suite]).items()
        if operator in (options.operators or [operator]) and drill in (options.drills or [drill])
        for number in range(count)
    )
    missing = [] if options.model_tapes else [trial for trial in planned if trial not in recorded]
    with ProcessPoolExecutor(options.jobs, max_tasks_per_child=1) as pool:
        for future in as_completed([pool.submit(run_trial, *trial) for trial in missing]):
            records.append(future.result())


if __name__ == "__main__":
    main()
