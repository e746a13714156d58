"""Remembers the drills that the user has passed, in a file in the Drillyard home directory."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from msgspec import Struct, json

from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import BadInput
from drillyard.inputs.records import convert
from drillyard.runtimes.plan_files import write_private
from drillyard.system.locks import hold_lock

FILE = "practice.json"


class BestPass(Struct, frozen=True):
    score: float
    hints: int


class _ProgressFile(Struct):
    format: Literal[1]
    passed: dict[str, BestPass]


def read_progress(home: Path) -> dict[str, BestPass]:
    """Return each drill's best pass by its progress key. Raises BadInput if the file is damaged or too new."""
    path, fix = home / FILE, "repair the file, or move it away to start again"
    if not path.exists():
        return {}
    try:
        return convert(parse_json(read_text(path), str(path)), _ProgressFile, str(path)).passed
    except BadInput as error:
        raise BadInput(error.problem, fix) from error


def record_pass(home: Path, drill: str, result: BestPass) -> None:
    """Save the result if it is the drill's best: first by fewer hints, and then by the higher score."""
    with hold_lock(home / "practice.lock"):
        passed = read_progress(home)
        passed[drill] = min(result, passed.get(drill, result), key=lambda one: (one.hints, -one.score))
        write_private(home / FILE, json.format(json.encode(_ProgressFile(1, passed))).decode() + "\n")
