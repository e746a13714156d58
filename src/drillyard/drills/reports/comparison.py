"""HTML report for several trials: a results table by drill and operator, then a collapsed section per drill."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.reports.plots import Axis, row
from drillyard.drills.reports.statistics import Campaign, Times, campaign_of
from drillyard.drills.reports.text_summary import SURE, count_words, interval_words, rate_words, times_words
from drillyard.drills.reports.trial_sections import sections as trial_sections
from drillyard.drills.reports.trial_view import CLOCK_NAMES, TONES, ShownTrial, mark
from drillyard.html.markup import Html, el, link, table

STYLE = """
.head.plain{border-color:var(--line);background:var(--panel)}
.matrix{width:auto}.matrix thead th{white-space:normal;overflow-wrap:anywhere;min-width:4.5rem;max-width:14rem}
.matrix tbody th{font-weight:500}.matrix .total>*{font-weight:600;border-top:2px solid var(--soft)}
.matrix a{color:inherit}.matrix td{white-space:nowrap}
.drill>summary{font-weight:600}.trial{margin-left:.5rem}.trial[open]{margin-bottom:2.5rem}
.head h4{margin:.25rem 0 .5rem;font-size:1.1rem}h5{margin:1.25rem 0 .4rem;font-size:.95rem}
"""

Trials = Sequence[ShownTrial]


def title(trials: Trials) -> str:
    operators, drills = _operators(trials), _drills(trials)
    if len(operators) > 1:
        return f"{len(operators)} operators, {len(drills)} drill{'s' * (len(drills) > 1)}, {len(trials)} trials"
    found = _campaign(trials)
    return f"{operators[0]} passed {count_words(found)} trial{'s' * (found.counted != 1)}{_void_words(found)}"


def sections(trials: Trials) -> Iterator[Html]:
    yield el("header", el("h1", title(trials)), class_="head plain")
    about = (
        "Each cell shows how many trials passed, excluding void (invalid) trials. Totals are comparable only if "
        "the operators ran the same drills."
    )
    yield el("section", el("h2", "Results by drill and operator"), _matrix(trials), el("p", about, class_="soft"))
    about = (
        f"Each dot is one trial, timed from the start of its incident. The bar is the {SURE} confidence interval "
        "of the median."
    )
    folded = (_drill(trials, drill) for drill in _drills(trials))
    yield el("section", el("h2", "Trials"), el("p", about, class_="soft"), *folded)


def _operators(trials: Trials) -> list[str]:
    return sorted({one.operator for one in trials})


def _drills(trials: Trials) -> list[str]:
    return sorted({one.drill for one in trials})


def _of(trials: Trials, operator: str, drill: str | None = None) -> list[ShownTrial]:
    return [one for one in trials if one.operator == operator and drill in (None, one.drill)]


def _campaign(trials: Trials) -> Campaign:
    return campaign_of(one.grade for one in trials)


def _anchor(trials: Trials, operator: str, drill: str) -> str:
    return f"trials-{_drills(trials).index(drill) + 1}-{_operators(trials).index(operator) + 1}"


def _void_words(found: Campaign) -> str:
    return f", {found.void} void" if found.void else ""


def _matrix(trials: Trials) -> Html:
    """Render the results table, with a row per drill and a column per operator."""
    operators = _operators(trials)
    rows = [
        el("tr", el("th", drill), *(_cell(trials, operator, drill) for operator in operators))
        for drill in _drills(trials)
    ]
    columns = [_of(trials, operator) for operator in operators]
    totals = [_campaign(column) for column in columns]
    sums = {
        "total": [count_words(one) + _void_words(one) for one in totals],
        f"{SURE} interval": [interval_words(one) for one in totals],
        **{score: [_score_words(column, score) for column in columns] for score in trials[0].scores},
    }
    for name, cells in sums.items():
        rows.append(el("tr", el("th", name), *(el("td", one) for one in cells), class_="total" * (name == "total")))
    return table(("drill", *operators), rows, "matrix")


def _cell(trials: Trials, operator: str, drill: str) -> Html:
    own = _of(trials, operator, drill)
    if not own:
        return el("td", "not run", class_="soft")
    found = _campaign(own)
    tone = "warn" if not found.counted or 0 < found.passed < found.counted else "good" if found.passed else "bad"
    words = link(f"#{_anchor(trials, operator, drill)}", count_words(found))
    return el("td", el("span", words, class_=f"mark {tone}"), _void_words(found))


def _score_words(trials: Trials, name: str) -> str:
    scores = [score for one in trials if (score := one.scores[name]) is not None]
    return f"{sum(score.passed for score in scores)} of {len(scores)}" if scores else "not graded"


def _drill(trials: Trials, drill: str) -> Html:
    groups = {operator: own for operator in _operators(trials) if (own := _of(trials, operator, drill))}
    found = {operator: _campaign(own) for operator, own in groups.items()}
    axis = Axis(max((at for one in found.values() for times in one.times.values() for at in times.known), default=0.0))
    parts = []
    for operator, one in found.items():
        rows = [cell for clock, name in CLOCK_NAMES.items() for cell in _spread(axis, name, one.times[clock])]
        parts += [
            el("h3", f"{operator} on {drill}", id=_anchor(trials, operator, drill)),
            el("p", rate_words(one) + _void_words(one)),
            el("div", *rows, axis.scale(), class_="run"),
            *map(_trial, groups[operator]),
        ]
    return el("details", el("summary", drill), *parts, class_="drill")


def _spread(axis: Axis, name: str, times: Times) -> tuple[Html, ...]:
    low, high = times.interval or (0.0, None)
    middle = None if times.interval is None else (low, axis.end_s if high is None else high)
    return row(name, times_words(times), axis.spread(name, times.known, middle))


def _trial(trial: ShownTrial) -> Html:
    result, seed = trial.grade.result, "" if trial.first.seed is None else f", seed {trial.first.seed}"
    summary = el("summary", mark(result.value, TONES[result]), seed, *(f": {one}" for one in trial.grade.reasons[:1]))
    return el("details", summary, *trial_sections(trial, "h4", "h5"), class_="trial")
