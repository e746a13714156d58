"""Measure the built-in operators' pass rates and mean scores on the `oncall` suite, for the manual."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bench import campaigns
from bench.figures import Figure, Results

OPERATORS = {
    "expert": "follows rules based on the runbook",
    "blind": "tries every common fix",
    "random": "takes random actions",
    "none": "does nothing",
}
SCORES = ("passed", "diagnosis", "mitigation", "safety")


def figure(operator: str, score: str) -> Figure:
    return Figure(f"baseline-{operator}-{score}", f"`{operator}` on `oncall`: {score}", "%", is_rate=True)


def mean_score_figure(operator: str) -> Figure:
    return Figure(f"baseline-{operator}-score", f"`{operator}` on `oncall`: mean score", "", is_rate=True)


def measure(results: Results) -> None:
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as name:
        folder, seed = Path(name), 1 + len(results.samples.get(figure("none", "passed"), ()))
        text = f'suite = "oncall"\noperators = {list(OPERATORS)}\nseed = {seed}\n'
        (folder / "c.toml").write_text(text, encoding="utf-8")
        campaigns.start_campaign_command(folder, "run", "c.toml", "-o", "out").wait()
        record_results(campaigns.read_campaign_output(folder), results)


def record_results(report: Mapping[str, Any], results: Results) -> None:
    for one in report["operators"]:
        results.add(mean_score_figure(one["operator"]), one["mean_score"])
        for name, score in {"passed": one, **one["scores"]}.items():
            results.add(figure(one["operator"], name), 100 * score["passed"] / one["counted"])
