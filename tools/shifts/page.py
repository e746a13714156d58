"""The tables of episodes and shifts in docs/internals/results.md."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from statistics import fmean, median

from drillyard.drills import catalogue
from drillyard.drills.rulesets.shift.events.kept_overloads import KEPT, REJECTED
from tools.shifts import model_table, overloads
from tools.shifts.records import MODEL, Record, read_all

OPERATORS = {
    "expert": "`expert`",
    MODEL: "A language model",
    overloads.OBVIOUS: "The obvious repair alone",
    "reflex": "`reflex`",
    model_table.NAME: "A language model's table",
    **{name: f"`{name}`" for name in ("blind", "random", "none")},
}


def text() -> str:
    found = sorted(read_all(), key=lambda one: (one.drill, one.seed))
    tables = (
        _scores(found, "episodes"),
        _scores(found, "shifts"),
        _filtering(),
        _model_trials(found),
        _resources(found),
    )
    return "\n\n".join(filter(None, ("\n".join(table) for table in tables)))


def _mean(found: Sequence[Record]) -> str:
    scores = [one.score for one in found if one.score is not None]
    return f"{fmean(scores):.2f} ({len(scores)})" if scores else "not run"


def _scores(found: Sequence[Record], suite: str) -> Iterator[str]:
    drills = catalogue.names(suite)
    hashes = {drill: catalogue.hash_of(drill) for drill in drills}
    yield f"### Scores on `{suite}` v{catalogue.VERSIONS[suite]}\n"
    if not any(one.drill in drills for one in found):
        yield "Not measured yet."
        return
    yield "Each cell has the mean score and, in brackets, the number of trials.\n"
    levels = "".join(f" Level {level} |" for level in range(1, len(drills) + 1))
    yield f"| Operator |{levels} Void |\n| --- |{' ---: |' * (len(drills) + 1)}"
    for name, label in OPERATORS.items():
        if own := [one for one in found if one.operator == name and one.drill in drills]:
            means = " | ".join(_mean([one for one in own if one.drill == drill]) for drill in drills)
            note = "" if all(one.generator == hashes[one.drill] for one in own) else ", on earlier versions"
            yield f"| {label}{note} | {means} | {sum(one.score is None for one in own)} |"


def _filtering() -> Iterator[str]:
    rejected = sum(REJECTED.values())
    total = rejected + len(KEPT)
    yield "### The combinations of level 4\n"
    yield f"Of {total} combinations, {rejected} ({rejected / total:.0%}) were rejected.\n"
    yield "| Reason | Combinations |\n| --- | ---: |"
    yield from (f"| {reason[0].upper()}{reason[1:]} | {count} |" for reason, count in REJECTED.items())


def _model_trials(found: Sequence[Record]) -> Iterator[str]:
    if not (imperfect := [one for one in found if one.operator == MODEL and one.score != 1]):
        return
    yield "### Trials in which the model lost points\n"
    yield "| Drill | Seed | Score | Events, with the failed ones in bold | Harm |\n| --- | ---: | ---: | --- | ---: |"
    for one in imperfect:
        events = ", ".join(f"**`{name}`**" if name in one.failed_events else f"`{name}`" for name in one.events)
        score = "void" if one.score is None else f"{one.score:.2f}"
        yield f"| `{one.drill}` | {one.seed} | {score} | {events} | {one.harms} |"


def _resources(found: Sequence[Record]) -> Iterator[str]:
    yield "### CPU time and memory with `expert`\n"
    yield "| Drill | Median CPU | Most CPU | Most memory |\n| --- | ---: | ---: | ---: |"
    for drill in (overloads.DRILL, *catalogue.names("shifts")):
        if own := [one for one in found if (one.operator, one.drill) == ("expert", drill)]:
            cpu_s = [one.cpu_s for one in own]
            yield f"| `{drill}` | {median(cpu_s):.0f} s | {max(cpu_s):.0f} s | {max(one.peak_mb for one in own)} MB |"
