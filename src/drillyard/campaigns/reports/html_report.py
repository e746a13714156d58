"""The HTML campaign report: a ranking of the operators, their results per drill, and every trial."""

from __future__ import annotations

from collections.abc import Callable

from drillyard.campaigns.reports import html_trials, text_report
from drillyard.campaigns.summary import CampaignSummary, OperatorStats
from drillyard.drills.reports.text_summary import format_score_cell, format_void_suffix
from drillyard.html.markup import Html, app_bar, el, key_value_table, link, page, section, table

STYLE = """
.ranking th{font-weight:600;overflow-wrap:anywhere;min-width:4rem}.ranking td{width:38%}
.interval{position:relative;height:14px;margin:.2rem 6px;background:var(--panel);border-inline:1px solid var(--soft)}
.interval i{position:absolute;top:4px;height:6px;background:var(--link);opacity:.45}
.interval b{position:absolute;top:1px;width:12px;height:12px;margin-left:-6px;border-radius:50%;background:var(--link)}
.matrix{border-collapse:separate;border-spacing:2px}.matrix td{border:0;padding:0}.matrix thead th{white-space:normal}
.matrix a{display:block;padding:.15rem .6rem;color:inherit;text-decoration:none;font-weight:600;white-space:nowrap}
.matrix .good{background:var(--good-ground)}.matrix .bad{background:var(--bad-ground)}
.matrix .warn{background:var(--warn-ground)}
.figures thead th{white-space:normal;overflow-wrap:anywhere;max-width:14rem;min-width:5rem}
.figures td{white-space:nowrap}
"""


_RANKING_NOTE = (
    "Operators are ranked by mean score. Each scale runs from 0 to 1, and the bar is the 95 % confidence interval. "
    "A higher rank can be chance; the comparisons test that."
)


def render_campaign_report(summary: CampaignSummary, href: html_trials.Href) -> str:
    """Render the HTML report. `href` converts a file path to a link relative to the report."""
    counts = {"operator": len(summary.operators), "drill": len(summary.drills), "trial": len(summary.trials)}
    title = ", ".join(f"{count:,} {name}{'s' * (count != 1)}" for name, count in counts.items())
    legend = (
        "Each cell shows how many trials passed, and mean scores are in brackets. Click a cell to list its trials. "
        "Green: all passed. Red: none passed. Yellow: some passed, or a trial was void (invalid)."
    )
    voids = [el("li", one) for one in text_report.format_void_attempts(summary)]
    comparisons = [el("li", text) for text in text_report.describe_comparisons(summary)]
    crashes = "\n".join(text_report.format_operator_crashes(summary))
    reruns = "\n".join(text_report.describe_reruns(summary))
    hashes = {trial.key.drill: trial.result.drill_hash for trial in summary.trials}
    return page(
        title,
        app_bar(
            "Campaign report", link("#drills", "Drills"), link("#figures", "Statistics"), link("#trials", "Trials")
        ),
        el("h1", title),
        el("p", missing, class_="warn") if (missing := text_report.describe_missing_results(summary)) else "",
        el("pre", reruns, class_="block warn") if reruns else "",
        section("Ranking", "ranking", _render_ranking(summary), el("p", _RANKING_NOTE, class_="soft")),
        el("pre", crashes, class_="block warn") if crashes else "",
        section("Comparisons", "comparisons", el("ul", *comparisons)) if comparisons else "",
        section("Results by drill", "drills", _render_matrix(summary), el("p", legend, class_="soft")),
        section(
            "Statistics",
            "figures",
            table(("", *summary.operators), text_report.statistics_rows(summary), "figures"),
            el("p", text_report.STATISTICS_NOTE, class_="soft"),
        ),
        html_trials.render_trials(summary, href),
        section("Void (invalid) attempts", "void", el("ul", *voids)) if voids else "",
        section(
            "Settings",
            "conditions",
            key_value_table(text_report.labelled_trial_settings(summary)),
            el("details", el("summary", "Drill hashes"), key_value_table(hashes.items())),
        ),
        style=STYLE + html_trials.STYLE,
        script=html_trials.SCRIPT,
    )


def _render_ranking(summary: CampaignSummary) -> Html:
    merits = {label: (one.mean_score or 0.0, one.pass_rate or 0.0) for label, one in summary.operators.items()}
    rows = []
    for label in sorted(merits, key=merits.__getitem__, reverse=True):
        figures, rank = summary.operators[label], 1 + sum(other > merits[label] for other in merits.values())
        cells = (
            _render_interval(figures.mean_score, figures.score_interval, format_score_cell),
            _render_interval(figures.pass_rate, figures.confidence_interval, text_report.format_percent),
        )
        void = format_void_suffix(figures.total).removeprefix(", ")
        note = el("div", void, class_="warn") if void else ""
        rows.append(el("tr", el("th", f"{rank}. {label}", note), *cells))
    return table(("operator", "mean score", "pass rate"), rows, "ranking")


def _render_interval(value: float | None, interval: tuple[float, float] | None, show: Callable[[float], str]) -> Html:
    if value is None or interval is None:
        return el("td", "unknown", class_="soft")
    low, high = interval
    marks = el("i", style=f"left:{low:.1%};width:{high - low:.1%}"), el("b", style=f"left:{value:.1%}")
    bounds = el("span", f" ({show(low)} to {show(high)})", class_="soft")
    return el("td", el("b", show(value)), bounds, el("div", *marks, class_="interval"))


def _render_matrix(summary: CampaignSummary) -> Html:
    rows = (
        el("tr", el("td", drill), *(_render_cell(one, label, drill) for label, one in summary.operators.items()))
        for drill in summary.drills
    )
    return table(("drill", *summary.operators), rows, "matrix")


def _render_cell(operator: OperatorStats, label: str, drill: str) -> Html:
    if (figures := operator.by_drill.get(drill)) is None:
        return el("td", "not run", class_="soft")
    total = figures.total
    tone = "warn" if total.void or 0 < total.passed < total.counted else "good" if total.passed else "bad"
    shown = text_report.format_matrix_cell(figures)
    return el("td", el("a", shown, href="#trials", data_operator=label, data_drill=drill), class_=tone)
