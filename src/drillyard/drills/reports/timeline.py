"""The timeline in the HTML report: faults, milestones, operator actions, health and client traffic.

Bars show periods in which something was wrong, and dots show single events.
"""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading import mitigation
from drillyard.drills.reports.plots import Axis, plot_row
from drillyard.drills.reports.trial_view import TrialReportView, status_label
from drillyard.drills.rulesets.contract.reports import reporter_of
from drillyard.html.chart import ChartLine, ChartMoments, render_chart
from drillyard.html.markup import Html, el
from drillyard.model.tape import (
    BY_DRILL,
    IN_EFFECT,
    UNDONE,
    FaultEvent,
    HealthEvent,
    LoadEvent,
    RestartCheckEvent,
    events_of_type,
)


def render_timeline(trial: TrialReportView) -> Html:
    began = trial.grade.clocks.in_effect
    axis = Axis(trial.tape[-1].at, [] if began is None else [began])
    reporter = reporter_of(trial)
    parts = (_fault_rows, reporter.render_timeline_rows, _action_row, _restart_check_row, _health_row, _load_rows)
    rows = [cell for part in parts for cell in part(trial, axis)]
    about = reporter.timeline_note(trial)
    return el(
        "div", _render_charts(trial), el("div", *rows, axis.draw_scale(), class_="run"), el("p", about, class_="soft")
    )


def _fault_rows(trial: TrialReportView, axis: Axis) -> Iterator[Html]:
    faults = [event for event in events_of_type(trial.tape, FaultEvent) if event.state == IN_EFFECT]
    for fault in faults:
        name, end = (
            f"{'unrelated fault' if fault.is_noise else 'fault'}: {fault.fault} {fault.target}",
            _fault_end_time(fault, trial),
        )
        bar = axis.draw_bars(
            name, [(fault.at, trial.tape[-1].at if end is None else end)], "" if fault.is_noise else "bad"
        )
        yield from plot_row(name, "until the end" if end is None else f"for {end - fault.at:.1f} s", bar)
    if not faults:
        yield from plot_row("fault", "none", Html())


def _fault_end_time(fault: FaultEvent, trial: TrialReportView) -> float | None:
    """Return the time at which the fault ended, or None if it lasted until the end of the trial."""
    for event in events_of_type(trial.tape, FaultEvent):
        is_same = (event.fault, event.target) in ((fault.fault, fault.target), ("", ""))
        if event.state == UNDONE and event.by != BY_DRILL and is_same and event.at >= fault.at:
            return event.at
    return reporter_of(trial).infer_fault_end(trial, fault)


def _action_row(trial: TrialReportView, axis: Axis) -> tuple[Html, ...]:
    changes = trial.history.mutating_actions
    return plot_row(
        "actions", len(changes) or "none", axis.draw_dots("actions", [change.began for change in changes], "")
    )


def _restart_check_row(trial: TrialReportView, axis: Axis) -> tuple[Html, ...]:
    checks = events_of_type(trial.tape, RestartCheckEvent)
    if not checks:
        return ()
    failed = [member for check in checks if check.problem for member in check.members]
    text = status_label(f"{', '.join(failed)} failed", "bad") if failed else ", ".join(checks[0].members)
    dots = axis.draw_dots("restart check", [check.at for check in checks], "bad" if failed else "notice")
    return plot_row("restart check", text, dots)


def _health_row(trial: TrialReportView, axis: Axis) -> tuple[Html, ...]:
    seen = events_of_type(trial.tape, HealthEvent)
    if not seen:
        return plot_row("health checks", "not recorded", Html())
    ends = [*(event.at for event in seen[1:]), trial.tape[-1].at]
    spans = [(event.at, end) for event, end in zip(seen, ends, strict=True) if not event.is_ready]
    closed_s = sum(end - start for start, end in spans)
    return plot_row("health checks failing", f"{closed_s:.1f} s", axis.draw_bars("health checks failing", spans, "bad"))


def _load_rows(trial: TrialReportView, axis: Axis) -> Iterator[Html]:
    seconds = events_of_type(trial.tape, LoadEvent)
    if not seconds:
        yield from plot_row("load", "not recorded", Html())
        return
    limit_ms = mitigation.slow_threshold_ms(trial.history)
    bad = [
        (second.at - 1, second.at) for second in seconds if mitigation.is_bad_second(trial.history, second, limit_ms)
    ]
    yield from plot_row(
        "requests failing or slow", f"{len(bad)} s", axis.draw_bars("seconds with failed or slow requests", bad, "bad")
    )


def _render_charts(trial: TrialReportView) -> Html:
    seconds, history = events_of_type(trial.tape, LoadEvent), trial.history
    moments = (
        ChartMoments("fault", [fault.at for fault in history.faults], "warn"),
        ChartMoments("action", [change.began for change in history.mutating_actions], "notice"),
    )

    def line(name: str, field: str, colour: str) -> ChartLine:
        return ChartLine(name, [(second.at, getattr(second, field)) for second in seconds], colour)

    charts = (
        ("Throughput", "requests/s", [line("succeeded", "operations", "link")]),
        ("Errors", "requests/s", [line(f"{sum(one.failed for one in seconds):g} failed", "failed", "bad")]),
        (
            "Latency",
            "ms",
            [line("p50", "p50_ms", "link"), line("p95", "p95_ms", "soft"), line("p99", "p99_ms", "good")],
        ),
    )
    drawn = (
        render_chart(title, unit, trial.tape[-1].at, lines, moments)
        if any(value is not None for one in lines for _, value in one.points)
        else el("p", f"{title}: not recorded", class_="soft")
        for title, unit, lines in charts
    )
    return el("div", *drawn, class_="charts")
