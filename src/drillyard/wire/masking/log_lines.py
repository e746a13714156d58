"""Rewrites one of the emulator's log lines, with the wording and source location of a real server."""

from __future__ import annotations

import re
import zlib

from drillyard.wire.masking.log_messages import reword_event
from drillyard.wire.masking.log_sources import source_location

_EMULATED_LINE = re.compile(r"(\[[^\]]+\] \[([A-Z]+)\]) \[\w+\.py:\d+\] (.*)")
_MESSAGE = re.compile(r'\[(?:"((?:[^"\\]|\\.)*)"|([^\]]*))')


def rewrite_emulated_line(role: str, line: str) -> str | None:
    """Return the real server's line, "" if it would log none, or None if the emulator's logger did not write this."""
    found = _EMULATED_LINE.match(line)
    return _rewrite_event(role, *found.groups()) if found else None


def _rewrite_event(role: str, time_and_level: str, level: str, event: str) -> str:
    event = reword_event(role, level, event)
    if (message := _MESSAGE.match(event)) is None:
        return ""
    location = source_location(role, message[1] or message[2] or "")
    thread = f" [thread_id={1 + zlib.crc32(location.partition(':')[0].encode()) % 120}]" if role == "tikv" else ""
    return f"{time_and_level} [{location}] {event}{thread}"
