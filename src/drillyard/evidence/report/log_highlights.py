"""Highlights the log lines that are most useful for investigating a failure.

A line is highlighted for its severity (log level, panic or traceback) or because it matches the catalogue of known
causes. Highlighting affects only the display, never the diagnosis. An excerpt of a long log contains the beginning,
the end and the most important lines in between, and counts the omitted lines.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import lru_cache

from drillyard.health.causes import search

HEAD_LINES = 40  # a log starts with the version and configuration
TAIL_LINES = 400  # the report links to the full log
MARKED_LINES = 60  # most recent highlighted lines kept between the head and the tail
LISTED_LINES, LISTED_WARNINGS = 30, 10  # limits for the summary above the log
LISTED_CHARS = 500
LINE_CHARS = 2000  # TiKV logs its whole configuration in one line


class LogHighlight(StrEnum):
    """The reason a log line is highlighted, from most to least important. The values are CSS class names."""

    FATAL = "fatal"
    KNOWN = "known"
    ERROR = "error"
    WARN = "warn"

    @property
    def label(self) -> str:
        return "known cause" if self is LogHighlight.KNOWN else self.value.upper()


_LEVEL_PATTERNS = (
    (
        LogHighlight.FATAL,
        r"\[(?:FATAL|CRITICAL|PANIC)\]|\"level\": ?\"(?:fatal|panic|dpanic)\"|^(?:panic|fatal error): ",
    ),
    (LogHighlight.FATAL, r"\bpanicked at\b|^Traceback \(most recent call last\)|^Segmentation fault|\bcore dumped\b"),
    (
        LogHighlight.ERROR,
        r"\[ERROR\]|\"level\": ?\"error\"|^(?:ERROR|error|Error)\b[: ]|^[\w.]+(?:Error|Exception)(?:: |$)",
    ),
    (LogHighlight.WARN, r"\[WARN(?:ING)?\]|\"level\": ?\"warn\"|^(?:WARN|WARNING|warning|Warning)\b[: ]"),
)
_LEVELS = tuple((mark, re.compile(pattern)) for mark, pattern in _LEVEL_PATTERNS)
_NUMBER = re.compile(r"\d+(?:[0-9A-F]{4,})?")  # also matches hex-encoded keys


def classify_log_line(line: str) -> LogHighlight | None:
    text = next((mark for mark, pattern in _LEVELS if pattern.search(line)), None)
    return LogHighlight.KNOWN if text is not LogHighlight.FATAL and _matches_known_cause(line) else text


def _matches_known_cause(line: str) -> bool:
    """True if the line matches the catalogue of known causes, ignoring numbers."""
    return _is_known_pattern(_NUMBER.sub("0", line))


@lru_cache(maxsize=4096)
def _is_known_pattern(words: str) -> bool:
    """True if the normalised log line matches a known cause.

    The result is cached, because logs are repetitive and there are many patterns to try.
    """
    return search.is_recognised_log_line(words)


@dataclass(frozen=True, slots=True)
class ExcerptLine:
    number: int  # 1-based line number in the bundle's copy of the log
    text: str
    mark: LogHighlight | None = None


@dataclass(frozen=True, slots=True)
class HighlightedLog:
    """An excerpt of a log, prepared for display.

    `lines` are in order, and a jump in line numbers means that lines were omitted. `listed` holds the lines for the
    summary above the log. `counts` and `total` refer to the whole log.
    """

    lines: tuple[ExcerptLine, ...]
    listed: tuple[ExcerptLine, ...]
    counts: dict[LogHighlight, int]
    total: int


def highlight_log(text: str, tail_lines: int = TAIL_LINES) -> HighlightedLog:
    every = [ExcerptLine(at, one, classify_log_line(one)) for at, one in enumerate(text.splitlines(), 1)]
    listed = _last_highlighted_lines(every, (LogHighlight.FATAL, LogHighlight.KNOWN, LogHighlight.ERROR), LISTED_LINES)
    listed += _last_highlighted_lines(every, (LogHighlight.WARN,), LISTED_WARNINGS)
    end = max(HEAD_LINES, len(every) - tail_lines)
    between = _last_highlighted_lines(every[HEAD_LINES:end], tuple(LogHighlight), MARKED_LINES)
    shown = {line.number: line for line in (*every[:HEAD_LINES], *between, *listed, *every[end:])}
    counts = Counter(line.mark for line in every if line.mark is not None)
    return HighlightedLog(
        _sort_and_truncate(shown.values(), LINE_CHARS),
        _sort_and_truncate(listed, LISTED_CHARS),
        {mark: counts[mark] for mark in LogHighlight},
        len(every),
    )


def _last_highlighted_lines(
    lines: Sequence[ExcerptLine], marks: tuple[LogHighlight, ...], most: int
) -> list[ExcerptLine]:
    return [line for line in lines if line.mark in marks][-most:]


def _sort_and_truncate(lines: Iterable[ExcerptLine], chars: int) -> tuple[ExcerptLine, ...]:
    ordered = sorted(lines, key=lambda line: line.number)
    return tuple(
        line if len(line.text) <= chars else replace(line, text=_truncate_text(line.text, chars)) for line in ordered
    )


def _truncate_text(text: str, chars: int) -> str:
    return f"{text[:chars]} … {len(text) - chars} more characters"
