"""Tests for how the terminal shows an operator program's output after the grade."""

from __future__ import annotations

from pathlib import Path

import pytest

from drillyard.cli.commands.drills import _show_grade
from drillyard.drills.grading import Grade, GradeResult, TrialTimes, describe_crash
from drillyard.drills.run import GradedTrial
from drillyard.model.tape import CrashEvent, TapeEvent, TapeEventKind

TRUTH = {"causes": ["killed"], "members": ["tikv1"]}
LIMITS = {"diagnose_s": 20, "restore_s": 30, "stays_s": 10}
HEADER = TapeEvent(0.0, TapeEventKind.TRIAL, {"drill": "store-lost", "seed": 1, "truth": TRUTH, "limits": LIMITS})
CRASH = CrashEvent(at=1, error="python3: exit code 1")


def show_grade(folder: Path, *crashes: CrashEvent) -> None:
    grade = Grade(GradeResult.FAILED, TrialTimes(), tuple(map(describe_crash, crashes)))
    _show_grade(GradedTrial(grade, folder / "trial.jsonl", (HEADER, *crashes)), is_explained=False)


def test_crash_prints_path_once_and_escaped_last_lines(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    output = tmp_path / "trial.output"
    output.write_bytes(b"working\n" * 50 + b"x" * 5000 + b"\n\x1b[2JKeyError\x07\xff\n")
    show_grade(tmp_path, CRASH)
    printed = capsys.readouterr().out
    assert printed.count(str(output)) == 1
    assert printed.count(CRASH.error) == 1
    assert printed.splitlines()[-11:] == [
        f"operator output: {output}",
        *["  | working"] * 8,
        f"  | {'x' * 300}...",
        "  | \\x1b[2JKeyError\\x07\ufffd",
    ]


def test_only_the_path_is_printed_without_a_crash(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    output = tmp_path / "trial.output"
    output.write_text("working\n")
    show_grade(tmp_path)
    assert capsys.readouterr().out.endswith(f"operator output: {output}\n")


def test_missing_output_file_is_not_mentioned(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    show_grade(tmp_path, CRASH)
    assert "operator output" not in capsys.readouterr().out
