"""Measure what the solutions of the shipped drills cost, and write the allowances into the drill files.

An allowance must cover every solution, and be at most twice the cost of the first solution plus 2 s. This tool picks
the middle of the range that fits all the seeds it tried, which leaves room for other seeds. Each pair of drills that
`oncall-hard` can combine has its own allowance, in the file of the first drill.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
import tempfile
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.check import AllowanceCheck, largest_allowance_s
from drillyard.drills.grading import Grade, GradeResult
from drillyard.drills.rulesets.incident.combining import compatible_pairs
from drillyard.drills.scripted import run_script
from drillyard.runtimes.contract import UpRequest
from drillyard.system.workers import worker_pool

COMBINATION = "two-at-once"  # it can combine every pair
PAIR_TABLE = "[hard.allowances_s]"


def seeds_by_pair(wanted: int) -> dict[str, list[int]]:
    """Return `wanted` seeds of the combined drill for each pair, keyed as "FIRST+SECOND"."""
    pairs = compatible_pairs([catalogue.load(name, 1) for name in catalogue.names("oncall")], hides=False)
    found: dict[str, list[int]] = {f"{first.name}+{second.name}": [] for first, second in pairs}
    seeds = count(1)
    while min(map(len, found.values())) < wanted:
        *_, first, _, second = catalogue.load(COMBINATION, seed := next(seeds)).source.split()
        found[f"{first}+{second}"].append(seed)
    return {pair: own[:wanted] for pair, own in found.items()}


def play_solutions(name: str, seed: int) -> list[Grade]:
    with tempfile.TemporaryDirectory(prefix="drillyard-allowances-") as folder:
        scope, cluster = OperationContext.for_home(Path(folder)), UpRequest(runtime="virtual")
        return [
            asyncio.run(run_script(scope, name, seed, solution, cluster, Path(folder))).grade
            for solution in catalogue.load(name, seed).solutions
        ]


def choose_allowance(costs_by_seed: Sequence[Sequence[float]]) -> float | None:
    least, most = max(map(max, costs_by_seed)), min(largest_allowance_s(costs[0]) for costs in costs_by_seed)
    return AllowanceCheck("", None, None, least, most).suggested_s


def write_allowance(subject: str, allowance_s: float) -> None:
    name, _, partner = subject.partition("+")
    path = catalogue.SUITES_DIR / catalogue.suite_of(name) / f"{name}.toml"
    text, key = path.read_text(encoding="utf-8"), partner or "allowance_s"
    if partner and PAIR_TABLE not in text:
        text = text.replace("[[solutions]]", f"{PAIR_TABLE}\n\n[[solutions]]", 1)
    text, replaced = re.subn(rf"(?m)^{key} = .*", f"{key} = {allowance_s}", text)
    if not replaced:
        end = text.index("\n\n[", text.index(PAIR_TABLE) if partner else 0)
        text = f"{text[:end]}\n{key} = {allowance_s}{text[end:]}"
    path.with_suffix(".partial").write_text(text, encoding="utf-8")
    path.with_suffix(".partial").replace(path)  # running trials read the file


def select_trials(subjects: Sequence[str], seeds: int) -> Iterator[tuple[str, str, Sequence[int]]]:
    """Yield (subject, drill, seeds) for the named drills, suites and pairs."""
    for name in (*catalogue.names("basics"), *catalogue.names("oncall")):
        if name in subjects or catalogue.suite_of(name) in subjects:
            yield name, name, range(1, seeds + 1)
    if any("+" in subject or subject == "oncall-hard" for subject in subjects):
        for pair, own in seeds_by_pair(seeds).items():
            if pair in subjects or "oncall-hard" in subjects:
                yield pair, COMBINATION, own


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.allowances", description=__doc__)
    parser.add_argument("subjects", nargs="+", metavar="NAME", help="a suite, a drill, or a pair as FIRST+SECOND")
    parser.add_argument("--seeds", type=int, default=3, help="seeds for each drill or pair (default: 3)")
    parser.add_argument("--jobs", type=int, default=2, help="trials to run in parallel (default: 2)")
    options, failures = parser.parse_args(), 0
    if not (trials := list(select_trials(options.subjects, options.seeds))):
        parser.error("no drill has such a name; see `drillyard drill list`")
    with worker_pool(options.jobs) as pool:
        runs = [[pool.submit(play_solutions, name, seed) for seed in seeds] for _, name, seeds in trials]
        for (subject, _, seeds), futures in zip(trials, runs, strict=True):
            grades = [future.result() for future in futures]
            costs = [[grade.charges.cost_s if grade.charges else 0.0 for grade in own] for own in grades]
            reasons = [grade.reasons for own in grades for grade in own if grade.result is not GradeResult.PASSED]
            if not reasons and (allowance_s := choose_allowance(costs)) is not None:
                write_allowance(subject, allowance_s)
                print(f"{subject}: {allowance_s} for the costs {costs}", flush=True)
            else:
                failures += 1
                print(f"{subject}: NO ALLOWANCE fits the costs {costs} of seeds {list(seeds)}", *reasons, flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
