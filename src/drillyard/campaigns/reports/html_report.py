"""The HTML campaign report.

The report opens with a matrix of operators and drills. Each cell links to a list of its trials, and each trial links
to its own report.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from drillyard.campaigns.records import PAGE, TrialResult
from drillyard.campaigns.reports import text_report
from drillyard.campaigns.summary import CampaignSummary, OperatorStats
from drillyard.drills.reports.text_summary import CHARGE_LABELS, format_pass_count, format_score_cell
from drillyard.drills.reports.trial_view import TONES, status_label
from drillyard.html.markup import Html, el, key_value_table, link, page, section, table

STYLE = """
h1{margin-bottom:0}.matrix{margin-top:.75rem;width:auto;border-collapse:separate;border-spacing:2px}
.matrix th,.matrix td{border:0;padding:0}
.matrix thead th{vertical-align:bottom;font-size:.72rem;font-weight:400;line-height:1}
.matrix thead span{display:block;writing-mode:vertical-rl;transform:rotate(180deg);margin:0 auto 2px}
.matrix tbody th{font-weight:500;padding-right:.6rem;max-width:12rem;overflow-wrap:anywhere;min-width:4rem}
.matrix td{text-align:center;vertical-align:middle;white-space:nowrap;font-size:.8rem}
.matrix td.sum{text-align:right;padding-right:.6rem;font-size:.87rem}
.matrix a{display:block;min-width:.95rem;padding:.2rem .1rem;color:inherit;text-decoration:none;font-weight:600}
.matrix .good{background:var(--good-ground)}.matrix .bad{background:var(--bad-ground)}
.matrix .warn{background:var(--warn-ground)}.few a{padding:.2rem .7rem}
.figures{width:auto}.figures thead th{white-space:normal;overflow-wrap:anywhere;max-width:14rem;min-width:5rem}
.figures td{white-space:nowrap}.trials:not(:target){display:none}.trials{min-height:95vh}
@media print{.trials:not(:target){display:block;min-height:0}}
"""
MAX_WIDE_COLUMNS = 10  # with up to this many drills, cells are wide enough to show "passed/total (score)"

Href = Callable[[str], str]


def render_campaign_report(summary: CampaignSummary, href: Href) -> str:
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
    hashes = {trial.key.drill: trial.result.drill_hash for trial in summary.trials}
    return page(
        title,
        el("h1", title, id="top"),
        el("p", missing, class_="warn") if (missing := text_report.describe_missing_results(summary)) else "",
        _render_matrix(summary),
        el("pre", crashes, class_="block warn") if crashes else "",
        el("p", legend, class_="soft"),
        section("Comparisons", "comparisons", el("ul", *comparisons)) if comparisons else "",
        section(
            "Statistics",
            "figures",
            table(("", *summary.operators), text_report.statistics_rows(summary), "figures"),
            el("p", text_report.STATISTICS_NOTE, class_="soft"),
        ),
        section("Void (invalid) attempts", "void", el("ul", *voids)) if voids else "",
        section(
            "Settings",
            "conditions",
            key_value_table(text_report.labelled_trial_settings(summary)),
            el("details", el("summary", "Drill hashes"), key_value_table(hashes.items())),
        ),
        *_render_trial_lists(summary, href),
        style=STYLE,
    )


def _render_matrix(summary: CampaignSummary) -> Html:
    is_few = len(summary.drills) <= MAX_WIDE_COLUMNS
    head = el("tr", el("th"), el("th"), *(el("th", el("span", drill)) for drill in summary.drills))
    rows = []
    for row, (label, figures) in enumerate(summary.operators.items()):
        cells = (
            _render_matrix_cell(figures.by_drill.get(drill), f"#trials-{row}-{column}", f"{label} on {drill}", is_few)
            for column, drill in enumerate(summary.drills)
        )
        total = el(
            "td",
            text_report.format_percent(figures.pass_rate),
            "" if figures.mean_score is None else f" ({format_score_cell(figures.mean_score)})",
            class_="sum",
            title=text_report.format_interval(figures),
        )
        rows.append(el("tr", el("th", label), total, *cells))
    matrix = el("table", el("thead", head), el("tbody", *rows), class_="matrix few" if is_few else "matrix")
    return el("div", matrix, class_="wide")


def _render_matrix_cell(figures: OperatorStats | None, target: str, about: str, is_few: bool) -> Html:
    if figures is None:
        return el("td", "–", class_="soft", title=f"{about}: not run")
    total = figures.total
    tone = "warn" if total.void or 0 < total.passed < total.counted else "good" if total.passed else "bad"
    shown = text_report.format_matrix_cell(figures) if is_few else total.passed if total.counted else "?"
    return el("td", link(target, shown), class_=tone, title=f"{about}: {text_report.format_matrix_cell(figures)}")


def _render_trial_lists(summary: CampaignSummary, href: Href) -> Iterator[Html]:
    """Yield a trial list for each matrix cell. CSS hides all lists except the selected one."""
    for row, (label, figures) in enumerate(summary.operators.items()):
        for column, drill in enumerate(summary.drills):
            if own := figures.by_drill.get(drill):
                attempts = [
                    attempt for trial in own.trials for attempt in (*trial.earlier, (trial.result, trial.folder))
                ]
                yield el(
                    "section",
                    el("h2", f"{label} on {drill}: {format_pass_count(own.total)} passed"),
                    el("p", link("#top", "Back to the overview")),
                    table(
                        ("seed", "result", "score", *CHARGE_LABELS.values(), "tool calls", "reason"),
                        (_attempt_row(*attempt, href) for attempt in attempts),
                    ),
                    id=f"trials-{row}-{column}",
                    class_="trials",
                )


def _attempt_row(result: TrialResult, folder: str, href: Href) -> tuple[object, ...]:
    grade = result.grade
    seed = link(href(f"{folder}/{PAGE}"), result.seed) if result.has_tape else result.seed
    return (
        seed,
        status_label(grade.result.value, TONES[grade.result]),
        format_score_cell(grade.score),
        *(f"{getattr(grade.charges, name):.1f} s" if grade.charges else "" for name in CHARGE_LABELS),
        result.calls,
        text_report.first_failure_reason(result),
    )
