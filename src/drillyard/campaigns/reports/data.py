"""Machine-readable campaign reports: JSON, CSV and JUnit XML."""

from __future__ import annotations

import csv
import io
from collections import defaultdict
from dataclasses import asdict
from typing import Any
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from msgspec import structs, to_builtins

from drillyard.campaigns.records import TAPE, TrialKey, Usage
from drillyard.campaigns.reports.words import conditions, first_reason, printable, real_servers
from drillyard.campaigns.summary import SCORES, Figures, Summary, Trial
from drillyard.drills.reports.statistics import CLOCKS, Times

MOST_K = 10
USED = Usage.__struct_fields__
COLUMNS = (
    *("operator", "drill", "round", "seed", "result", *SCORES, "closing", *(f"{name}_s" for name in CLOCKS)),
    *("bad_request_s", "calls", *USED, "suite", "drill_hash", "runtime", "real_servers", "grade"),
    *("time_limit_s", "most_calls", "isolation", "version", "reasons", "attempts", "wall_s", "tape"),
)
_FORMULA = ("=", "+", "-", "@")


def document_of(summary: Summary) -> dict[str, Any]:
    operators = [
        {"operator": label, **_figures(figures, summary.most_k)}
        | {"drills": [{"drill": drill, **_figures(one, summary.most_k)} for drill, one in figures.by_drill.items()]}
        for label, figures in summary.operators.items()
    ]
    return {
        "operators": operators,
        "comparisons": [asdict(one) | {"verdict": one.verdict} for one in summary.comparisons],
        "trials": [row_of(one) for one in summary.trials],
        "void_attempts": [
            structs.asdict(result.key) | {"reasons": result.grade.reasons, "is_repeated": is_repeated}
            for result, is_repeated in summary.voids
        ],
        "missing": to_builtins(summary.missing),
        "left_out": summary.left_out,
    }


def _figures(figures: Figures, most_k: int) -> dict[str, Any]:
    total = figures.total
    return {
        "passed": total.passed,
        "counted": total.counted,
        "void": total.void,
        "rate": figures.rate,
        "interval": figures.interval,
        "pass_k": {str(k): figures.pass_power(k) for k in (*range(1, min(most_k, MOST_K) + 1), most_k)},
        "scores": {name: dict(zip(("passed", "graded"), figures.score(name), strict=True)) for name in SCORES},
        "times": {name: _times(one) for name, one in total.times.items()},
        "calls": figures.calls,
        **{name: figures.used(name) for name in USED},
    }


def _times(times: Times) -> dict[str, Any]:
    return {"median": times.median, "interval": times.interval, "never": times.never}


def row_of(trial: Trial) -> dict[str, Any]:
    result = trial.result
    grade, clocks = result.grade, result.grade.clocks
    times = {f"{name}_s": clocks.since_effect(get(clocks)) for name, get in CLOCKS.items()}
    return {
        **structs.asdict(result.key),
        "seed": result.seed,
        "result": grade.result.value,
        **{name: score.passed if (score := getattr(grade, name)) else None for name in SCORES},
        "closing": grade.closing and grade.closing.value,
        **{name: at and round(at, 3) for name, at in times.items()},
        "bad_request_s": grade.bad_request_s,
        "calls": result.calls,
        **structs.asdict(result.usage),
        "suite": result.suite,
        "drill_hash": result.drill_hash,
        "runtime": result.terms.runtime,
        "real_servers": real_servers(result.terms),
        "grade": result.terms.grade,
        "time_limit_s": result.terms.time_limit_s,
        "most_calls": result.terms.calls,
        "isolation": result.isolation,
        "version": result.version,
        "reasons": list(grade.reasons),
        "attempts": len(trial.earlier) + 1,
        "wall_s": result.wall_s,
        "tape": f"{trial.folder}/{TAPE}" if result.has_tape else None,
    }


def csv_of(summary: Summary) -> str:
    """Return a CSV report with one row per trial."""
    out = io.StringIO()
    writer = csv.DictWriter(out, COLUMNS)
    writer.writeheader()
    for trial in summary.trials:
        writer.writerow({name: _cell(value) for name, value in row_of(trial).items()})
    return out.getvalue()


def _cell(value: object) -> object:
    """Format a CSV cell. Text that a spreadsheet would evaluate as a formula is escaped with an apostrophe."""
    if isinstance(value, bool):
        return str(value).lower()
    text = "; ".join(value) if isinstance(value, list) else value
    if not isinstance(text, str):
        return text
    text = printable(text)
    return f"'{text}" if text.lstrip().startswith(_FORMULA) else text


def junit_of(summary: Summary) -> str:
    """Return JUnit XML with a suite per operator and a test case per trial. Void and missing trials are errors."""
    root, missing = Element("testsuites", name="drillyard"), defaultdict(list)
    for key in summary.missing:
        missing[key.operator].append(key)
    for label, figures in summary.operators.items():
        total, name = figures.total, printable(label)
        counts = {"tests": len(figures.trials) + len(missing[label]), "failures": total.counted - total.passed}
        counts["errors"] = total.void + len(missing[label])
        suite = SubElement(root, "testsuite", {key: str(count) for key, count in counts.items()}, name=name)
        properties = SubElement(suite, "properties")
        for what, value in conditions(Summary({label: figures}, summary.drills)):
            SubElement(properties, "property", name=printable(what), value=printable(value))
        for trial in figures.trials:
            case = _case(suite, trial.key, trial.result.wall_s)
            if not trial.has_passed:
                reasons = [printable(one) for one in trial.result.grade.reasons]
                kind = "failure" if trial.is_counted else "error"
                SubElement(case, kind, message=printable(first_reason(trial.result))).text = "\n".join(reasons)
        for absent in missing[label]:
            SubElement(_case(suite, absent, 0.0), "error", message="the trial has no result yet")
    indent(root)
    return f'<?xml version="1.0" encoding="utf-8"?>\n{tostring(root, "unicode")}\n'


def _case(suite: Element, key: TrialKey, wall_s: float) -> Element:
    name = f"{printable(key.drill)}[{key.round}]"
    return SubElement(suite, "testcase", classname=printable(key.operator), name=name, time=str(wall_s))
