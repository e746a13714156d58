"""Write the HTML report for one or more tapes."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from drillyard.drills import runbook
from drillyard.drills.operator_output import read_operator_output
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.run import grade_tape, is_running
from drillyard.errors import Misuse
from drillyard.model.tape import EndEvent, TapeEvent, first_event_of_type
from drillyard.model.transcript import CAMPAIGN_PLAN


def write_report(
    tapes: Sequence[Path], output: Path | None = None, notify: Callable[[str], None] = lambda text: None
) -> Path:
    """Write the report and return its path, which defaults to a file next to the first tape.

    A directory in `tapes` expands to the finished tapes in it. `notify` receives a message for each skipped tape.
    """
    tapes = [tape for path in tapes for tape in _find_tapes(path, notify)]
    events = [_read_finished_tape(path) for path in tapes]
    page = render_report(events, [read_operator_output(path) for path in tapes], runbook.find_page)
    first = tapes[0]
    more = f"-and-{len(tapes) - 1}-more" if len(tapes) > 1 else ""
    path = output or first.with_name(f"{first.stem}{more}.html")
    if path.resolve() in [tape.resolve() for tape in tapes]:
        raise Misuse(f"the report would overwrite the tape {path}", "choose another file with --output")
    try:
        path.touch(mode=0o600)  # like the tape, the report reveals the true causes
        path.write_text(page, encoding="utf-8")
    except OSError as error:
        raise Misuse(f"cannot write the report: {error}", "choose another file with --output") from error
    return path


def _find_tapes(path: Path, notify: Callable[[str], None]) -> Sequence[Path]:
    if not path.is_dir():
        return [path]
    tapes = []
    for tape in sorted(path.glob("*.jsonl")):
        if tape.stat().st_size and not is_running(tape) and _is_finished(grade_tape(tape).events):
            tapes.append(tape)
        else:
            notify(f"Skipping {tape.name}: the trial has not finished.")
    if not tapes and (path / CAMPAIGN_PLAN).is_file():
        fix = f"run `drillyard campaign report {shlex.quote(str(path))}`"
        raise Misuse(f"{path} holds the results of a campaign", fix)
    if not tapes:
        raise Misuse(
            f"{path} contains no tapes of finished trials", "pass the tape path that `drillyard drill run` printed"
        )
    return tapes


def _is_finished(events: Sequence[TapeEvent]) -> bool:
    return first_event_of_type(events, EndEvent) is not None


def _read_finished_tape(path: Path) -> Sequence[TapeEvent]:
    events = grade_tape(path).events
    if not _is_finished(events):
        fix = "run the drill again, or view the partial tape with `drillyard drill grade`"
        raise Misuse(f"{path} is incomplete: the trial was interrupted at {events[-1].at:.1f} s", fix)
    return events
