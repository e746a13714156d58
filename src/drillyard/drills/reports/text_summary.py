"""Format the statistics of several trials, for both the terminal and the HTML report."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from drillyard.drills.reports.statistics import CONFIDENCE, Campaign, Times

SURE = f"{100 * CONFIDENCE:.0f} %"
_TIMES = ("detected", "diagnosed", "restored")


def campaign_lines(campaigns: Mapping[str, Campaign]) -> Iterator[str]:
    """Yield a table with a row per drill and a total row. Times are not aggregated across drills."""
    rows: list[tuple[str, ...]] = [("drill", "passed", f"{SURE} interval", *_TIMES, "void")]
    for drill, found in campaigns.items():
        times = (median_words(found.times[name]) for name in _TIMES)
        rows.append((drill, count_words(found), interval_words(found), *times, str(found.void)))
    if len(campaigns) > 1:
        counts = [(one.passed, one.counted, one.void) for one in campaigns.values()]
        passed, counted, void = map(sum, zip(*counts, strict=True))
        total = Campaign(passed, counted, void, {})
        rows.append(("total", count_words(total), interval_words(total), *("" for _ in _TIMES), str(void)))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
    yield "Times are medians from the start of the incident. Trials that never reached a milestone rank last."


def rate_words(found: Campaign) -> str:
    return f"{count_words(found)} passed, {SURE} interval {interval_words(found)}"


def times_words(times: Times) -> str:
    """Format the median with its confidence interval, or with the range if there are too few trials."""
    if times.median is None:
        return median_words(times)
    words, interval = [f"median {median_words(times)}"], times.interval
    if interval is not None:
        low, high = interval
        words.append(f"{SURE} interval {low:.1f} {'s or more' if high is None else f'to {high:.1f} s'}")
    elif len(times.known) > 1:
        words.append(f"from {times.known[0]:.1f} to {times.known[-1]:.1f} s")
    return ", ".join(words)


def count_words(found: Campaign) -> str:
    return f"{found.passed} of {found.counted}"


def interval_words(found: Campaign) -> str:
    low, high = found.interval
    return f"{100 * low:.0f} to {100 * high:.0f} %" if found.counted else ""


def median_words(times: Times) -> str:
    if not times.known:
        return "never"
    reached = f"{len(times.known)} of {len(times.known) + times.never} trials"
    if times.median is None:
        return f"in only {reached}"
    return f"{times.median:.1f} s" + (f" (in {reached})" if times.never else "")
