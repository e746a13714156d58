"""The text campaign report, and the table rows and sentences that it shares with the HTML report."""

from __future__ import annotations

import re
import shlex
import unicodedata
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from pathlib import PurePath

from drillyard.campaigns.records import OUTPUT, CampaignSettings, TrialResult
from drillyard.campaigns.summary import SCORES, CampaignSummary, OperatorComparison, OperatorStats
from drillyard.drills.reports.statistics import BETTER, MIN_DRILLS, OWN_DETECTION, TOO_FEW, WORSE, ScoreComparison
from drillyard.drills.reports.text_summary import (
    CONFIDENCE_LABEL,
    describe_unavailable,
    format_median,
    format_pass_count,
    format_score_cell,
    format_void_suffix,
    score_rows,
)
from drillyard.model.plurals import format_count

MAX_LABEL_WIDTH = 40  # maximum width of an operator label in the terminal, in characters
_CONDITION_LABELS = {
    "suite": "Suites",
    "hash of the drills": "Drill set hash",
    "grade": "Graded",
    "limit of calls": "Tool call limit",
    "drillyard": "Drillyard version",
}
_CONDITION_VALUES = {
    ("runtime", "virtual"): "virtual (simulated time)",
    ("grade", "full"): "diagnosis, mitigation and safety",
    ("grade", "outcome"): "the outcome only, with no diagnosis or resolution required",
}
_ADD_DRILLS = "add drills, not trials"
_AWAITS_RERUNS = "no verdict while the unavailable trials could turn out either way; rerun them first"
_HOLDS_AFTER_RERUNS = "The verdict holds however the unavailable trials turn out."
STATISTICS_NOTE = (
    "Confidence intervals allow for correlation between trials of the same drill. Times are medians, measured "
    "from the start of the fault, with unfinished trials ranked slowest."
)


def format_percent(rate: float | None) -> str:
    return "" if rate is None else f"{100 * rate:.0f} %"


def format_interval(figures: OperatorStats) -> str:
    low, high = figures.confidence_interval
    return f"{100 * low:.0f} to {100 * high:.0f} %" if figures.total.counted else ""


def format_matrix_cell(figures: OperatorStats | None) -> str:
    if figures is None:
        return "not run"
    total, score = figures.total, format_score_cell(figures.mean_score)
    return f"{total.passed}/{total.counted}" + f" ({score})" * bool(score) + format_void_suffix(total)


def statistics_rows(summary: CampaignSummary) -> list[list[str]]:
    """Return the statistics table. Each row has a label and a cell per operator, and empty rows are omitted."""
    columns = [_statistics_column(operator, summary.max_k) for operator in summary.operators.values()]
    rows = [[name, *(column[name] for column in columns)] for name in columns[0]]
    return [row for row in rows if any(row[1:])]


def _statistics_column(figures: OperatorStats, k: int) -> dict[str, str]:
    total, scores = figures.total, {name: figures.score_counts(name) for name in SCORES}
    return {
        "passed": format_pass_count(total),
        "pass rate": format_percent(figures.pass_rate),
        f"{CONFIDENCE_LABEL} confidence interval": format_interval(figures),
        f"all {k} trials pass (pass^{k})": format_percent(figures.pass_hat_k(k)) if k > 1 else "",
        **score_rows(total),
        **{f"{name} passed": f"{passed} of {graded}" if graded else "" for name, (passed, graded) in scores.items()},
        "median time to detect": format_median(detected) if (detected := total.times[OWN_DETECTION]).known else "",
        "median time to diagnose": format_median(total.times["diagnosed"]),
        "median time to restore": format_median(total.times["restored"]),
        "median action calls": "" if figures.median_calls is None else f"{figures.median_calls:g}",
        **_usage_cells(figures),
        "void (invalid) trials": str(total.void),
        "void attempts that were retried": str(sum(len(trial.earlier) for trial in figures.trials) or ""),
    }


