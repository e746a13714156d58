"""HTML report for several trials: a results table by drill and operator, then a collapsed section per drill."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.grading import GradeResult
from drillyard.drills.reports.plots import Axis, plot_row
from drillyard.drills.reports.statistics import (
    Campaign,
    GroupKey,
    MilestoneTimes,
    count_sub_score,
    summarise_grades,
)
from drillyard.drills.reports.text_summary import (
    CONFIDENCE_LABEL,
    describe_unavailable,
    format_pass_count,
    format_pass_rate,
    format_rate_interval,
    format_time_statistics,
    format_void_suffix,
    score_rows,
)
from drillyard.drills.reports.trial_sections import render_sections as trial_sections
from drillyard.drills.reports.trial_view import MILESTONE_LABELS, TONES, TrialReportView, status_label
from drillyard.html.markup import Html, el, link, table
from drillyard.model.plurals import format_count

STYLE = """
.head.plain{border-color:var(--line);background:var(--panel)}
.matrix{width:auto}.matrix thead th{white-space:normal;overflow-wrap:anywhere;min-width:4.5rem;max-width:14rem}
.matrix tbody th{font-weight:500}.matrix .total>*{font-weight:600;border-top:2px solid var(--soft)}
.matrix a{color:inherit}.matrix td{white-space:nowrap}
.drill>summary{font-weight:600}.trial{margin-left:.5rem}.trial[open]{margin-bottom:2.5rem}
.head h4{margin:.25rem 0 .5rem;font-size:1.1rem}h5{margin:1.25rem 0 .4rem;font-size:.95rem}
"""

Trials = Sequence[TrialReportView]


def report_title(trials: Trials) -> str:
    operators, drills = _operator_names(trials), _drill_names(trials)
    if len(operators) > 1:
        return f"{len(operators)} operators, {format_count(len(drills), 'drill')}, {len(trials)} trials"
    found = _summarise(trials)
    return (
        f"{operators[0]} passed {format_pass_count(found)} trial{'s' * (found.counted != 1)}{format_void_suffix(found)}"
    )


def render_sections(trials: Trials) -> Iterator[Html]:
    yield el("header", el("h1", report_title(trials)), class_="head plain")
    if unavailable := describe_unavailable(_summarise(trials).unavailable):
        yield el("p", unavailable, class_="warn")
    about = (
        "Each cell shows how many trials passed, excluding void (invalid) trials. Totals are comparable only if "
        "the operators ran the same drills."
    )
    yield el(
        "section",
        el("h2", "Results by drill and operator"),
        _render_results_table(trials),
        el("p", about, class_="soft"),
    )
    about = (
        f"Each dot is one trial, timed from the start of its incident. The bar is the {CONFIDENCE_LABEL} "
        "confidence interval "
        "of the median."
    )
    folded = (_render_drill(trials, drill) for drill in _drill_names(trials))
    yield el("section", el("h2", "Trials"), el("p", about, class_="soft"), *folded)


def _operator_names(trials: Trials) -> list[str]:
    return sorted({trial.operator for trial in trials})


def _drill_names(trials: Trials) -> list[str]:
    return sorted({trial.drill for trial in trials})


def _filter_trials(trials: Trials, operator: str, drill: str | None = None) -> list[TrialReportView]:
    return [trial for trial in trials if trial.operator == operator and drill in (None, trial.drill)]


def _summarise(trials: Trials) -> Campaign:
    kept = _without_repeated_attempts(trials)
    return summarise_grades([(GroupKey.from_header(trial.header, trial.drill), trial.grade) for trial in kept])


def _without_repeated_attempts(trials: Trials) -> Iterator[TrialReportView]:
    """Skip the unavailable attempts at a trial that was graded in the end. Otherwise keep only one of them."""
    keys = [(trial.operator, trial.drill, trial.header.seed) for trial in trials]
    counted = {key for key, trial in zip(keys, trials, strict=True) if trial.grade.result is not GradeResult.VOID}
    for key, trial in zip(keys, trials, strict=True):
        if not trial.grade.is_unavailable:
            yield trial
        elif key not in counted:
            counted.add(key)
            yield trial


def _anchor(trials: Trials, operator: str, drill: str) -> str:
    return f"trials-{_drill_names(trials).index(drill) + 1}-{_operator_names(trials).index(operator) + 1}"


def _render_results_table(trials: Trials) -> Html:
    """Render the results table, with a row per drill and a column per operator."""
    operators = _operator_names(trials)
    rows = [
        el("tr", el("th", drill), *(_render_result_cell(trials, operator, drill) for operator in operators))
        for drill in _drill_names(trials)
    ]
    columns = [_filter_trials(trials, operator) for operator in operators]
    totals = [_summarise(column) for column in columns]
    sums = {
        "total": [format_pass_count(total) + format_void_suffix(total) for total in totals],
        f"{CONFIDENCE_LABEL} interval": [format_rate_interval(total) for total in totals],
        **{score: [_format_score_count(column, score) for column in columns] for score in trials[0].scores},
        **{name: [score_rows(total)[name] for total in totals] for name in score_rows(totals[0])},
    }
    rows += [
        el("tr", el("th", name), *(el("td", cell) for cell in cells), class_="total" * (name == "total"))
        for name, cells in sums.items()
        if any(cells)
    ]
    return table(("drill", *operators), rows, "matrix")


def _render_result_cell(trials: Trials, operator: str, drill: str) -> Html:
    own = _filter_trials(trials, operator, drill)
    if not own:
        return el("td", "not run", class_="soft")
    found = _summarise(own)
    is_open = found.unavailable or not found.counted
    tone = "warn" if is_open or 0 < found.passed < found.counted else "good" if found.passed else "bad"
    words = link(f"#{_anchor(trials, operator, drill)}", format_pass_count(found))
    return el("td", el("span", words, class_=f"mark {tone}"), format_void_suffix(found))


def _format_score_count(trials: Trials, name: str) -> str:
    passed, counted = count_sub_score((trial.scores[name] for trial in trials), _summarise(trials).unavailable)
    return f"{passed} of {counted}" if counted else "not graded"


def _render_drill(trials: Trials, drill: str) -> Html:
    groups = {operator: own for operator in _operator_names(trials) if (own := _filter_trials(trials, operator, drill))}
    found = {operator: _summarise(own) for operator, own in groups.items()}
    axis = Axis(max((at for one in found.values() for times in one.times.values() for at in times.known), default=0.0))
    parts = []
    for operator, one in found.items():
        rows = [
            cell
            for clock, name in MILESTONE_LABELS.items()
            if clock in one.shown_milestones
            for cell in _render_time_distribution(axis, name, one.times[clock])
        ]
        parts += [
            el("h3", f"{operator} on {drill}", id=_anchor(trials, operator, drill)),
            el("p", format_pass_rate(one) + format_void_suffix(one)),
            el("p", "; ".join(f"{name}: {value}" for name, value in score_rows(one).items() if value)),
            *([el("div", *rows, axis.draw_scale(), class_="run")] if rows else []),
            *map(_render_trial, groups[operator]),
        ]
    return el("details", el("summary", drill), *parts, class_="drill")


def _render_time_distribution(axis: Axis, name: str, times: MilestoneTimes) -> tuple[Html, ...]:
    low, high = times.interval or (0.0, None)
    middle = None if times.interval is None else (low, axis.end_s if high is None else high)
    return plot_row(name, format_time_statistics(times), axis.draw_distribution(name, times.known, middle))


def _render_trial(trial: TrialReportView) -> Html:
    result, seed = trial.grade.result, "" if trial.header.seed is None else f", seed {trial.header.seed}"
    summary = el(
        "summary", status_label(result.value, TONES[result]), seed, *(f": {one}" for one in trial.grade.reasons[:1])
    )
    return el("details", summary, *trial_sections(trial, "h4", "h5"), class_="trial")
