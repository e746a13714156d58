"""The timeline in the HTML report: faults, milestones, operator actions, health and client traffic.

Bars show periods in which something was wrong, and dots show single events.
"""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading import mitigation
from drillyard.drills.reports.plots import Axis, Curve, row
from drillyard.drills.reports.statistics import CLOCKS
from drillyard.drills.reports.trial_view import CLOCK_NAMES, ShownTrial, mark
from drillyard.html.markup import Html, el
from drillyard.model.tape import BY_DRILL, DONE, IN_EFFECT, UNDONE, FaultEvent, HealthEvent, LoadEvent, all_of


def time_line(trial: ShownTrial) -> Html:
    began = trial.grade.clocks.in_effect
    axis = Axis(trial.tape[-1].at, [] if began is None else [began])
    rows = [cell for part in (_faults, _clocks, _changes, _health, _load) for cell in part(trial, axis)]
    about = f"Times marked + or - are relative to {trial.origin} (the dashed line)."
    return el("div", el("div", *rows, axis.scale(), class_="run"), el("p", about, class_="soft"))


def _faults(trial: ShownTrial, axis: Axis) -> Iterator[Html]:
    faults = [one for one in all_of(trial.tape, FaultEvent) if one.state == IN_EFFECT]
    for fault in faults:
        name, end = (
            f"{'unrelated fault' if fault.is_noise else 'fault'}: {fault.fault} {fault.target}",
            _end_of(fault, trial),
        )
        bar = axis.bars(name, [(fault.at, trial.tape[-1].at if end is None else end)], "" if fault.is_noise else "bad")
        yield from row(name, "until the end" if end is None else f"for {end - fault.at:.1f} s", bar)
    if not faults:
        yield from row("fault", "none", Html())


def _end_of(fault: FaultEvent, trial: ShownTrial) -> float | None:
    """Return when the fault ended, or None if it lasted until the end of the trial.

    Format 1 tapes do not record repairs, so the operator's last change before recovery is used instead.
    """
    for one in all_of(trial.tape, FaultEvent):
        is_same = (one.fault, one.target) in ((fault.fault, fault.target), ("", ""))
        if one.state == UNDONE and one.by != BY_DRILL and is_same and one.at >= fault.at:
            return one.at
    restored = trial.grade.clocks.restored
    if trial.first.expected is not None or not trial.course.expected.goal.ready or restored is None:
        return None
    changes = [one.at for one in trial.course.changes if one.outcome == DONE and fault.at < one.began <= restored]
    return max(changes, default=max(restored, fault.at))


def _clocks(trial: ShownTrial, axis: Axis) -> Iterator[Html]:
    limits = {"diagnosed": trial.first.limits.diagnose_s, "restored": trial.first.limits.restore_s}
    for clock, name in CLOCK_NAMES.items():
        if clock == "diagnosed" and (trial.grade.diagnosis is None or not trial.course.truth):
            continue
        at = CLOCKS[clock](trial.grade.clocks)
        text = trial.after_origin(at) if at is not None else "none" if clock == "symptom" else "never"
        text += f" (limit {limits[clock]:.0f} s)" if clock in limits else ""
        yield from row(name, text, axis.dots(name, [] if at is None else [at], "good" if clock in limits else "notice"))


def _changes(trial: ShownTrial, axis: Axis) -> tuple[Html, ...]:
    changes = trial.course.changes
    return row("actions", len(changes) or "none", axis.dots("actions", [one.began for one in changes], ""))


def _health(trial: ShownTrial, axis: Axis) -> tuple[Html, ...]:
    seen = all_of(trial.tape, HealthEvent)
    if not seen:
        return row("health checks", "not recorded", Html())
    ends = [*(one.at for one in seen[1:]), trial.tape[-1].at]
    spans = [(one.at, end) for one, end in zip(seen, ends, strict=True) if not one.is_ready]
    closed_s = sum(end - start for start, end in spans)
    return row("health checks failing", f"{closed_s:.1f} s", axis.bars("health checks failing", spans, "bad"))


def _load(trial: ShownTrial, axis: Axis) -> Iterator[Html]:
    seconds = all_of(trial.tape, LoadEvent)
    if not seconds:
        yield from row("load", "not recorded", Html())
        return
    limit_ms = mitigation.slow_ms(trial.course)
    bad = [(one.at - 1, one.at) for one in seconds if mitigation.is_bad(trial.course, one, limit_ms)]
    yield from row(
        "requests failing or slow", f"{len(bad)} s", axis.bars("seconds with failed or slow requests", bad, "bad")
    )
    done = Curve([(one.at, one.operations) for one in seconds], "")
    failed = Curve([(one.at, one.failed) for one in seconds], "bad")
    count = sum(one.failed for one in seconds)
    lost = mark(f"{count} failed", "bad") if count else "none failed"
    curves = axis.curves("operations per second", [done, failed] if count else [done])
    yield from row("operations", el("span", f"up to {done.most:.0f}/s, ", lost), curves)
    half = Curve([(one.at, one.p50_ms) for one in seconds], "")
    most = Curve([(one.at, one.p95_ms) for one in seconds], "notice")
    if not most.most:
        yield from row("latency", "not recorded", Html())
        return
    words = el("span", f"p50 {half.most:,.0f} ms, ", mark(f"p95 {most.most:,.0f} ms", "notice"))
    yield from row("peak latency", words, axis.curves("latency: median and p95", [half, most]))