def _usage_cells(figures: OperatorStats) -> dict[str, str]:
    bound, missing = ("at least ", "unknown") if figures.is_usage_incomplete else ("", "")
    tokens = {f"{way} tokens": figures.total_usage(f"{way}_tokens") for way in ("input", "output")}
    cells = {label: missing if count is None else f"{bound}{count:,}" for label, count in tokens.items()}
    cost = figures.total_usage("cost")
    return cells | {"cost": "" if cost is None else f"{bound}{cost:,.4g}" if cost < 1 else f"{bound}{cost:,.2f}"}


def describe_comparisons(summary: CampaignSummary) -> Iterator[str]:
    for one in summary.comparisons:
        yield " ".join(["Pass rate:", *_describe_pass_rates(one), *_describe_single_drills(one)])
        if one.score:
            yield " ".join(["Score:", *_describe_scores(one, one.score)])


def _describe_scores(one: OperatorComparison, score: ScoreComparison) -> Iterator[str]:
    """Yield the sentences about the difference in mean scores, from the side of the operator that is ahead."""
    ahead, behind, sign = (one.operator, one.other, 1) if score.difference >= 0 else (one.other, one.operator, -1)
    here, general = (
        " to ".join(f"{sign * end:+.3f}" for end in interval[::sign])
        for interval in (score.interval, score.general_interval)
    )
    lead, interval = abs(score.difference), f"({CONFIDENCE_LABEL} interval {here})"
    if score.verdict != TOO_FEW:
        yield f"{ahead} is better than {behind} on the drills that ran, by {lead:.3f} {interval}."
        yield f"For other drills like these, the interval is {general}."
        if score.needs_drills:
            yield f"To narrow it, {_ADD_DRILLS}."
        if one.unavailable:
            yield _HOLDS_AFTER_RERUNS
    elif one.unavailable:
        yield f"{one.operator} vs {one.other}: {_AWAITS_RERUNS}."
    elif not round(lead, 3):
        yield f"{one.operator} and {one.other} are level so far {interval}."
    else:
        yield f"{ahead} is ahead of {behind} by {lead:.3f} {interval}, which may be chance."
        if score.needs_drills:
            yield f"For a verdict that applies to other drills, {_ADD_DRILLS}."
        yield _describe_forecast(score.more_trials, is_for_these_drills=score.needs_drills)


def _describe_forecast(more_trials: int | None, *, is_for_these_drills: bool) -> str:
    if more_trials is None:
        return "The lead is too small for more trials to confirm it."
    trials = f"about {format_count(more_trials, 'more trial')} per operator"
    if is_for_these_drills:
        return f"If the lead holds, a verdict on only these drills needs {trials}."
    return f"If the lead holds, a verdict needs {trials}, preferably of new drills."


def _describe_pass_rates(one: OperatorComparison) -> Iterator[str]:
    """Yield the sentences about two operators' pass rates: the verdict, the pairs that each won, and what to run."""
    if one.verdict == TOO_FEW and one.unavailable:
        yield f"{one.operator} vs {one.other}: {_AWAITS_RERUNS}."
        return
    if one.verdict == TOO_FEW:
        lacking = "drills" if one.needs_drills and not one.is_by_pairs else "trials"
        verdict = f"{one.operator} vs {one.other}: too few {lacking} to tell which is better"
    else:
        verdict = f"{one.operator} is {one.verdict} than {one.other}" + " on the drills that ran" * one.is_by_pairs
    yield f"{verdict} (p = {one.p:.2g})."
    yield (
        f"Of {format_count(one.pairs, 'pair')} of trials with the same drill and seed, {one.operator} won {one.wins}, "
        f"{one.other} won {one.losses} and {one.pairs - one.wins - one.losses} tied."
    )
    if one.wins == one.losses:
        yield "Neither is ahead."
    elif one.verdict == TOO_FEW:
        yield f"{one.operator if one.wins > one.losses else one.other} is ahead."
    yield from _advise_on_pass_rates(one)
    if one.unavailable:
        yield _HOLDS_AFTER_RERUNS


def _advise_on_pass_rates(one: OperatorComparison) -> Iterator[str]:
    if one.needs_drills:
        enough = f"needs at least {MIN_DRILLS} drills on which their results differ"
        if one.is_by_pairs:
            yield f"A verdict that applies to other drills {enough}, so {_ADD_DRILLS}."
        elif one.has_few_drills:
            yield f"A verdict {enough}, so {_ADD_DRILLS}."
        else:
            yield f"The difference between the drills outweighs any lead, so {_ADD_DRILLS}."
    if one.verdict == TOO_FEW and one.wins != one.losses and (one.more_trials or not one.needs_drills):
        yield _describe_forecast(one.more_trials, is_for_these_drills=one.needs_drills)


