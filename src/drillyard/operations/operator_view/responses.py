"""Removes the traces of the emulator and of this machine from the results and errors of actions."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from drillyard.wire.masking.text import mask_text

STRAY_PROGRAM = "node_exporter"  # shown as the program that has taken a member's port
_ERROR_REWORDINGS = tuple(
    (re.compile(pattern), text)
    for pattern, text in (
        (r"; run `[^`]*` to record them", ""),
        (r"`drillyard (?:verify|status|diagnose)[^`]*`", "`members`"),
        (r"\bdrillyard (?:act )?(?=[a-z])| --name[ =][\w.-]+", ""),
        (r" in the emulator| on the (?:virtual|local) runtime", ""),
        (r"\bthe emulator\b|\bDrillyard's PD\b", "this server"),
        (r"(in use by pid \d+) \([^)]*\)(?:; stop that process, or use another port)?", rf"\1 ({STRAY_PROGRAM})"),
    )
)


def mask_error(message: str, directory: Path) -> str:
    message = mask_text(message, directory)
    for pattern, text in _ERROR_REWORDINGS:
        message = pattern.sub(text, message)
    return message


def mask_value(value: Any, directory: Path) -> Any:
    """Mask all strings in JSON data. Most results need no change, and are returned as they are."""
    encoded = json.dumps(value, default=str)
    has_traces = any(trace in encoded for trace in (json.dumps(str(directory))[1:-1], "drillyard", "[Errno "))
    return _mask_strings(value, directory) if has_traces else value


def _mask_strings(value: Any, directory: Path, neighbours: str = "") -> Any:
    if isinstance(value, str):
        return mask_text(value, directory, neighbours)
    if isinstance(value, list | tuple):
        return [_mask_strings(one, directory) for one in value]
    if isinstance(value, dict):
        fields = " ".join(one for one in value.values() if isinstance(one, str))
        return {_mask_strings(key, directory): _mask_strings(one, directory, fields) for key, one in value.items()}
    return value
