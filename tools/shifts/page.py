"""The tables of docs/internals/shifts.md."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import fmean, median

from drillyard.drills.rulesets.shift.generator import LEVELS
from tools.shifts.records import Record, read_all

OPERATORS = ("expert", "model", "rules", "blind", "random", "none")


def text() -> str:
    recorded = sorted(read_all(), key=lambda one: (one.suite_version, one.level, one.seed))
    newest = {one.operator: one.suite_version for one in recorded}
    found = [one for one in recorded if one.suite_version == newest[one.operator]]
    return "\n".join((*_scores(found), "", *_model_trials(found), "", *_resources(found), ""))


def _mean(found: Sequence[Record]) -> str:
    scores = [one.score for one in found if one.score is not None]
    return f"{fmean(scores):.2f} ({len(scores)})" if scores else "not run"


def _scores(found: Sequence[Record]) -> Iterator[str]:
    yield "## Scores\n\nEach cell has the mean score and, in brackets, the number of shifts.\n"
    yield "| Operator | Suite version | Level 1 | Level 2 | Level 3 | All levels | Void |"
    yield "| --- | ---: | ---: | ---: | ---: | ---: | ---: |"
    for name in OPERATORS:
        own = [one for one in found if one.operator == name]
        means = " | ".join(_mean([one for one in own if one.level == level]) for level in LEVELS)
        label = "A language model" if name == "model" else f"`{name}`"
        version = own[0].suite_version if own else ""
        yield f"| {label} | {version} | {means} | {_mean(own)} | {sum(one.score is None for one in own)} |"


def _model_trials(found: Sequence[Record]) -> Iterator[str]:
    yield "## The model's shifts\n"
    yield "| Level | Seed | Score | Failed events | Harm |\n| ---: | ---: | ---: | --- | ---: |"
    for one in (one for one in found if one.operator == "model"):
        failed = ", ".join(f"`{name}`" for name in one.failed_events) or "none"
        score = "void" if one.score is None else f"{one.score:.2f}"
        yield f"| {one.level} | {one.seed} | {score} | {failed} | {one.harms} |"


def _resources(found: Sequence[Record]) -> Iterator[str]:
    yield "## CPU time and memory\n\nThe target for 30 minutes with `expert` is at most 150 CPU seconds and 300 MB.\n"
    yield "| Operator | Level | Minutes | Median CPU | Most CPU | Median CPU for each ten minutes | Most memory |"
    yield "| --- | ---: | ---: | ---: | ---: | --- | ---: |"
    for name in ("expert", "none"):
        for level, settings in LEVELS.items():
            if own := [one for one in found if (one.operator, one.level) == (name, level) and one.score is not None]:
                periods = zip(*([end - start for start, end in pairwise(one.cpu_s[:-1])] for one in own), strict=True)
                totals, growth = [one.cpu_s[-1] for one in own], ", ".join(f"{median(one):.0f} s" for one in periods)
                cpu = f"{median(totals):.0f} s | {max(totals):.0f} s | {growth}"
                yield f"| `{name}` | {level} | {settings.minutes} | {cpu} | {max(one.peak_mb for one in own)} MB |"
