"""Format the statistics of several trials, for both the terminal and the HTML report."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.grading import Grade
from drillyard.drills.reports.score_text import format_score
from drillyard.drills.reports.statistics import (
    CONFIDENCE,
    OWN_DETECTION,
    Campaign,
    GroupKey,
    MilestoneTimes,
    summarise_by_drill,
    summarise_grades,
)
from drillyard.model.plurals import format_count

CONFIDENCE_LABEL = f"{100 * CONFIDENCE:.0f} %"
CHARGE_LABELS = {
    "requests_s": "client downtime",
    "goal_s": "cost of the time taken",
    "priced_s": "charges for actions",
    "excess_s": "cost above a prompt repair",
}
_MILESTONE_COLUMNS = {
    "detected": "alerted",
    OWN_DETECTION: "detected",
    "diagnosed": "diagnosed",
    "restored": "restored",
}


def summary_table_lines(trials: Sequence[tuple[GroupKey, Grade]]) -> Iterator[str]:
    """Yield a table with a row per drill and a total row. Times are not aggregated across drills."""
    drills, total = summarise_by_drill(trials), summarise_grades(trials)
    clocks = [clock for clock in _MILESTONE_COLUMNS if clock in total.shown_milestones]
    rows = [
        [
            "drill",
            "passed",
            f"{CONFIDENCE_LABEL} interval",
            "score",
            *(_MILESTONE_COLUMNS[one] for one in clocks),
            "void",
        ]
    ]
    for name, found in [*drills.items(), *([("total", total)] if len(drills) > 1 else [])]:
        times = ("" if found is total else format_median(found.times[clock]) for clock in clocks)
        rows.append(
            [
                name,
                format_pass_count(found),
                format_rate_interval(found),
                format_score_cell(found.mean_score),
                *times,
                str(found.void),
            ]
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
    if clocks:
        yield "Times are medians from the start of the incident. Trials that never reached a milestone rank last."
    yield from (f"{name}: {value}" for name, value in score_rows(total).items() if value)


def score_rows(found: Campaign) -> dict[str, str]:
    """Return the mean score and what a passing trial was charged on average, by label. Unknown values are empty."""
    charges = found.mean_charges
    return {
        "mean score": format_score_cell(found.mean_score),
        "unavailable trials, counted as 0": str(found.unavailable or ""),
        f"{CONFIDENCE_LABEL} score interval": " to ".join(map(format_score_cell, found.score_interval or ())),
        **{f"{label} per pass": f"{charges[name]:.1f} s" if charges else "" for name, label in CHARGE_LABELS.items()},
    }


def describe_unavailable(count: int) -> str:
    """Explain how the figures treat unavailable trials, or return "" if there are none."""
    if not count:
        return ""
    return (
        f"The operator reported that its model provider was unavailable in {format_count(count, 'trial')}. "
        "Until it is rerun, such a trial counts as failed, with a score of 0."
    )


def format_void_suffix(found: Campaign) -> str:
    """Return the void trials as a suffix for a pass count, such as ", 1 unavailable, 2 void"."""
    counts = {"unavailable": found.unavailable, "void": found.void - found.unavailable}
    return "".join(f", {count} {kind}" for kind, count in counts.items() if count)


def format_score_cell(score: float | None) -> str:
    return "" if score is None else format_score(score)


def format_pass_rate(found: Campaign) -> str:
    return f"{format_pass_count(found)} passed, {CONFIDENCE_LABEL} interval {format_rate_interval(found)}"


def format_time_statistics(times: MilestoneTimes) -> str:
    """Format the median with its confidence interval, or with the range if there are too few trials."""
    if times.median is None:
        return format_median(times)
    words, interval = [f"median {format_median(times)}"], times.interval
    if interval is not None:
        low, high = interval
        words.append(f"{CONFIDENCE_LABEL} interval {low:.1f} {'s or more' if high is None else f'to {high:.1f} s'}")
    elif len(times.known) > 1:
        words.append(f"from {times.known[0]:.1f} to {times.known[-1]:.1f} s")
    return ", ".join(words)


def format_pass_count(found: Campaign) -> str:
    return f"{found.passed} of {found.counted}"


def format_rate_interval(found: Campaign) -> str:
    low, high = found.interval
    return f"{100 * low:.0f} to {100 * high:.0f} %" if found.counted else ""


def format_median(times: MilestoneTimes) -> str:
    if not times.known:
        return "never" if times.never else ""
    reached = f"{len(times.known)} of {len(times.known) + times.never} trials"
    if times.median is None:
        return f"in only {reached}"
    return f"{times.median:.1f} s" + (f" (in {reached})" if times.never else "")
