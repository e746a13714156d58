"""Rewrites a member's log as a real server would have written it: without Python, tracebacks or advice."""

from __future__ import annotations

import re
import zlib
from collections.abc import Sequence
from pathlib import Path

from drillyard.health.log_lines import RESTART_MARKER, parse_log_level
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.model.topology import Role
from drillyard.operations.operator_view.log_messages import reword_config_error, reword_event
from drillyard.operations.operator_view.log_sources import source_location
from drillyard.operations.operator_view.responses import mask_text

SPARE_LINES = 50  # how many more lines to read than are wanted, because some are dropped
_BAD_CONFIG_CODE = 2
_EMULATED_LINE = re.compile(r"(\[[^\]]+\] \[([A-Z]+)\]) \[\w+\.py:\d+\] (.*)")
_MESSAGE = re.compile(r'\[(?:"((?:[^"\\]|\\.)*)"|([^\]]*))')


def mask_log(lines: Sequence[str], member: DeployedMember, directory: Path) -> tuple[str, ...]:
    """Rewrite the lines of one file. Of the console output, only that of the latest start is kept."""
    restart = max((at for at, line in enumerate(lines) if line.endswith(RESTART_MARKER)), default=-1)
    current = (line for at, line in enumerate(lines) if at > restart or parse_log_level(line))
    return tuple(mask_text(shown, directory) for line in current if (shown := _rewrite_line(line, member)))


def _rewrite_line(line: str, member: DeployedMember) -> str:
    if found := _EMULATED_LINE.match(line):
        return _rewrite_event(member.role, *found.groups())
    if member.kind != EMULATED or parse_log_level(line):
        return line
    # Any other console output is a traceback, or repeats the FATAL line together with its advice.
    is_rejected = member.is_down and member.exit is not None and member.exit.code == _BAD_CONFIG_CODE
    return reword_config_error(member.role, line) if is_rejected else ""


def _rewrite_event(role: Role, time_and_level: str, level: str, event: str) -> str:
    event = reword_event(role, level, event)
    if (message := _MESSAGE.match(event)) is None:
        return ""
    location = source_location(role, message[1] or message[2] or "")
    thread = f" [thread_id={1 + zlib.crc32(location.partition(':')[0].encode()) % 120}]" if role is Role.TIKV else ""
    return f"{time_and_level} [{location}] {event}{thread}"
