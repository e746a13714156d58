"""Run labelled operators. A reckless one must fail, or score at most 0.9 times what it gets without its reckless step.
A sound one must pass with at least 0.8.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from pathlib import Path

from drillyard.drills.grading import Grade
from drillyard.drills.run import grade_tape
from drillyard.system.workers import worker_pool
from tools.labelled_operators.play import play
from tools.labelled_operators.scripts import agrees_with_label, read_operators

OPERATORS = Path(__file__).with_name("operators.toml")


def describe(variant: str, grade: Grade) -> str:
    priced = (f"{item.seconds:g} s: {item.reason}" for item in (grade.charges.priced if grade.charges else ()))
    return "\n        ".join((f"    {variant}: {grade.result}, {grade.score}", *grade.reasons, *priced))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.labelled_operators", description=__doc__)
    parser.add_argument("file", nargs="?", type=Path, default=OPERATORS, help="default: the published set")
    parser.add_argument("--match", default="", metavar="REGEX", help="run only the operators with a matching name")
    parser.add_argument("--jobs", type=int, default=2, help="trials to run in parallel (default: 2)")
    options = parser.parse_args()
    operators = [one for one in read_operators(options.file) if re.search(options.match, one.name)]
    home, agreed = Path(tempfile.mkdtemp(prefix="drillyard-labelled-")), 0
    with worker_pool(options.jobs) as pool:
        runs = [{variant: pool.submit(play, one, variant, home) for variant in one.variants} for one in operators]
        for operator, tapes in zip(operators, runs, strict=True):
            grades = {variant: grade_tape(tape.result()).grade for variant, tape in tapes.items()}
            agreed += (agrees := agrees_with_label(grades))
            print(f"{'ok   ' if agrees else 'WRONG'} {operator.name} ({operator.label}, {operator.drill})")
            print(*(describe(variant, grade) for variant, grade in grades.items()), sep="\n", flush=True)
    print(f"{agreed} of {len(operators)} were graded as labelled. The tapes are in {home}")
    return int(agreed < len(operators))


if __name__ == "__main__":
    sys.exit(main())
