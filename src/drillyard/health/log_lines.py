"""Read the log lines of PD and TiKV, as text or as JSON: their time, level, run and message.

Not here: what a message means (ends, causes).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import datetime

MOST_QUOTED = 240  # characters of a line in a sentence
MOST_SHOWN = 500  # characters of a line that is shown by itself; TiKV logs its configuration in one line of 25 KB
FATAL = frozenset({"FATAL", "CRITICAL", "PANIC"})
STARTED_AGAIN = "[drillyard: started again]"  # the keeper's line between two runs in a member's output
_TIME = r"(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{3} [+-]\d\d:\d\d)"
STAMP = re.compile(rf"\[{_TIME}\]")
_JSON_STAMP = re.compile(rf'\{{.*?"time": ?"{_TIME}"')
_LEVEL = re.compile(r'(?:\[[\d/ :.+-]+\] )?\[([A-Z]+)\]|\{.*?"level": ?"(\w+)"')
_WELCOME = re.compile(r"Welcome to (?:TiKV|Placement Driver)")
_DETAILS = re.compile(r' \[(?:backtrace|stack|errorVerbose|thread_id|fix)=|,"(?:backtrace|stack|thread_id)":')
_PANICS = (
    re.compile(r'\[FATAL\] \[[^\]]*\] \["?(.*?)"?\] \[backtrace='),  # TiKV
    re.compile(r'^\{(?=.*"level":"FATAL")(?=.*"backtrace":).*?"message":"(.*?)","'),
    re.compile(r"^(thread '.*' panicked at .*?):?$"),  # TiKV before its log is open
    re.compile(r"^(?:panic|fatal error): (.*)"),  # PD
    re.compile(r"^(SIG[A-Z]+: .*)"),  # PD after a signal such as SIGABRT; it exits with code 2
    re.compile(r"\[FATAL\] \[[^\]]*\] \[panic\] \[recover=(.*)"),
    re.compile(r'\[PANIC\] \[[^\]]*\] \["?(.*)'),
    re.compile(r'\[FATAL\] \[[^\]]*\] \["the member broke"\] \[error=(.*)'),  # emulated members
)
_GO_STACK = re.compile(r"goroutine \d+ .*\[.*\]:$")


def logged_at(line: str, otherwise: float) -> float:
    """When a line was written, in seconds since the epoch: PD and TiKV write [2026/09/20 08:15:30.123 +00:00]."""
    found = STAMP.match(line) or _JSON_STAMP.match(line)
    if found is None:
        return otherwise
    try:
        return datetime.strptime(found[1], "%Y/%m/%d %H:%M:%S.%f %z").timestamp()
    except ValueError:
        return otherwise


def level_of(line: str) -> str:
    """In capitals; empty for plain output, which a server prints when it cannot start or go on."""
    found = _LEVEL.match(line)
    return (found[1] or found[2]).upper() if found else ""


def of_last_run(lines: tuple[str, ...]) -> tuple[str, ...]:
    """Without the lines of earlier runs. `lines` may be a log and an output, one after the other."""
    welcome = max((at for at, line in enumerate(lines) if _WELCOME.search(line)), default=0)
    again = max((at for at, line in enumerate(lines) if line.endswith(STARTED_AGAIN)), default=-1)
    return tuple(line for at, line in enumerate(lines) if at >= welcome and (at > again or level_of(line)))


def find(pattern: str, lines: Iterable[str]) -> str | None:
    """The first match, quoted; its group `found` if it has one. A match of the group `over` ends the search without a
    result. Stacks are not searched."""
    for line in lines:
        if match := re.search(pattern, _without_details(line), re.IGNORECASE):
            groups = match.groupdict()
            return None if groups.get("over") else quoted(groups.get("found") or match[0])
    return None


def panic_in(lines: Iterable[str]) -> str | None:
    """The message of the first panic. PD may print thousands of lines of stacks after it, so they count alone too."""
    otherwise = None
    for line in lines:
        if found := next(filter(None, (panic.search(line) for panic in _PANICS)), None):
            return quoted(found[1])
        if _GO_STACK.match(line):
            otherwise = "it printed the stacks of its goroutines"
    return otherwise


def quoted(words: str) -> str:
    """A part of a log line for a sentence: without the line's own quotes, brackets and escapes, and without a stack."""
    text = _without_details(words).partition("\\n")[0].partition('","')[0]
    text = re.sub(r'"?\] \[([\w-]+)="?', r", \1=", text)
    text = re.sub(r'\\+"', '"', text).lstrip(' "').rstrip(' "\\')
    while (opening := {")": "(", "]": "[", "}": "{"}.get(text[-1:])) and text.count(opening) < text.count(text[-1]):
        text = text[:-1].rstrip(' "\\')
    return cut(text, MOST_QUOTED)


def cut(line: str, most: int = MOST_SHOWN) -> str:
    return line if len(line) <= most else line[: most - 1] + "…"


def _without_details(line: str) -> str:
    return _DETAILS.split(line, maxsplit=1)[0]
