"""The form of a log line: its level, its message without numbers, and the names of its fields."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable
from pathlib import Path

WORD = r'"(?:[^"\\]|\\.)*"|[^]="]*'
LINE = re.compile(rf"\[(INFO|WARN|ERROR)\] \[[^]]+\] \[({WORD})\](.*)")
FIELD = re.compile(rf" \[({WORD})=(?:{WORD})\]")
NUMBER = re.compile(r"\b(?:[0-9a-f]{8,}|\d+)\b")


def forms_in(text: str) -> set[str]:
    return {
        " ".join((level, NUMBER.sub("N", message), *FIELD.findall(fields)))
        for level, message, fields in LINE.findall(text)
    }


def wait_for_forms(logs: Iterable[Path], wanted: str) -> None:
    """Until each line of `wanted` is the form of a line in one of the logs."""
    paths, deadline = list(logs), time.monotonic() + 45
    while missing := set(wanted.strip().splitlines()) - forms_in("".join(path.read_text() for path in paths)):
        assert time.monotonic() < deadline, f"not logged: {sorted(missing)}"
        time.sleep(0.1)