def _describe_single_drills(one: OperatorComparison) -> Iterator[str]:
    for outcome, winner, drills in ((BETTER, one.operator, one.better_in), (WORSE, one.other, one.worse_in)):
        if drills and outcome != one.verdict:
            yield f"However, {winner} is significantly better on {', '.join(drills)}."


def describe_reruns(summary: CampaignSummary) -> Iterator[str]:
    """Yield the lines that list the unavailable trials, and say how they count and how to rerun them."""
    if not (trials := [trial for trial in summary.trials if trial.result.grade.is_unavailable]):
        return
    yield describe_unavailable(len(trials))
    for label, figures in summary.operators.items():
        counts = {drill: one.unavailable for drill, one in figures.by_drill.items() if one.unavailable}
        if counts:
            listed = ", ".join(f"{drill} ({format_count(count, 'trial')})" for drill, count in counts.items())
            yield f"Rerun {label} on {listed}."
    yield "To do so, repeat the campaign's command with --rerun-void:"
    for folder in dict.fromkeys(PurePath(trial.folder).parent.parent for trial in trials):
        yield f"  drillyard campaign run FILE --output {shlex.quote(str(folder))} --rerun-void"


def format_void_attempts(summary: CampaignSummary) -> Iterator[str]:
    """Yield a line for each group of void attempts with the same operator, drill and reason."""
    kinds = Counter(
        (result.key.operator, result.key.drill, "".join(result.grade.reasons[:1]), is_repeated)
        for result, is_repeated in summary.void_attempts
    )
    for (operator, drill, reason, is_repeated), count in kinds.items():
        what = f"void attempt{'s' * (count > 1)} (retried)" if is_repeated else f"void trial{'s' * (count > 1)}"
        yield f"{count} {what}: {operator} on {drill}: {reason}"


def format_operator_crashes(summary: CampaignSummary) -> Iterator[str]:
    """Yield the lines about each operator that crashed in at least one trial."""
    for label, figures in summary.operators.items():
        if found := [trial for trial in figures.trials if trial.result.error and not trial.result.grade.is_unavailable]:
            heading = f"{label} crashed in {len(found)} of {format_count(len(figures.trials), 'trial')}. First error"
            yield from format_crash(heading, found[0].result, found[0].folder)


def format_crash(heading: str, result: TrialResult, folder: str) -> Iterator[str]:
    yield f"{heading}: {result.error}; see {folder}" + f"/{OUTPUT}" * bool(result.error_lines)
    yield from (f"  | {line.expandtabs()}" for line in result.error_lines)


def first_failure_reason(result: TrialResult) -> str:
    has_crashed = result.error and not result.grade.is_unavailable
    return f"the operator crashed: {result.error}" if has_crashed else "".join(result.grade.reasons[:1])


def describe_missing_results(summary: CampaignSummary) -> str:
    count, left_out = len(summary.missing), summary.left_out
    missing = f"No result yet for {count} of {format_count(count + len(summary.trials), 'trial')}. " * bool(count)
    why = "the trial also appears in another folder, or is no longer in the campaign file"
    unscored = sum(trial.is_counted and trial.result.grade.score is None for trial in summary.trials)
    missing += f"No score for {format_count(unscored, 'trial')} whose tape cannot be graded. " * bool(unscored)
    return (missing + f"Ignored {format_count(left_out, 'result')} because {why}." * bool(left_out)).strip()


def trial_settings(summary: CampaignSummary) -> list[tuple[str, str]]:
    """Return the settings under which the trials ran, as (name, value) pairs. JUnit reports use these names."""
    isolation = [(f"isolation of {label}", value) for label, value in _isolation_by_operator(summary)]
    return _shared_settings(summary) + isolation


