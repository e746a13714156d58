"""Write the page of tapes to a file."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from drillyard.drills.reports.html_report import page_of
from drillyard.drills.run import grade_tape, is_running
from drillyard.errors import Misuse
from drillyard.model.tape import EndEvent, TapeEvent, first_of


def write_report(
    tapes: Sequence[Path], output: Path | None = None, notify: Callable[[str], None] = lambda text: None
) -> Path:
    """The page's path: beside the first tape if no other is given. A folder stands for the tapes of whole trials in it;
    `notify` is called for the others."""
    tapes = [tape for path in tapes for tape in _in(path, notify)]
    page = page_of([_whole(path) for path in tapes])
    first = tapes[0]
    more = f"-and-{len(tapes) - 1}-more" if len(tapes) > 1 else ""
    path = output or first.with_name(f"{first.stem}{more}.html")
    if path.resolve() in [tape.resolve() for tape in tapes]:
        raise Misuse(f"{path} is a tape, and the page would replace it", "name another file with --output")
    try:
        path.touch(mode=0o600)  # the page shows the truth, as the tape does
        path.write_text(page, encoding="utf-8")
    except OSError as error:
        raise Misuse(f"the page cannot be written: {error}", "name another file with --output") from error
    return path


def _in(path: Path, notify: Callable[[str], None]) -> Sequence[Path]:
    if not path.is_dir():
        return [path]
    tapes = []
    for tape in sorted(path.glob("*.jsonl")):
        if tape.stat().st_size and not is_running(tape) and _has_end(grade_tape(tape).events):
            tapes.append(tape)
        else:
            notify(f"{tape.name} is left out: the trial has no end")
    if not tapes:
        raise Misuse(
            f"there is no tape of a whole trial in {path}", "give the tape of a drill, as `drill run` names it"
        )
    return tapes


def _has_end(events: Sequence[TapeEvent]) -> bool:
    return first_of(events, EndEvent) is not None


def _whole(path: Path) -> Sequence[TapeEvent]:
    events = grade_tape(path).events
    if not _has_end(events):
        fix = "wait for the end of the trial, or run the drill again; `drillyard drill grade` prints what there is"
        raise Misuse(f"{path} was cut short at {events[-1].at:.1f} s: it has no end", fix)
    return events
