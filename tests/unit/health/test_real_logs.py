"""Tests the log patterns against logs from real servers, checking for correct causes and false positives."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from test_causes import SHORT, Case, end, gone, line, with_store_entry

from drillyard.evidence.report.log_highlights import LogHighlight, classify_log_line
from drillyard.health.causes import exit_diagnosis, search
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.exits import ExitedMember
from drillyard.health.log_lines import FATAL, parse_log_level, parse_log_time
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.topology import Role
from drillyard.runtimes.local.spawn import write_restart_marker

LOGS = {
    title: tuple(lines)
    for path in sorted(Path(__file__).with_name("real_logs").iterdir())
    for title, *lines in (part.strip().splitlines() for part in path.read_text().split("\n## ")[1:])
}
NOT_FATAL = [text for lines in LOGS.values() for text in lines if parse_log_level(text) not in ("", *FATAL)]
RESTART, PANIC = LOGS["every restart (harmless)"], LOGS["a panic (exit code 1)"]
DAMAGE = "failed to create kv engine: Corruption: bad record length"


def exited_member(*lines: str, code: int = 1) -> ExitedMember:
    """Return an exited member without a start time, so that no log line is discarded as too old."""
    return ExitedMember(DeployedMember("m", Role.TIKV, running=False, exit=Exit(code, None, False, 0.0)), lines)


def cause_name(member: ExitedMember) -> str | None:
    cause = exit_diagnosis.diagnose_exit(member)
    return cause.name if cause else None


ENDS = [
    ("SIGTERM of the leader", 0, "killed", "was terminated by an external signal"),
    ("a panic (exit code 1)", 1, "crashed", "m crashed: get ttl on non-ttl store"),
    ("too few open files (exit code 1)", 1, "open-files", "got 20000, expect greater or equal to 123880"),
    ("started again without its data", 1, "duplicate-store-address", ""),
    ("damaged Raft log (exit code 1; cut later)", 1, "data-corrupted", "doesn't exist, may lose data"),
    ("PD loses its quorum, then SIGTERM", 0, "killed", "was terminated by an external signal"),
    ("PD restarted, then SIGTERM", 0, "killed", "was terminated by an external signal"),
    ("PD after SIGABRT (the first of 5,122 lines)", 2, "crashed", "m crashed: SIGABRT: abort"),
    ("PD after SIGABRT (some of the last lines)", 2, "crashed", "it printed a goroutine dump"),
    ("PD port taken", 1, "port-taken", "cannot listen: address already in use"),
    ("PD bad flag", 1, "bad-flag", "unknown flag: --no-such"),
    ("PD bad setting", 0, "bad-config", "of type string into a Go integer"),
    ("PD without its data", 1, "pd-data-lost", "has already been bootstrapped"),
    ("PD damaged log", 1, "data-corrupted", "walpb: crc mismatch"),
    ("PD damaged database", 2, "data-corrupted", "error=invalid database"),
    ("PD damaged page", 2, "data-corrupted", "self identifies as 8680820740569200760"),
]


@pytest.mark.parametrize(("title", "code", "name", "ending"), ENDS, ids=[case[0] for case in ENDS])
def test_real_exit_log_gives_cause_without_log_syntax(title: str, code: int, name: str, ending: str) -> None:
    cause = exit_diagnosis.diagnose_exit(exited_member(*RESTART, *LOGS[title], code=code))
    assert cause is not None
    assert cause.name == name
    assert cause.text.endswith(ending)
    assert not [rest for rest in ("thread_id", "] [", "\\", '"]') if rest in cause.text]


def test_harmless_lines_are_not_highlighted() -> None:
    known = [text for text in NOT_FATAL if classify_log_line(text) is LogHighlight.KNOWN]
    assert len(NOT_FATAL) > 150
    assert known == [text for text in NOT_FATAL if "disk usage" in text or "address already in use" in text]


def test_no_earlier_line_changes_the_cause_of_a_panic_or_a_signal() -> None:
    graceful = line("receive signal 15, starting graceful shutdown...", level="INFO")
    assert {cause_name(exited_member(text, *PANIC)) for text in NOT_FATAL} == {"crashed"}
    assert {cause_name(exited_member(text, graceful, code=0)) for text in NOT_FATAL} == {"killed"}
    assert {cause_name(exited_member(text)) for text in NOT_FATAL} == {None, "killed", "port-taken"}


@pytest.mark.parametrize(
    "form", ['[{level}] [a.rs:1] ["{words}"]', '{{"level":"{level}","message":"{words}","thread_id":1}}']
)
@pytest.mark.parametrize(
    "words", [DAMAGE, "request cluster ID mismatch", "store is tombstone", "duplicated store address"]
)
def test_a_fix_that_destroys_data_needs_a_fatal_line(form: str, words: str) -> None:
    for level in ("INFO", "WARN", "ERROR"):
        assert cause_name(exited_member(form.format(level=level, words=words))) is None
    destroying = {kind.name for kind in EXIT_RULES if kind.destroys_data}
    assert cause_name(exited_member(form.format(level="FATAL", words=words))) in destroying


def test_fixes_that_delete_data_are_marked_destructive() -> None:
    assert all(kind.destroys_data for kind in EXIT_RULES if "empty" in kind.fix or "delete" in kind.fix)


def test_a_run_that_logged_nothing_does_not_inherit_a_fatal_line() -> None:
    fatal = line(DAMAGE, level="FATAL")
    at = parse_log_time(fatal, 0)
    member = DeployedMember("m", Role.TIKV, running=False, exit=Exit(1, None, False, at + 11), started_at=at - 1)
    assert cause_name(ExitedMember(member, (fatal,))) == "data-corrupted"
    assert cause_name(ExitedMember(replace(member, started_at=at + 10), (fatal,))) is None


def test_output_from_earlier_run_is_ignored(tmp_path: Path) -> None:
    out = tmp_path / "m.out"
    out.write_text(f"{DAMAGE}\n")
    assert cause_name(exited_member(*out.read_text().splitlines())) == "data-corrupted"
    write_restart_marker(str(out))
    assert cause_name(exited_member(*out.read_text().splitlines())) is None
    assert cause_name(exited_member(*PANIC, *out.read_text().splitlines())) == "crashed"


def test_panics_outrank_resulting_quorum_loss() -> None:
    names, panic = ("tikv0", "tikv1"), PANIC[0].partition("] ")[2]
    exits = tuple(gone(name, signal=None, code=1) for name in names)
    cause = search.find_root_cause(Case("", (), exits, ends=tuple(end(name, panic, code=1) for name in names)).facts())
    assert cause is not None
    assert (cause.name, cause.members) == ("crashed", names)


def diagnose_running_store(case: Case, *messages: str) -> str:
    cause = search.find_root_cause(replace(case, logs={"tikv1": tuple(map(line, messages))}).facts())
    assert cause is not None
    return cause.name


def test_a_disk_is_full_until_the_store_logs_that_it_is_not() -> None:
    case, full = Case("", (), (SHORT,)), [text.split('"')[1] for text in LOGS["disk full"]]
    assert diagnose_running_store(case, *full) == "disk-full"
    assert diagnose_running_store(case, *full, "disk usage AlreadyFull->Normal") == diagnose_running_store(case)


@pytest.mark.parametrize(
    "message",
    ['resolve store address failed"] [err="store is tombstone', "become leader refills disk full peers to {}"],
)
def test_log_lines_about_other_stores_are_ignored(message: str) -> None:
    case = Case("", (), (with_store_entry("tikv1", state="Disconnected"),))
    assert diagnose_running_store(case, message) == "store-disconnected"
