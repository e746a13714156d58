"""The text campaign report, and the table rows and sentences that it shares with the HTML report."""

from __future__ import annotations

import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256

from drillyard.campaigns.records import Terms, TrialResult
from drillyard.campaigns.summary import BETTER, LEAST_DRILLS, SCORES, TOO_FEW, WORSE, Comparison, Figures, Summary
from drillyard.drills.reports.text_summary import SURE, count_words, median_words

MOST_LABEL = 40  # maximum width of an operator label in the terminal, in characters
_CONDITION_LABELS = {
    "hash of the drills": "Drill set hash",
    "grade": "Grading mode",
    "limit of calls": "Tool call limit",
    "drillyard": "Drillyard version",
}
NOTE = (
    "Confidence intervals allow for correlation between trials of the same drill. Times are medians, measured "
    "from the start of the fault, with unfinished trials ranked slowest."
)


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


def percent(rate: float | None) -> str:
    return "" if rate is None else f"{100 * rate:.0f} %"


def interval_words(figures: Figures) -> str:
    low, high = figures.interval
    return f"{100 * low:.0f} to {100 * high:.0f} %" if figures.total.counted else ""


def cell_words(figures: Figures | None) -> str:
    if figures is None:
        return "not run"
    return f"{figures.total.passed}/{figures.total.counted}" + (
        f", {figures.total.void} void" if figures.total.void else ""
    )


def figure_rows(summary: Summary) -> list[list[str]]:
    """Return the statistics table. Each row has a label and a cell per operator, and empty rows are omitted."""
    columns = [_column(one, summary.most_k) for one in summary.operators.values()]
    rows = [[name, *(column[name] for column in columns)] for name in columns[0]]
    return [row for row in rows if any(row[1:])]


def _column(figures: Figures, k: int) -> dict[str, str]:
    total, scores = figures.total, {name: figures.score(name) for name in SCORES}
    tokens, cost = [figures.used(name) for name in ("input_tokens", "output_tokens")], figures.used("cost")
    return {
        "passed": count_words(total),
        "pass rate": percent(figures.rate),
        f"{SURE} confidence interval": interval_words(figures),
        f"pass^{k}": percent(figures.pass_power(k)) if k > 1 else "",
        **{f"{name} passed": f"{passed} of {graded}" if graded else "" for name, (passed, graded) in scores.items()},
        **{name: median_words(total.times[name]) if total.counted else "" for name in ("diagnosed", "restored")},
        "median tool calls": "" if figures.calls is None else f"{figures.calls:g}",
        **{f"{way} tokens": "" if n is None else f"{n:,}" for way, n in zip(("input", "output"), tokens, strict=True)},
        "cost": "" if cost is None else f"{cost:,.4g}" if cost < 1 else f"{cost:,.2f}",
        "void (invalid) trials": str(total.void),
    }


def comparison_words(one: Comparison) -> str:
    """Describe a comparison: the verdict, how many pairs each operator won, and why it is inconclusive if it is."""
    if one.verdict == TOO_FEW:
        verdict = f"{one.operator} vs {one.other}: {TOO_FEW} to tell which is better"
    else:
        verdict = f"{one.operator} is {one.verdict} than {one.other}" + " on the drills that ran" * one.is_by_pairs
    decided = one.wins + one.losses
    sentences = [
        f"{verdict} (p = {one.p:.2g}).",
        f"Of {_count(one.pairs, 'pair')} of trials with the same drill and seed, {one.operator} won {one.wins}, "
        f"{one.other} won {one.losses} and {one.pairs - decided} tied.",
    ]
    if one.has_few_drills and decided:
        sentences.append(f"A verdict needs at least {LEAST_DRILLS} drills on which their results differ.")
    elif one.is_by_pairs and decided < LEAST_DRILLS:
        sentences.append(f"A verdict needs at least {_count(LEAST_DRILLS - decided, 'more pair')} with a winner.")
    for outcome, winner, drills in ((BETTER, one.operator, one.better_in), (WORSE, one.other, one.worse_in)):
        if drills and outcome != one.verdict:
            sentences.append(f"However, {winner} is significantly better on {', '.join(drills)}.")
    return " ".join(sentences)


def void_lines(summary: Summary) -> Iterator[str]:
    """Yield a line for each group of void attempts with the same operator, drill and reason."""
    kinds = Counter(
        (result.key.operator, result.key.drill, "".join(result.grade.reasons[:1]), is_repeated)
        for result, is_repeated in summary.voids
    )
    for (operator, drill, reason, is_repeated), count in kinds.items():
        what = f"void attempt{'s' * (count > 1)} (retried)" if is_repeated else f"void trial{'s' * (count > 1)}"
        yield f"{count} {what}: {operator} on {drill}: {reason}"


