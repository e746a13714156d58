"""Tests for reading and pruning the statistics files that load generators write."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import Any

from drillyard.health.impact import LoadSecond
from drillyard.load import progress_files
from drillyard.system import locks


def line(at: float, **fields: Any) -> str:
    usual = {"kind": "second", "at": at, "operations": 10, "failed": 0, "p50_ms": 1.0, "p99_ms": 5.0}
    return json.dumps(usual | fields) + "\n"


def test_reader_resumes_at_previous_offset(tmp_path: Path) -> None:
    now = float(int(time.time()))
    path = progress_files.create_load_file(tmp_path / "loads", progress_files.file_prefix("a"), progress_files.SUFFIX)
    path.write_text(
        json.dumps({"kind": "started", "at": now}) + "\n" + line(now - 5000) + line(now) + line(now + 1)[:9]
    )
    reader = progress_files.LoadStatsReader(tmp_path / "loads", "a", since_s=600)
    assert [second.at for second in reader.per_second_stats()] == [now]
    with path.open("a") as file:
        file.write(line(now + 1)[9:])
    assert [second.at for second in reader.per_second_stats()] == [now, now + 1]


def test_loads_of_one_deployment_are_added_up(tmp_path: Path) -> None:
    now = float(int(time.time()))
    for name, fields in (("a", {"failed": 2}), ("a", {"p99_ms": None}), ("a-b", {}), ("b", {})):
        progress_files.create_load_file(tmp_path, progress_files.file_prefix(name), progress_files.SUFFIX).write_text(
            line(now, **fields)
        )
    assert progress_files.LoadStatsReader(tmp_path, "a", 600).per_second_stats() == (LoadSecond(now, 20, 2, 1.0, 5.0),)
    assert progress_files.LoadStatsReader(tmp_path / "nowhere", "a", 600).per_second_stats() == ()


def test_only_the_last_files_are_kept(tmp_path: Path) -> None:
    for _ in range(progress_files.MAX_KEPT_FILES + 3):
        progress_files.create_load_file(tmp_path, "a.", progress_files.SUFFIX)
    assert len(list(tmp_path.iterdir())) == progress_files.MAX_KEPT_FILES


def test_a_file_in_use_is_kept_however_old(tmp_path: Path) -> None:
    used = progress_files.create_load_file(tmp_path, "a.", progress_files.SUFFIX)
    os.utime(used, (0, 0))
    with locks.hold_lock(used):
        for _ in range(progress_files.MAX_KEPT_FILES + 3):
            progress_files.create_load_file(tmp_path, "a.", progress_files.SUFFIX)
        assert used.exists()
    progress_files.create_load_file(tmp_path, "a.", progress_files.SUFFIX)
    assert not used.exists()
