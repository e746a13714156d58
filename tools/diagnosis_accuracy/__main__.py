"""Print a Markdown table of what the findings say in each `oncall` incident. Exit with 1 if any finding is wrong."""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from drillyard.drills import catalogue
from drillyard.system.workers import worker_pool
from tools.diagnosis_accuracy.surveys import VIEWS, survey_trial
from tools.diagnosis_accuracy.verdicts import Outcome, judge


def _is_incident(name: str) -> bool:
    alert = catalogue.load(name, 1).page
    return alert is None or alert.request is None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.diagnosis_accuracy", description=__doc__)
    parser.add_argument("drills", nargs="*", metavar="DRILL", help="default: all incidents of oncall")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2], help="default: 1 2")
    parser.add_argument("--jobs", type=int, default=2, help="trials to run in parallel (default: 2)")
    options = parser.parse_args()
    names = options.drills or [name for name in catalogue.names("oncall") if _is_incident(name)]
    totals = {view: Counter[Outcome]() for view in VIEWS}
    print("| Drill | Own cluster | Read-only attachment |\n| --- | --- | --- |")
    with worker_pool(options.jobs) as pool:
        runs = {name: [pool.submit(survey_trial, name, seed) for seed in options.seeds] for name in names}
        for name, futures in runs.items():
            cells = []
            for view in VIEWS:
                verdicts = (judge(future.result(), view) for future in futures)
                worst = max(verdicts, key=lambda verdict: list(Outcome).index(verdict.outcome))
                totals[view][worst.outcome] += 1
                details = worst.errors or [f"`{cause}`" for cause in worst.causes] or ["no finding"]
                cells.append(f"{worst.outcome}: {', '.join(details)}")
            print(f"| `{name}` | {' | '.join(cells)} |", flush=True)
    summaries = (", ".join(f"{outcome} {totals[view][outcome]}" for outcome in Outcome) for view in VIEWS)
    print(f"| **Total** | {' | '.join(summaries)} |")
    return int(any(counts[Outcome.WRONG] for counts in totals.values()))


if __name__ == "__main__":
    sys.exit(main())
