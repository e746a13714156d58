"""Machine-readable campaign reports: JSON, CSV and JUnit XML."""

from __future__ import annotations

import csv
import io
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from msgspec import structs, to_builtins

from drillyard.campaigns.records import TrialKey
from drillyard.campaigns.reports.text_report import (
    describe_real_servers,
    escape_unprintable,
    first_failure_reason,
    trial_settings,
)
from drillyard.campaigns.summary import SCORES, CampaignSummary, CampaignTrial, OperatorStats
from drillyard.drills.grading import Grade
from drillyard.drills.reports.statistics import CHARGES, CLOCKS, OWN_DETECTION, MilestoneTimes

MAX_K = 10
USAGE_FIELDS = ("input_tokens", "output_tokens", "cost")
COLUMNS = (
    *("operator", "drill", "round", "seed", "result", *SCORES, "closing"),
    *("symptom_s", "detected_s", "diagnosed_s", "restored_s"),
    *("bad_request_s", "calls", *USAGE_FIELDS, "suite", "drill_hash", "runtime", "real_servers", "grade"),
    *("time_limit_s", "most_calls", "isolation", "version", "reasons", "attempts", "wall_s", "tape"),
    *("score", "requests_s", "goal_s", "cost_s", "allowance_s", "excess_s", "operator_detected_s", "is_unavailable"),
    *("priced_s", "is_usage_incomplete", "reward"),
)
_FORMULA_PREFIXES = ("=", "+", "-", "@")


def summary_to_json(summary: CampaignSummary) -> dict[str, Any]:
    operators = [
        {"operator": label, **_stats_to_json(figures, summary.max_k), **figures.total.score_fields()}
        | {
            "unavailable": figures.unavailable,
            "is_usage_incomplete": figures.is_usage_incomplete,
            "time_to_detect": _times_to_json(figures.total.times[OWN_DETECTION]),
            "drills": [
                {"drill": drill, **_stats_to_json(one, summary.max_k)} for drill, one in figures.by_drill.items()
            ],
            "drill_scores": [{"drill": drill, **one.total.score_fields()} for drill, one in figures.by_drill.items()],
        }
        for label, figures in summary.operators.items()
    ]
    return {
        "operators": operators,
        "comparisons": [asdict(comparison) | {"verdict": comparison.verdict} for comparison in summary.comparisons],
        "trials": [trial_row(trial) for trial in summary.trials],
        "void_attempts": [
            structs.asdict(result.key) | {"reasons": result.grade.reasons, "is_repeated": is_repeated}
            for result, is_repeated in summary.void_attempts
        ],
        "missing": to_builtins(summary.missing),
        "left_out": summary.left_out,
    }


def _stats_to_json(figures: OperatorStats, most_k: int) -> dict[str, Any]:
    total = figures.total
    return {
        "passed": total.passed,
        "counted": total.counted,
        "void": total.void,
        "rate": figures.pass_rate,
        "interval": figures.confidence_interval,
        "pass_k": {str(k): figures.pass_hat_k(k) for k in (*range(1, min(most_k, MAX_K) + 1), most_k)},
        "scores": {name: dict(zip(("passed", "graded"), figures.score_counts(name), strict=True)) for name in SCORES},
        "times": {name: _times_to_json(one) for name, one in total.times.items() if name != OWN_DETECTION},
        "calls": figures.median_calls,
        **{name: figures.total_usage(name) for name in USAGE_FIELDS},
    }


def _times_to_json(times: MilestoneTimes) -> dict[str, Any]:
    return {"median": times.median, "interval": times.interval, "never": times.never}


def trial_row(trial: CampaignTrial) -> dict[str, Any]:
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
        **{name: getattr(result.usage, name) for name in USAGE_FIELDS},
        "suite": result.suite,
        "drill_hash": result.drill_hash,
        "runtime": result.terms.runtime,
        "real_servers": describe_real_servers(result.terms),
        "grade": result.terms.grade,
        "time_limit_s": result.terms.time_limit_s,
        "most_calls": result.terms.calls,
        "isolation": result.isolation,
        "version": result.version,
        "reasons": list(grade.reasons),
        "attempts": len(trial.earlier) + 1,
        "wall_s": result.wall_s,
        "tape": trial.tape,
        **_score_columns(grade),
        "is_unavailable": grade.is_unavailable,
        "is_usage_incomplete": result.usage.is_incomplete,
    }


def _score_columns(grade: Grade) -> dict[str, float | None]:
    return {
        "score": grade.score,
        "reward": grade.reward,
        **{name: round(getattr(grade.charges, name), 3) if grade.charges else None for name in CHARGES},
    }


def render_csv(summary: CampaignSummary) -> str:
    """Return a CSV report with one row per trial."""
    out = io.StringIO()
    writer = csv.DictWriter(out, COLUMNS)
    writer.writeheader()
    for trial in summary.trials:
        writer.writerow({name: _csv_cell(value) for name, value in trial_row(trial).items()})
    return out.getvalue()


def _csv_cell(value: object) -> object:
    """Format a CSV cell. Text that a spreadsheet would evaluate as a formula is escaped with an apostrophe."""
    if isinstance(value, bool):
        return str(value).lower()
    text = "; ".join(value) if isinstance(value, list) else value
    if not isinstance(text, str):
        return text
    text = escape_unprintable(text)
    return f"'{text}" if text.lstrip().startswith(_FORMULA_PREFIXES) else text


def render_junit(summary: CampaignSummary) -> str:
    """Return JUnit XML with a suite per operator and a test case per trial. Void and missing trials are errors."""
    root, missing = Element("testsuites", name="drillyard"), defaultdict(list)
    for key in summary.missing:
        missing[key.operator].append(key)
    for label, figures in summary.operators.items():
        total, name = figures.total, escape_unprintable(label)
        failures = total.counted - total.passed - total.unavailable
        counts = {"tests": len(figures.trials) + len(missing[label]), "failures": failures}
        counts["errors"] = total.void + len(missing[label])
        suite = SubElement(root, "testsuite", {key: str(count) for key, count in counts.items()}, name=name)
        settings = dict(trial_settings(CampaignSummary({label: figures}, summary.drills)))
        _add_properties(suite, {**settings, "mean_score": figures.mean_score, "unavailable": total.unavailable or None})
        for trial in figures.trials:
            case = _add_test_case(suite, trial.key, trial.result.wall_s)
            if trial.is_counted:
                _add_properties(case, _score_columns(trial.result.grade))
            if not trial.has_passed:
                reasons = [escape_unprintable(reason) for reason in trial.result.grade.reasons]
                kind = "failure" if trial.is_counted else "error"
                SubElement(case, kind, message=escape_unprintable(first_failure_reason(trial.result))).text = "\n".join(
                    reasons
                )
        for absent in missing[label]:
            SubElement(_add_test_case(suite, absent, 0.0), "error", message="the trial has no result yet")
    indent(root)
    return f'<?xml version="1.0" encoding="utf-8"?>\n{tostring(root, "unicode")}\n'


def _add_properties(parent: Element, values: Mapping[str, object]) -> None:
    properties = SubElement(parent, "properties")
    for name, value in values.items():
        if value is not None:
            SubElement(properties, "property", name=escape_unprintable(name), value=escape_unprintable(str(value)))


def _add_test_case(suite: Element, key: TrialKey, wall_s: float) -> Element:
    name = f"{escape_unprintable(key.drill)}[{key.round}]"
    return SubElement(suite, "testcase", classname=escape_unprintable(key.operator), name=name, time=str(wall_s))
