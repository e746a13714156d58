"""Tests of the fault ledger: state transitions, conflicts, file permissions and concurrent access."""

from __future__ import annotations

import stat
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from drillyard.faults.ledger import (
    FILE,
    OPEN_FILE,
    FaultConflict,
    FaultState,
    Intent,
    Ledger,
    LedgerUnusable,
    Owner,
    UndoneBy,
    opened,
)

INTENT = Intent("a", "pause", "tikv1", {"x": 1.5}, 60.0, ("the process of tikv1",), {"pid": 7}, Owner(1, "one"))


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    made = Ledger(tmp_path / "home")
    yield made
    made.close()


def test_every_state_transition_is_recorded(ledger: Ledger) -> None:
    number = ledger.intend(INTENT)
    assert ledger.mark_in_effect(number, 5.0, "seen")
    assert ledger.request_undo(number, UndoneBy.TIME)
    assert not ledger.request_undo(number, UndoneBy.HEAL)
    assert not ledger.mark_in_effect(number, 6.0, "again")
    ledger.record_note(number, "not yet")
    ledger.mark_undone(number)
    entry = ledger.fault(number)
    assert entry is not None
    assert (entry.intent, entry.state, entry.since, entry.effect, entry.by) == (
        INTENT,
        FaultState.UNDONE,
        5.0,
        "seen",
        "time",
    )
    assert [(state, by, note) for _, state, by, note in ledger.state_changes(number)] == [
        (FaultState.INTENDED, "", ""),
        (FaultState.IN_EFFECT, "", ""),
        (FaultState.UNDOING, "time", ""),
        (FaultState.UNDOING, "time", "not yet"),
        (FaultState.UNDONE, "time", ""),
    ]


def test_open_faults_cannot_share_a_resource(ledger: Ledger) -> None:
    first = ledger.intend(INTENT)
    with pytest.raises(FaultConflict) as taken:
        ledger.intend(INTENT)
    assert taken.value.entry.id == first
    assert [entry.id for entry in ledger.open_faults("a")] == [first]
    assert ledger.open_faults("b") == ()
    ledger.request_undo(first, UndoneBy.HEAL)
    ledger.mark_undone(first)
    assert ledger.intend(INTENT) > first


def test_marker_file_exists_while_a_fault_is_open(ledger: Ledger, tmp_path: Path) -> None:
    marker = tmp_path / "home" / OPEN_FILE
    assert not marker.exists()
    number = ledger.intend(INTENT)
    assert marker.exists()
    assert not ledger.clear_marker_if_idle()
    ledger.request_undo(number, UndoneBy.HEAL)
    ledger.mark_undone(number)
    assert marker.exists()
    assert ledger.clear_marker_if_idle()
    assert not marker.exists()


def test_ledger_files_are_private(ledger: Ledger, tmp_path: Path) -> None:
    ledger.intend(INTENT)
    files = list((tmp_path / "home").iterdir())
    assert {file.name for file in files} >= {FILE, f"{FILE}-wal"}
    assert all(stat.S_IMODE(file.stat().st_mode) & 0o077 == 0 for file in files)


def test_corrupt_ledger_error_includes_the_file_name(tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(b"no database" * 1000)
    with pytest.raises(LedgerUnusable, match=FILE):
        Ledger(tmp_path)


def test_a_second_connection_does_not_drop_the_locks_of_the_first(ledger: Ledger) -> None:
    def faults_seen_by_another_process() -> int:
        program = (
            "import pathlib, sys; from drillyard.faults.ledger import opened\n"
            "with opened(pathlib.Path(sys.argv[1])) as ledger: print(len(ledger.open_faults()))"
        )
        return int(subprocess.check_output([sys.executable, "-c", program, ledger.path.parent], timeout=60))

    Ledger(ledger.path.parent).close()
    assert faults_seen_by_another_process() == 0
    ledger.intend(INTENT)
    assert faults_seen_by_another_process() == 1


def test_concurrent_connections_can_create_the_ledger(tmp_path: Path) -> None:
    def write(home: Path) -> None:
        with opened(home) as ledger:
            ledger.add_action("a", "start", {}, "")

    with ThreadPoolExecutor(16) as pool:
        for home in (tmp_path / str(number) for number in range(5)):
            list(pool.map(write, [home] * 16))
            with opened(home) as ledger:
                assert len(ledger.actions("a")) == 16
