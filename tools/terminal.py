"""Run a command in a fixed-size pseudo-terminal and render the screen as SVG.

The output passes through a terminal emulator, so live tables look as they would to a user. The SVG is self-contained.
It uses the reader's monospace font and stretches the text to fit the terminal's columns.
"""

from __future__ import annotations

import fcntl
import os
import pty
import re
import struct
import subprocess
import termios
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import TypeAlias
from xml.sax.saxutils import escape

import pyte

COLUMNS, LINES = 120, 60
CELL_WIDTH, CELL_HEIGHT, FONT_SIZE = 8.4, 19, 14
MARGIN, BAR = 16, 34
BACKGROUND, FOREGROUND, DIM = "#10161d", "#d5dbe1", "#78838f"
COLOURS = {
    "default": FOREGROUND,
    "black": "#4b5661",
    "red": "#ff7b72",
    "green": "#7ee787",
    "brown": "#e3b341",  # pyte's name for ANSI yellow
    "blue": "#79c0ff",
    "magenta": "#d2a8ff",
    "cyan": "#76e3ea",
    "white": FOREGROUND,
}
FONTS = "ui-monospace,SFMono-Regular,Menlo,Consolas,'DejaVu Sans Mono','Liberation Mono',monospace"


@dataclass(frozen=True, slots=True)
class TextRun:
    """A run of adjacent characters with the same style."""

    column: int
    text: str
    colour: str = FOREGROUND
    is_bold: bool = False


Frame: TypeAlias = tuple[tuple[TextRun, ...], ...]


def capture_frames(command: Sequence[str], environment: Mapping[str, str], cwd: Path) -> list[Frame]:
    """Run a command in a pseudo-terminal and return a snapshot of the screen after each chunk of output."""
    screen = pyte.Screen(COLUMNS, LINES)
    stream = pyte.ByteStream(screen)
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", LINES, COLUMNS, 0, 0))
    known = {name: value for name, value in environment.items() if name not in {"COLUMNS", "LINES", "NO_COLOR"}}
    running = subprocess.Popen(
        command, cwd=cwd, env={**known, "TERM": "xterm-256color"}, stdin=theirs, stdout=theirs, stderr=theirs
    )
    os.close(theirs)
    frames: list[Frame] = []
    while True:
        try:
            written = os.read(ours, 1 << 16)
        except OSError:  # the command has exited and closed its end of the terminal
            break
        if not written:
            break
        stream.feed(written)
        frames.append(_snapshot_screen(screen))
    os.close(ours)
    running.wait()
    return frames


def frame_text(frame: Frame) -> str:
    return "\n".join("".join(run.text for run in row) for row in frame)


def _snapshot_screen(screen: pyte.Screen) -> Frame:
    rows = [tuple(_group_by_style([screen.buffer[line][column] for column in range(COLUMNS)])) for line in range(LINES)]
    while rows and not any(run.text.strip() for run in rows[-1]):
        rows.pop()
    return tuple(rows)


def _group_by_style(cells: Sequence[pyte.screens.Char]) -> Iterable[TextRun]:
    column = 0
    for (colour, is_bold), alike in groupby(cells, key=lambda cell: (cell.fg, cell.bold)):
        text = "".join(cell.data for cell in alike)
        shown = COLOURS.get(colour) or (f"#{colour}" if len(colour) == 6 else FOREGROUND)
        yield TextRun(column, text, shown, is_bold)
        column += len(text)


def render_svg(prompt: str, frame: Frame) -> str:
    """Render a command line and its output as an SVG image."""
    typed = (TextRun(0, "$ ", DIM), TextRun(2, prompt, FOREGROUND, is_bold=True))
    rows = (typed, *frame)
    columns = max(run.column + len(run.text.rstrip()) for row in rows for run in row)
    width = round(2 * MARGIN + columns * CELL_WIDTH)
    height = round(BAR + len(rows) * CELL_HEIGHT + MARGIN)
    dots = "".join(
        f'<circle cx="{MARGIN + 5 + 18 * at}" cy="{BAR // 2}" r="5" fill="{colour}"/>'
        for at, colour in enumerate(("#ff5f57", "#febc2e", "#28c840"))
    )
    lines = "\n".join(_render_row(row, BAR + (at + 0.75) * CELL_HEIGHT) for at, row in enumerate(rows) if row)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}"'
        f' role="img" font-family="{FONTS}" font-size="{FONT_SIZE}">\n'
        f"<title>{escape(prompt)}</title>\n"
        f'<rect width="{width}" height="{height}" rx="9" fill="{BACKGROUND}"/>\n{dots}\n{lines}\n</svg>\n'
    )


def _render_row(row: Iterable[TextRun], y: float) -> str:
    """Render one row. Each group of words is positioned separately, so that columns stay aligned in any font."""
    return "".join(_render_text(run, found, y) for run in row for found in re.finditer(r"\S+(?: \S+)*", run.text))


def _render_text(run: TextRun, found: re.Match[str], y: float) -> str:
    x, width = MARGIN + (run.column + found.start()) * CELL_WIDTH, len(found[0]) * CELL_WIDTH
    looks = f'fill="{run.colour}"' + (' font-weight="bold"' if run.is_bold else "")
    place = f'x="{x:.1f}" y="{y:.1f}" textLength="{width:.1f}" lengthAdjust="spacingAndGlyphs"'
    return f"<text {place} {looks}>{escape(found[0])}</text>"
