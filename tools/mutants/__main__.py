"""Play mutants of the drills' solutions.

Every harmful mutant must fail, every harmless one must pass, and a delay must never raise the score.
"""

from __future__ import annotations

import argparse
import re
import shutil
import sys
import tempfile
from collections import Counter
from functools import partial
from pathlib import Path

from drillyard.drills import catalogue
from drillyard.system.workers import worker_pool
from tools.mutants.generate import Kind, sample_mutants
from tools.mutants.play import find_problem


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.mutants", description=__doc__)
    parser.add_argument("drills", nargs="*", metavar="DRILL", help="drill names or files (default: all shipped drills)")
    parser.add_argument("--seed", type=int, default=1, help="seed for the trials and the sample (default: 1)")
    parser.add_argument("--per-kind", type=int, default=3, help="mutants of each kind for each drill (default: 3)")
    parser.add_argument("--match", default="", metavar="REGEX", help="play only mutants with a matching description")
    parser.add_argument("--jobs", type=int, default=2, help="trials to run in parallel (default: 2)")
    options = parser.parse_args()
    mutants = [
        mutant
        for name in options.drills or catalogue.names()
        for mutant in sample_mutants(name, options.seed, options.per_kind)
        if re.search(options.match, str(mutant))
    ]
    home, right = Path(tempfile.mkdtemp(prefix="drillyard-mutants-")), Counter[Kind]()
    with worker_pool(options.jobs) as pool:
        for mutant, problem in zip(mutants, pool.map(partial(find_problem, home=home), mutants), strict=True):
            print(f"WRONG {mutant}: {problem}" if problem else f"ok    {mutant}", flush=True)
            right[mutant.kind] += not problem
    for kind, total in Counter(mutant.kind for mutant in mutants).items():
        print(f"{kind}: {right[kind]} of {total} as expected")
    if right.total() < len(mutants):
        return 1  # the tapes stay for inspection
    shutil.rmtree(home)
    return 0


if __name__ == "__main__":
    sys.exit(main())
