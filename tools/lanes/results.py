"""The result of a lane: how it is stored so that a run can resume, and the table that ends a run."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import msgspec


class Result(msgspec.Struct, frozen=True):
    problem: str  # empty if the lane passed
    passed: int
    failed: int
    skipped: int
    wall_s: float
    cpu_s: float
    servers: int | None = None  # counted only in lanes with a budget
    is_resumed: bool = False


class _Stored(msgspec.Struct):
    code: str
    result: Result


def code_checksum(root: Path) -> str | None:
    """A checksum of the Python version and all files that Git does not ignore, or None outside a Git checkout."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    try:
        names = subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout.split("\0")
    except (OSError, subprocess.CalledProcessError):
        return None
    checksum = hashlib.sha256(sys.version.encode())
    for name in sorted(names):
        if (root / name).is_file():
            checksum.update(name.encode() + hashlib.sha256((root / name).read_bytes()).digest())
    return checksum.hexdigest()


def save(path: Path, code: str, result: Result) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.encode(_Stored(code, result)))


def earlier_pass(path: Path, code: str) -> Result | None:
    """The stored result, if the lane passed on exactly this code."""
    try:
        stored = msgspec.json.decode(path.read_bytes(), type=_Stored)
    except (OSError, msgspec.DecodeError):
        return None
    if stored.code != code or stored.result.problem:
        return None
    return msgspec.structs.replace(stored.result, is_resumed=True)


def table(results: Mapping[str, Result | None]) -> str:
    """One row for each lane and one for the total. None stands for a lane that did not finish."""
    rows = [("lane", "passed", "failed", "skipped", "servers", "time", "CPU time", "result")]
    for name, result in results.items():
        rows.append(_row(name, [result], _outcome(result)) if result else (name, *[""] * 6, "not finished"))
    finished = [result for result in results.values() if result]
    is_green = all(result and not result.problem for result in results.values())
    rows.append(_row("total", finished, "passed" if is_green else "NOT PASSED"))
    width = max(len(row[0]) for row in rows)
    return "\n".join(f"{row[0]:<{width}}{''.join(f'{cell:>10}' for cell in row[1:-1])}  {row[-1]}" for row in rows)


def _outcome(result: Result) -> str:
    if result.problem:
        return f"FAILED: {result.problem}"
    return "passed earlier, on the same code" if result.is_resumed else "passed"


def _row(name: str, results: list[Result], outcome: str) -> tuple[str, ...]:
    servers = [result.servers for result in results if result.servers is not None]
    return (
        name,
        str(sum(result.passed for result in results)),
        str(sum(result.failed for result in results)),
        str(sum(result.skipped for result in results)),
        str(sum(servers)) if servers else "-",
        _minutes(sum(result.wall_s for result in results)),
        _minutes(sum(result.cpu_s for result in results)),
        outcome,
    )


def _minutes(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}m {rest:02}s"
