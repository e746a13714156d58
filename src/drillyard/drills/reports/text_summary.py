"""Format the statistics of several trials, for both the terminal and the HTML report."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from drillyard.drills.reports.statistics import CONFIDENCE, Campaign, MilestoneTimes

CONFIDENCE_LABEL = f"{100 * CONFIDENCE:.0f} %"
_MILESTONE_COLUMNS = ("detected", "diagnosed", "restored")


def summary_table_lines(campaigns: Mapping[str, Campaign]) -> Iterator[str]:
    """Yield a table with a row per drill and a total row. Times are not aggregated across drills."""
    rows: list[tuple[str, ...]] = [("drill", "passed", f"{CONFIDENCE_LABEL} interval", *_MILESTONE_COLUMNS, "void")]
    for drill, found in campaigns.items():
        times = (format_median(found.times[name]) for name in _MILESTONE_COLUMNS)
        rows.append((drill, format_pass_count(found), format_rate_interval(found), *times, str(found.void)))
    if len(campaigns) > 1:
        counts = [(campaign.passed, campaign.counted, campaign.void) for campaign in campaigns.values()]
        passed, counted, void = map(sum, zip(*counts, strict=True))
        total = Campaign(passed, counted, void, {})
        rows.append(
            (
                "total",
                format_pass_count(total),
                format_rate_interval(total),
                *("" for _ in _MILESTONE_COLUMNS),
                str(void),
            )
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
    yield "Times are medians from the start of the incident. Trials that never reached a milestone rank last."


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
        return "never"
    reached = f"{len(times.known)} of {len(times.known) + times.never} trials"
    if times.median is None:
        return f"in only {reached}"
    return f"{times.median:.1f} s" + (f" (in {reached})" if times.never else "")