def _shared_settings(summary: CampaignSummary) -> list[tuple[str, str]]:
    results = [trial.result for trial in summary.trials if trial.result.has_tape]
    hashes = _join_distinct(result.drill_hash for result in results)
    found = [
        ("suite", _join_distinct(result.suite or "own files" for result in results)),
        ("hash of the drills", sha256(hashes.encode()).hexdigest()[:12] if hashes else ""),
        ("runtime", _join_distinct(result.terms.runtime for result in results)),
        ("real servers", _join_distinct(describe_real_servers(result.terms) for result in results)),
        ("grade", _join_distinct(result.terms.grade for result in results)),
        ("time limit", _join_distinct(f"{limit:g} s" for result in results if (limit := result.terms.time_limit_s))),
        ("limit of calls", _join_distinct(str(result.terms.calls) for result in results if result.terms.calls)),
        ("drillyard", _join_distinct(result.version for result in results)),
    ]
    return [(name, value) for name, value in found if value]


def _isolation_by_operator(summary: CampaignSummary) -> Iterator[tuple[str, str]]:
    results = [trial.result for trial in summary.trials if trial.result.has_tape]
    for label in summary.operators:
        if isolation := _join_distinct(result.isolation for result in results if result.key.operator == label):
            yield label, isolation


def labelled_trial_settings(summary: CampaignSummary) -> Iterator[tuple[str, str]]:
    """Yield the trial settings with the labels that the text and HTML reports show."""
    for name, value in _shared_settings(summary):
        shown = _mark_versions(value) if name == "suite" else _CONDITION_VALUES.get((name, value), value)
        yield _CONDITION_LABELS.get(name, name.capitalize()), shown
    for label, isolation in _isolation_by_operator(summary):
        yield f"Sandbox ({label})", "off" if isolation.partition(":")[0] == "none" else isolation


def _mark_versions(suites: str) -> str:
    """Turn "basics 4, oncall 8" into "basics v4, oncall v8", because a bare number reads as a count of trials."""
    return re.sub(r" (\d+)", r" v\1", suites)


def describe_real_servers(terms: CampaignSettings) -> str:
    """Return the servers chosen by binary or by version, such as "PD and TiKV" or "PD v8.5.5 and TiKV v8.5.5"."""
    return " and ".join(
        name if binary else f"{name} {terms.server_version}"
        for name, binary in (("PD", terms.pd_binary), ("TiKV", terms.tikv_binary))
        if binary or terms.server_version
    )


def _join_distinct(values: Iterable[str]) -> str:
    return ", ".join(sorted(set(values)))


def escape_unprintable(text: str) -> str:
    """Escape the control and other special characters that a terminal would interpret or XML would reject."""
    return "".join(
        ascii(one)[1:-1] if unicodedata.category(one) in ("Cc", "Cf", "Cs", "Cn", "Zl", "Zp") else one for one in text
    )


def format_text_report(summary: CampaignSummary) -> Iterator[str]:
    labels = [_shorten_label(escape_unprintable(operator)) for operator in summary.operators]
    cells = [
        [drill, *(format_matrix_cell(operator.by_drill.get(drill)) for operator in summary.operators.values())]
        for drill in summary.drills
    ]
    yield from _align_columns([["drill: passed (score)", *labels], *cells, [""], *statistics_rows(summary)])
    yield ""
    troubles = *format_operator_crashes(summary), *format_void_attempts(summary), describe_missing_results(summary)
    sentences = *describe_reruns(summary), *describe_comparisons(summary), *troubles, STATISTICS_NOTE
    yield from map(escape_unprintable, filter(None, sentences))
    yield from (escape_unprintable(f"{name}: {value}") for name, value in labelled_trial_settings(summary))


def _shorten_label(label: str) -> str:
    """Shorten a long operator label by cutting out its middle.

    More of the end is kept than of the start, because operator commands usually differ at the end.
    """
    return label if len(label) <= MAX_LABEL_WIDTH else f"{label[:12]}…{label[13 - MAX_LABEL_WIDTH :]}"


def _align_columns(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    rows = [[escape_unprintable(cell) for cell in row] for row in rows]
    widths = [max(len(row[place]) for row in rows if place < len(row)) for place in range(len(rows[0]))]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=False)).rstrip()
