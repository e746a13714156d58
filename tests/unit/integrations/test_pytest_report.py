"""The selection of log lines for the output of a failed test."""

from drillyard import LogLine
from drillyard.integrations.pytest_report import MAX_LINE_LENGTH, MAX_LINES_SHOWN, select_log_lines


def log_line(level, message, member="tikv0"):
    return LogLine(member, f'[2026/01/02 03:04:05.678 +00:00] [{level}] [raft.rs:1] ["{message}"]')


def test_info_lines_are_omitted():
    assert select_log_lines([log_line("INFO", "became follower at term 6")]) == []


def test_similar_lines_are_shown_once_with_a_count():
    lines = [log_line("WARN", f"region {number} is slow", f"tikv{number}") for number in range(3)]
    assert select_log_lines(lines) == [f"tikv0    {lines[0].text} (and 2 similar)"]


def test_many_warnings_do_not_hide_a_crash():
    warnings = [log_line("WARN", letter * 1000) for letter in "ghijklmnopqr"]
    shown = select_log_lines([*warnings, LogLine("pd1", "panic: out of range")])
    assert shown[0] == "pd1      panic: out of range"
    assert shown[MAX_LINES_SHOWN:] == ["... and 5 more in the full logs"]
    assert max(map(len, shown)) == MAX_LINE_LENGTH
