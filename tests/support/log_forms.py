"""Reduces a log line to its "form": the level, the message with numbers masked, and the field names."""

from __future__ import annotations

import re
from collections.abc import Callable

from tests.support.waiting import until_async

WORD = r'"(?:[^"\\]|\\.)*"|[^]="]*'
LINE = re.compile(rf"\[(INFO|WARN|ERROR)\] \[[^]]+\] \[({WORD})\](.*)")
FIELD = re.compile(rf" \[({WORD})=(?:{WORD})\]")
NUMBER = re.compile(r"\b(?:[0-9a-f]{8,}|\d+)\b")


def forms_in(text: str) -> set[str]:
    return {
        " ".join((level, NUMBER.sub("N", message), *FIELD.findall(fields)))
        for level, message, fields in LINE.findall(text)
    }


async def wait_for_forms(read_logs: Callable[[], str], wanted: str) -> None:
    """Wait until each line of `wanted` is the form of a line in the logs."""

    def missing() -> set[str]:
        return set(wanted.strip().splitlines()) - forms_in(read_logs())

    await until_async(lambda: not missing(), lambda: f"the lines {sorted(missing())}", timeout_s=45, interval_s=0.2)
