"""Progress files in the Drillyard home directory, which let other processes follow a running load.

Each load writes its JSON progress lines to its own file. `LoadStatsReader` merges a cluster's files into per-second
statistics.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from drillyard.health.impact import LoadSecond
from drillyard.system.locks import hold_lock, is_held
from drillyard.system.waiting import CLOCK, Clock

MAX_KEPT_FILES = 10  # number of files kept per suffix, not counting files in use
SUFFIX = ".lines"
TAIL_BYTES = 4 << 20  # how much to read from the end of a file; covers more than 20 minutes of progress lines
ReportLine = Callable[[dict[str, Any]], None]


def loads_dir(home: Path) -> Path:
    """Return the directory for load progress and history files."""
    return home / "loads"


def create_load_file(folder: Path, prefix: str, suffix: str) -> Path:
    """Create an empty file readable only by its owner, and delete the oldest unused files with the same suffix.

    The caller must lock the file while using it, so that other loads do not delete it.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for old in _unused_files(folder, suffix)[: -MAX_KEPT_FILES + 1]:
        old.unlink(missing_ok=True)
    number, path = tempfile.mkstemp(suffix, prefix, folder)
    os.close(number)
    return Path(path)


def _unused_files(folder: Path, suffix: str) -> list[Path]:
    """Return the files of finished loads, oldest first."""
    found = []
    for path in folder.glob(f"*{suffix}"):
        with suppress(FileNotFoundError, PermissionError):  # deleted by another load, or made unreadable
            if not is_held(path):
                found.append((path.stat().st_mtime, path))
    return [path for _, path in sorted(found)]


def file_prefix(deployment: str) -> str:
    """Return the file name prefix for a cluster. It is unambiguous because cluster names cannot contain a dot."""
    return f"{deployment}."


def header_line(job: str, cluster_id: int, at: float) -> bytes:
    """Return the header line of a progress file. It includes the cluster ID because cluster names can be reused."""
    return json.dumps({"kind": "job", "at": at, "name": job, "cluster_id": cluster_id}).encode() + b"\n"


@contextmanager
def reporting_progress(home: Path, deployment: str, job: str, cluster_id: int, clock: Clock) -> Iterator[ReportLine]:
    """Create a job's progress file, and yield the function that appends a line. The job counts as running meanwhile."""
    path = create_load_file(loads_dir(home), file_prefix(deployment), SUFFIX)
    with hold_lock(path), path.open("wb", buffering=0) as lines:

        def report(line: dict[str, Any]) -> None:
            lines.write(json.dumps(line).encode() + b"\n")

        lines.write(header_line(job, cluster_id, clock.now()))
        try:
            yield report
        finally:
            report({"kind": "end", "at": clock.now()})


@dataclass(frozen=True, slots=True)
class LoadProgress:
    """The name, state and recent progress lines of one load."""

    name: str
    began_at: float
    is_running: bool
    lines: Sequence[Mapping[str, Any]]


def read_loads(folder: Path, deployment: str, cluster_id: int, tail_bytes: int = TAIL_BYTES) -> list[LoadProgress]:
    """Read the progress of every load on the cluster with this name and ID, oldest first."""
    found = []
    for path in folder.glob(f"{file_prefix(deployment)}*{SUFFIX}"):
        with suppress(FileNotFoundError), path.open("rb") as file:  # a newer load may have deleted the file
            first = file.readline()
            job = json.loads(first) if first.endswith(b"\n") else {}
            if job.get("cluster_id") == cluster_id:
                is_running = is_held(path)
                file.seek(max(0, path.stat().st_size - tail_bytes))
                whole = file.read().split(b"\n")[1:-1]  # the first and last lines may be incomplete
                found.append(LoadProgress(job["name"], job["at"], is_running, [json.loads(line) for line in whole]))
    return sorted(found, key=lambda load: (load.began_at, load.name))


class LoadStatsReader:
    """Tails a cluster's progress files and keeps the per-second statistics for the last `since_s` seconds."""

    def __init__(self, folder: Path, deployment: str, since_s: float, clock: Clock = CLOCK) -> None:
        self._clock = clock
        self._folder = folder
        self._files = f"{file_prefix(deployment)}*{SUFFIX}"
        self._since_s = since_s
        self._offsets: dict[Path, int] = {}
        self._lines: dict[Path, list[Mapping[str, Any]]] = {}

    def per_second_stats(self) -> tuple[LoadSecond, ...]:
        since = self._clock.now() - self._since_s
        for path in self._folder.glob(self._files):
            self._read_new_lines(path, since)
        return merge_by_second(line for lines in self._lines.values() for line in lines)

    def _read_new_lines(self, path: Path, since: float) -> None:
        known = self._lines.setdefault(path, [])
        try:
            with path.open("rb") as file:
                file.seek(self._offsets.get(path, 0))
                whole, end, _ = file.read().rpartition(b"\n")  # the last line may be incomplete
        except FileNotFoundError:  # a newer load has deleted the file
            return
        self._offsets[path] = self._offsets.get(path, 0) + len(whole + end)
        known += [line for line in map(json.loads, whole.splitlines()) if line["kind"] == "second"]
        while known and known[0]["at"] < since:
            known.pop(0)


def merge_by_second(lines: Iterable[Mapping[str, Any]]) -> tuple[LoadSecond, ...]:
    """Merge progress lines from the same second by summing their counts and taking the highest latencies."""
    by_second: dict[int, LoadSecond] = {}
    for line in lines:
        at = int(line["at"])
        before = by_second.get(at, LoadSecond(line["at"], 0, 0))
        by_second[at] = LoadSecond(
            before.at,
            before.operations + line["operations"],
            before.failed + line["failed"],
            _max_latency(before.p50_ms, line["p50_ms"]),
            _max_latency(before.p99_ms, line["p99_ms"]),
        )
    return tuple(by_second[at] for at in sorted(by_second))


def _max_latency(one: float | None, other: float | None) -> float | None:
    return max((value for value in (one, other) if value is not None), default=None)
