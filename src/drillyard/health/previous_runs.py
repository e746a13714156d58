"""Works out from a member's log how its previous run ended."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from drillyard.health.log_lines import FATAL, clean_excerpt, find_panic, parse_log_level

# The servers evaluate these patterns too, so they must be valid in Go and in Rust.
START_PATTERN = r"Welcome to (?:TiKV|Placement Driver)"
SHUTDOWN_PATTERN = r"receive signal \d+, (?:stopping server|starting graceful)|(?:[Gg]ot|received) signal to exit"
_START_PREAMBLE = re.compile("memory hook")
_BEFORE_MESSAGE = re.compile(r"^(?:\[[^\]]*\] ){3}\[")


class RunEnding(Enum):
    PANIC = "panic"
    FATAL_ERROR = "fatal error"
    OUT_OF_MEMORY = "out of memory"  # only a runtime knows this; in the log it looks abrupt
    ABRUPT = "abrupt"  # no sign of a shutdown
    CLEAN = "clean"
    UNKNOWN = "unknown"  # the log cannot be searched, or does not show the start


@dataclass(frozen=True, slots=True)
class PreviousRun:
    ending: RunEnding
    detail: str = ""  # the panic or error, the exit status, or why the log could not be searched
    last_seen_at: float = 0.0  # the time of its last log line or its exit
    starts: tuple[float, ...] = ()  # the member's recent starts, including the current one


def judge_ending(last_lines: Sequence[str], markers: Sequence[str]) -> tuple[RunEnding, str]:
    """Return how a run ended, and the message of its panic or error.

    `last_lines` are the end of its log. `markers` are the start and shutdown lines up to there, because a shutdown can
    log more lines than `last_lines` holds. Both may begin in an earlier run.
    """
    lines = _since_last_start(last_lines)
    if panic := find_panic(lines):
        return RunEnding.PANIC, panic
    if any(re.search(SHUTDOWN_PATTERN, line) for line in (*_since_last_start(markers), *lines)):
        return RunEnding.CLEAN, ""  # PD can log a fatal error because it is shutting down
    if fatal := next((line for line in lines if parse_log_level(line) in FATAL), None):
        return RunEnding.FATAL_ERROR, clean_excerpt(_BEFORE_MESSAGE.sub("", fatal))
    return RunEnding.ABRUPT, ""


def is_start_preamble(line: str) -> bool:
    """True for the line about its memory hook that PD logs just before it announces its start."""
    return _START_PREAMBLE.search(line) is not None


def is_start(line: str) -> bool:
    return re.search(START_PATTERN, line) is not None


def _since_last_start(lines: Sequence[str]) -> Sequence[str]:
    return lines[max((at for at, line in enumerate(lines) if is_start(line)), default=0) :]
