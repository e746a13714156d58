"""Generate the comparison with real servers from the recorded trials, for the manual and the README."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from statistics import median
from typing import NamedTuple

from drillyard.drills import catalogue
from drillyard.model.plurals import format_count
from tools.diagnosis_accuracy.verdicts import Outcome
from tools.real_servers import healthy, plan, records
from tools.real_servers.comparison import CLEAR_DIFFERENCE, count_same_order, judge_agreement, pair_up, rank_correlation
from tools.real_servers.records import EMULATED, SUITE, Play, Record

NOT_RUN, NOT_MEASURED = "not run", "This has not been measured yet."


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))


def format_outcome(record: Record | None) -> str:
    if record is None:
        return NOT_RUN
    if record.is_as_expected:
        return "failed, as it should" if record.play is Play.TRAP else "passed"
    return "**a command failed**" if record.has_passed and record.play is Play.RUNBOOK else f"**{record.result}**"


def format_versions(trials: Iterable[Record]) -> str:
    return f"`{SUITE}` {' and '.join(f'v{version}' for version in sorted({one.suite_version for one in trials}))}"


class Comparison(NamedTuple):
    """The Markdown for each place that reports the comparison."""

    summary: str  # results.md
    trials: str  # real-servers.md
    drills_headline: str  # README.md
    findings_headline: str  # README.md


def format_comparison() -> Comparison:
    recorded = records.read_current()
    summary, trials, drills, findings = (list[str]() for _ in Comparison._fields)
    virtual = [record for record in recorded if record.runtime == plan.VIRTUAL.runtime]
    for servers, runtime in sorted({(one.servers, one.runtime) for one in recorded if one.servers != EMULATED}):
        real = [record for record in recorded if (record.servers, record.runtime) == (servers, runtime)]
        title = f"{servers} on the `{runtime}` runtime"
        sections = {  # each yields its totals, and then its tables
            "Agreement": _format_agreement(virtual, real),
            "Ranking": _format_ranking(virtual, real),
            "Findings during incidents": _format_findings(virtual, real),
        }
        items = []
        trials.append(f"## {title}")
        for heading, (totals, *tables) in sections.items():
            items.append(f"- {heading}: {totals}")
            trials += [f"### {heading}", *(tables or [NOT_MEASURED])]
        healthy_run = healthy.read_runs(records.FILE).get((servers, runtime))
        items.append(f"- Findings on a healthy cluster: {_format_healthy(healthy_run)}")
        summary += [f"**{title}.** {_format_provenance(real)}", "\n".join(items)]
        agrees = judge_agreement(virtual, real)
        drills.append(
            f"Of the {len(catalogue.names(SUITE))} `{SUITE}` drills, {len(agrees)} have been run with {title} "
            f"({format_versions(real)}). In {sum(agrees.values())} of them, the solution passed and a wrong repair "
            "failed, as on the emulator."
        )
        if surveyed := [record for record in real if record.diagnosis]:
            named = sum(record.diagnosis == Outcome.CAUSE and bool(record.findings) for record in surveyed)
            findings.append(
                f"On real servers ({servers}), a read-only attachment named the true cause in only {named} of "
                f"{len(surveyed)} incidents."
            )
    refusals = ((_link(name), plan.explain_refusal(name, plan.REAL_SERVERS)) for name in catalogue.names(SUITE))
    trials += [
        "## Drills that refuse real servers",
        format_table(["Drill", "Reason"], (row for row in refusals if row[1])),
    ]
    return Comparison("\n\n".join(summary), "\n\n".join(trials) + "\n", " ".join(drills), " ".join(findings))


def _link(drill: str) -> str:
    return f"[{drill}](../reference/runbook/{drill}.md)"


def _format_provenance(real: Sequence[Record]) -> str:
    is_current = all(record.suite_version == catalogue.VERSIONS[SUITE] for record in real)
    outdated = (
        f" **The current suite is v{catalogue.VERSIONS[SUITE]}.** Trials of drills that have changed are left out."
    )
    days = " to ".join(sorted({min(record.date for record in real), max(record.date for record in real)}))
    return (
        f"{len(real)} trials of {format_versions(real)} were recorded ({days}), at a median load average of "
        f"{median(record.load_average for record in real):.1f}, which includes the cluster itself. "
        f"Void attempts that were repeated: {sum(record.attempts - 1 for record in real)}."
        + ("" if is_current else outdated)
    )


def _format_agreement(virtual: Sequence[Record], real: Sequence[Record]) -> Iterator[str]:
    names = [name for name in catalogue.names(SUITE) if plan.accepts(name, plan.REAL_SERVERS)]
    agrees, by_trial = judge_agreement(virtual, real), {(record.drill, record.play): record for record in real}
    followed = [record.is_as_expected for record in real if record.play is Play.RUNBOOK]
    yield (
        f"Of the {len(names)} drills that accept real servers, {len(agrees)} have been compared, and "
        f"**{sum(agrees.values())} agree** with virtual time. Runbook pages followed: {len(followed)}, of which "
        f"{sum(followed)} passed."
    )
    plays = (*plan.AGREEMENT, Play.RUNBOOK)
    rows = ([_link(name), *(format_outcome(by_trial.get((name, play))) for play in plays)] for name in names)
    yield format_table(["Drill", "Solution", "First trap", "Runbook page"], rows)
    yield from _format_reasons(record for record in real if record.play in plays)


def _format_reasons(trials: Iterable[Record]) -> Iterator[str]:
    unexpected = (record for record in trials if not record.is_as_expected and record.reasons)
    if lines := [f"{one.drill}, {one.play}, {one.runtime}: {one.reasons[0]}" for one in unexpected]:
        yield "The trials that did not end as expected gave these reasons:"
        yield "\n".join(["```text", *lines, "```"])


def _format_ranking(virtual: Sequence[Record], real: Sequence[Record]) -> Iterator[str]:
    if not (pairs := pair_up(virtual, real, plan.RANKING)):
        yield NOT_MEASURED
        return
    scores = {(left.drill, left.play): (left.score, right.score) for left, right in pairs}
    same, correlation = sum(left.result is right.result for left, right in pairs), rank_correlation([*scores.values()])
    drills = sorted({drill for drill, _ in scores})
    same_order, compared = count_same_order(scores)
    yield (
        f"On {format_count(len(drills), 'drill')}, pass and fail agree in **{same} of {len(pairs)}** trials "
        f"({same / len(pairs):.0%}). "
        f"The rank correlation of the scores is **{'undefined' if correlation is None else f'{correlation:.2f}'}**. "
        f"Where two operators differ by at least {CLEAR_DIFFERENCE} on a drill on virtual time, the same one is ahead "
        f"on real servers in {same_order} of {compared} cases."
    )
    yield "Each cell shows the score on virtual time, and then on real servers."
    cells = {trial: f"{left:.2f} / {right:.2f}" for trial, (left, right) in scores.items()}
    rows = ([_link(drill), *(cells.get((drill, play), NOT_RUN) for play in plan.RANKING)] for drill in drills)
    yield format_table(["Drill", "`expert`", "One minute late", "Three minutes late"], rows)
    yield from _format_reasons(record for pair in pairs for record in pair)


def _format_findings(virtual: Sequence[Record], real: Sequence[Record]) -> Iterator[str]:
    if not (surveyed := [record for record in real if record.diagnosis]):
        yield NOT_MEASURED
        return
    counts = Counter(record.diagnosis for record in surveyed)
    false_alarms = sum(record.diagnosis == Outcome.CAUSE and not record.findings for record in surveyed)
    yield (
        f"The findings name the true cause in **{counts[Outcome.CAUSE] - false_alarms} of {len(surveyed)}** "
        f"incidents, and only a symptom in {counts[Outcome.SYMPTOM]}. They are wrong in {counts[Outcome.WRONG]}. "
        f"False alarms that correctly gave no finding: {false_alarms}."
    )
    emulated = {record.drill: record.diagnosis for record in virtual if record.diagnosis}
    rows = (
        [_link(one.drill), emulated.get(one.drill, NOT_RUN), one.diagnosis, _format_names(one.findings) or "none"]
        for one in surveyed
    )
    yield format_table(["Drill", "On virtual time", "On real servers", "Findings on real servers"], rows)


def _format_names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _format_healthy(run: healthy.HealthyRun | None) -> str:
    if run is None:
        return NOT_MEASURED
    found = ", ".join(f"`{cause}` ({format_count(count, 'time')})" for cause, count in run.findings.items())
    return (
        f"Clients completed {run.operations_per_s:g} transactions per second for {run.minutes:g} minutes, and "
        f"{run.failed_operations} failed. The {run.surveys} surveys gave {found or '**no finding**'}, and `watch` "
        f"opened {_format_names(run.incidents) or 'no incident'}. After a store was frozen, the attachment reported "
        f"{_format_names(run.frozen_store) or 'nothing'}."
    )