def error_lines(summary: Summary) -> Iterator[str]:
    """Yield a line for each operator that crashed in at least one trial."""
    for label, figures in summary.operators.items():
        if found := [one for one in figures.trials if one.result.error]:
            where = f"{found[0].result.error}; see {found[0].folder}"
            yield f"{label} crashed in {len(found)} of {_count(len(figures.trials), 'trial')}. First error: {where}"


def first_reason(result: TrialResult) -> str:
    return f"the operator crashed: {result.error}" if result.error else "".join(result.grade.reasons[:1])


def missing_words(summary: Summary) -> str:
    count, left_out = len(summary.missing), summary.left_out
    missing = f"No result yet for {count} of {_count(count + len(summary.trials), 'trial')}. " * bool(count)
    why = "the trial also appears in another folder, or is no longer in the campaign file"
    return (missing + f"Ignored {_count(left_out, 'result')} because {why}." * bool(left_out)).strip()


def conditions(summary: Summary) -> list[tuple[str, str]]:
    """Return the settings under which the trials ran, as (name, value) pairs. JUnit reports use these names."""
    results = [one.result for one in summary.trials if one.result.has_tape]
    hashes = _distinct(one.drill_hash for one in results)
    found = [
        ("suite", _distinct(one.suite or "own files" for one in results)),
        ("hash of the drills", sha256(hashes.encode()).hexdigest()[:12] if hashes else ""),
        ("runtime", _distinct(one.terms.runtime for one in results)),
        ("real servers", _distinct(real_servers(one.terms) for one in results)),
        ("grade", _distinct(one.terms.grade for one in results)),
        ("time limit", _distinct(f"{limit:g} s" for one in results if (limit := one.terms.time_limit_s))),
        ("limit of calls", _distinct(str(one.terms.calls) for one in results if one.terms.calls)),
        ("drillyard", _distinct(one.version for one in results)),
    ]
    found += [
        (f"isolation of {label}", _distinct(one.isolation for one in results if one.key.operator == label))
        for label in summary.operators
    ]
    return [(name, value) for name, value in found if value]


def labelled_conditions(summary: Summary) -> Iterator[tuple[str, str]]:
    """Yield the trial settings with the labels that the text and HTML reports show."""
    for name, value in conditions(summary):
        if name.startswith("isolation of "):
            is_off = value.partition(":")[0] == "none"
            yield f"Sandbox ({name.removeprefix('isolation of ')})", "off" if is_off else value
        else:
            yield _CONDITION_LABELS.get(name, name.capitalize()), value


def real_servers(terms: Terms) -> str:
    """Return which servers run from real binaries, such as "PD and TiKV". Container images are not considered."""
    return " and ".join(name for name, binary in (("PD", terms.pd_binary), ("TiKV", terms.tikv_binary)) if binary)


def _distinct(values: Iterable[str]) -> str:
    return ", ".join(sorted(set(values)))


def printable(text: str) -> str:
    """Escape the control and other special characters that a terminal would interpret or XML would reject."""
    return "".join(
        ascii(one)[1:-1] if unicodedata.category(one) in ("Cc", "Cf", "Cs", "Cn", "Zl", "Zp") else one for one in text
    )


def text_lines(summary: Summary) -> Iterator[str]:
    labels = [_shortened(printable(one)) for one in summary.operators]
    cells = [
        [drill, *(cell_words(one.by_drill.get(drill)) for one in summary.operators.values())]
        for drill in summary.drills
    ]
    yield from _aligned([["drill", *labels], *cells, [""], *figure_rows(summary)])
    yield ""
    troubles = *error_lines(summary), *void_lines(summary), missing_words(summary)
    sentences = *map(comparison_words, summary.comparisons), *troubles, NOTE
    yield from map(printable, filter(None, sentences))
    yield from (printable(f"{name}: {value}") for name, value in labelled_conditions(summary))


def _shortened(label: str) -> str:
    """Shorten a long label in the middle. More of the end is kept, because commands usually differ there."""
    return label if len(label) <= MOST_LABEL else f"{label[:12]}…{label[13 - MOST_LABEL :]}"


def _aligned(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    rows = [[printable(cell) for cell in row] for row in rows]
    widths = [max(len(row[place]) for row in rows if place < len(row)) for place in range(len(rows[0]))]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=False)).rstrip()
