"""Shows a campaign's progress on stderr: a progress bar on a terminal, otherwise one line per trial."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from drillyard.campaigns.folder import TrialAttempt
from drillyard.campaigns.reports.text_report import escape_unprintable
from drillyard.drills.grading import GradeResult
from drillyard.model.plurals import format_count
from drillyard.output import console


@contextmanager
def report_progress(done: int, total: int, *, is_quiet: bool) -> Iterator[Callable[[TrialAttempt, bool], None]]:
    """Yield a callback that reports each trial attempt.

    The callback takes the attempt, and a flag that is True if the trial will not be retried. `done` is the number of
    trials that had already finished before the campaign was resumed.
    """
    if is_quiet or done == total:
        yield lambda attempt, is_over: None
        return
    before, began = done, time.monotonic()
    console.print_stderr(format_count(total, "trial") + (f", {done} already finished" if done else ""))
    with _progress_bar(done, total) if sys.stderr.isatty() else _progress_lines(total) as show:

        def on_attempt(attempt: TrialAttempt, is_over: bool) -> None:
            nonlocal done
            done += is_over
            key, grade = attempt.result.key, attempt.result.grade
            is_void = grade.result is GradeResult.VOID
            line = f"{key.operator} on {key.drill}: {grade.result.value}" + f": {''.join(grade.reasons[:1])}" * is_void
            left_s = (time.monotonic() - began) / (done - before) * (total - done) if done > before else 0.0
            show(done, escape_unprintable(line), format_time_left(left_s), is_void)

        yield on_attempt


def format_time_left(left_s: float) -> str:
    if not left_s:
        return ""
    minutes = round(left_s / 60)
    time_left = f"{left_s:.0f} s" if left_s < 90 else f"{minutes} min" if minutes < 120 else f"{minutes / 60:.1f} h"
    return f"about {time_left} left"


ProgressCallback = Callable[[int, str, str, bool], None]


@contextmanager
def _progress_lines(total: int) -> Iterator[ProgressCallback]:
    yield lambda done, line, left, is_void: console.print_stderr(f"{done}/{total}  {line}" + f"; {left}" * bool(left))


@contextmanager
def _progress_bar(done: int, total: int) -> Iterator[ProgressCallback]:
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

    columns = BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}", markup=False)
    with Progress(*columns, console=Console(stderr=True), transient=True, refresh_per_second=2) as bar:
        task = bar.add_task("", total=total, completed=done)

        def show(done: int, line: str, left: str, is_void: bool) -> None:
            bar.update(task, completed=done, description=left)
            if is_void:
                bar.console.print(line, markup=False, highlight=False, emoji=False)

        yield show
