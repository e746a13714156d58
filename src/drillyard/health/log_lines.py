"""Parses PD and TiKV log lines in text or JSON format. The `causes` package interprets the messages."""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import datetime

MAX_EXCERPT_CHARS = 240  # maximum length of a log excerpt inside a message
MAX_LINE_CHARS = 500  # maximum length of a displayed line; TiKV logs its configuration as a single 25 KB line
FATAL = frozenset({"FATAL", "CRITICAL", "PANIC"})
# The keeper (the cluster's supervisor process) writes this to a member's output at each restart.
RESTART_MARKER = "[drillyard: started again]"
_TIME = r"(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{3} [+-]\d\d:\d\d)"
STAMP = re.compile(rf"\[{_TIME}\]")
_JSON_STAMP = re.compile(rf'\{{.*?"time": ?"{_TIME}"')
_LEVEL = re.compile(r'(?:\[[\d/ :.+-]+\] )?\[([A-Z]+)\]|\{.*?"level": ?"(\w+)"')
_WELCOME = re.compile(r"Welcome to (?:TiKV|Placement Driver)")
_DETAILS = re.compile(r' \[(?:backtrace|stack|errorVerbose|thread_id|fix)=|,"(?:backtrace|stack|thread_id)":')
_PANICS = (
    re.compile(r'\[FATAL\] \[[^\]]*\] \["?(.*?)"?\] \[backtrace='),  # TiKV
    re.compile(r'^\{(?=.*"level":"FATAL")(?=.*"backtrace":).*?"message":"(.*?)","'),
    re.compile(r"^(thread '.*' panicked at .*?):?$"),  # TiKV, before logging is initialised
    re.compile(r"^(?:panic|fatal error): (.*)"),  # PD
    re.compile(r"^(SIG[A-Z]+: .*)"),  # PD after a signal such as SIGABRT; it exits with code 2
    re.compile(r"\[FATAL\] \[[^\]]*\] \[panic\] \[recover=(.*)"),
    re.compile(r'\[PANIC\] \[[^\]]*\] \["?(.*)'),
    re.compile(r'\[FATAL\] \[[^\]]*\] \["the member (?:crashed|broke)"\] \[error=(.*)'),  # emulated members
)
_GO_STACK = re.compile(r"goroutine \d+ .*\[.*\]:$")


def parse_log_time(line: str, otherwise: float) -> float:
    """Return the line's timestamp as Unix time, or `otherwise` if it has none.

    PD and TiKV use the format [2026/09/20 08:15:30.123 +00:00].
    """
    found = STAMP.match(line) or _JSON_STAMP.match(line)
    if found is None:
        return otherwise
    try:
        return datetime.strptime(found[1], "%Y/%m/%d %H:%M:%S.%f %z").timestamp()
    except ValueError:
        return otherwise


def parse_log_level(line: str) -> str:
    """Return the log level in upper case, or an empty string for unstructured output such as a start-up error."""
    found = _LEVEL.match(line)
    return (found[1] or found[2]).upper() if found else ""


def last_run_lines(lines: tuple[str, ...]) -> tuple[str, ...]:
    """Return the lines logged since the member's latest start.

    `lines` may hold the contents of a log file followed by the process's console output.
    """
    welcome = max((at for at, line in enumerate(lines) if _WELCOME.search(line)), default=0)
    again = max((at for at, line in enumerate(lines) if line.endswith(RESTART_MARKER)), default=-1)
    return tuple(line for at, line in enumerate(lines) if at >= welcome and (at > again or parse_log_level(line)))


def search_log(pattern: str, lines: Iterable[str]) -> str | None:
    """Return an excerpt of the first match of `pattern`, ignoring stack traces.

    Two named groups in the pattern are special. `(?P<found>...)` selects the part to return. `(?P<over>...)` marks a
    message that says the problem has cleared; if that group matches, the result is None.
    """
    for line in lines:
        if match := re.search(pattern, _without_details(line), re.IGNORECASE):
            groups = match.groupdict()
            return None if groups.get("over") else clean_excerpt(groups.get("found") or match[0])
    return None


def find_panic(lines: Iterable[str]) -> str | None:
    """Return the message of the first panic, or None if there is no panic.

    A goroutine dump alone also counts, because it can be long enough to push PD's panic message out of the log tail.
    """
    otherwise = None
    for line in lines:
        if found := next(filter(None, (panic.search(line) for panic in _PANICS)), None):
            return clean_excerpt(found[1])
        if _GO_STACK.match(line):
            otherwise = "it printed a goroutine dump"
    return otherwise


def clean_excerpt(words: str) -> str:
    """Clean up a log excerpt for use in a message, by removing field quotes, brackets, escapes and stack traces."""
    text = _without_details(words).partition("\\n")[0].partition('","')[0]
    text = re.sub(r'"?\] \[([\w-]+)="?', r", \1=", text)
    text = re.sub(r'\\+"', '"', text).lstrip(' "').rstrip(' "\\')
    while (opening := {")": "(", "]": "[", "}": "{"}.get(text[-1:])) and text.count(opening) < text.count(text[-1]):
        text = text[:-1].rstrip(' "\\')
    return truncate_line(text, MAX_EXCERPT_CHARS)


def truncate_line(line: str, most: int = MAX_LINE_CHARS) -> str:
    return line if len(line) <= most else line[: most - 1] + "…"


def _without_details(line: str) -> str:
    return _DETAILS.split(line, maxsplit=1)[0]
