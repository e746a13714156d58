"""Rewrites a member's log as a real server would have written it: without Python, tracebacks or advice."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from drillyard.health.log_lines import RESTART_MARKER, parse_log_level
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.wire.masking.log_lines import rewrite_emulated_line
from drillyard.wire.masking.log_messages import reword_config_error
from drillyard.wire.masking.text import mask_text

SPARE_LINES = 50  # how many more lines to read than are wanted, because some are dropped
_BAD_CONFIG_CODE = 2


def mask_log(lines: Sequence[str], member: DeployedMember, directory: Path) -> tuple[str, ...]:
    """Rewrite the lines of one file. Of the console output, only that of the latest start is kept."""
    restart = max((at for at, line in enumerate(lines) if line.endswith(RESTART_MARKER)), default=-1)
    current = (line for at, line in enumerate(lines) if at > restart or parse_log_level(line))
    return tuple(mask_text(shown, directory) for line in current if (shown := _rewrite_line(line, member)))


def _rewrite_line(line: str, member: DeployedMember) -> str:
    if (rewritten := rewrite_emulated_line(member.role.value, line)) is not None:
        return rewritten
    if member.kind != EMULATED or parse_log_level(line):
        return line
    # Any other console output is a traceback, or repeats the FATAL line together with its advice.
    is_rejected = member.is_down and member.exit is not None and member.exit.code == _BAD_CONFIG_CODE
    return reword_config_error(member.role.value, line) if is_rejected else ""
