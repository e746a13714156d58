"""Tests of a workload's data check against a correct store and against stores that lose or corrupt data."""

from __future__ import annotations

from pathlib import Path

from fake_store import FakeRequests, run_checked_load

from drillyard.load import history
from drillyard.load.data_check import check_history
from drillyard.load.history import ENTRY, HistoryWriter, read_entries
from drillyard.load.properties import WorkloadProperties

UPDATES = WorkloadProperties(recordcount=20, fieldcount=2, fieldlength=20, readproportion=0.5, updateproportion=0.5)


def do_nothing(number: int) -> None:
    pass


def test_a_store_that_keeps_everything(tmp_path: Path) -> None:
    verdict = run_checked_load(FakeRequests(), UPDATES, tmp_path / "h", do_nothing)
    assert verdict.is_good, verdict
    assert sum(1 for _ in read_entries(tmp_path / "h")) > 400


def test_dropped_write_is_reported_as_lost(tmp_path: Path) -> None:
    """Drop the last write to one key, so that only the final read of all records can detect the loss."""
    puts = []

    def drop_one(key: bytes, value: bytes) -> bytes | None:
        puts.append(key)
        return None if len(puts) == 150 else value

    last = WorkloadProperties(
        recordcount=400, requestdistribution="sequential", updateproportion=1.0, readproportion=0.0, fieldcount=1
    )
    verdict = run_checked_load(FakeRequests(drop_one), last, tmp_path / "h", do_nothing)
    assert (verdict.lost, verdict.wrong) == (1, 0)
    assert "1 acknowledged write was lost" in verdict.explanations[0]
    assert "not linearizable" in verdict.explanations[0]


def test_a_store_that_forgets_a_record(tmp_path: Path) -> None:
    requests = FakeRequests()

    def forget(number: int) -> None:
        if number == 399:
            requests.data.pop(sorted(requests.data)[3])

    core = WorkloadProperties(recordcount=20, readproportion=1.0, updateproportion=0.0)
    verdict = run_checked_load(requests, core, tmp_path / "h", forget)
    assert verdict.lost == 1  # the record's initial write


def test_stale_reads_are_detected(tmp_path: Path) -> None:
    """Reads temporarily return stale values, which is an error even if no write is lost."""
    requests, kept = FakeRequests(), {}

    def travel(number: int) -> None:
        if number == 100:
            kept["old"] = dict(requests.data)
        if number == 300:
            kept["new"], requests.data = requests.data, dict(kept["old"])
        if number == 350:
            requests.data = kept["new"]

    updates_then_reads = WorkloadProperties(recordcount=5, fieldcount=1, readproportion=0.5, updateproportion=0.5)
    verdict = run_checked_load(requests, updates_then_reads, tmp_path / "h", travel)
    assert verdict.wrong > 0
    assert not verdict.is_good


def test_a_store_that_damages_bytes(tmp_path: Path) -> None:
    damage = FakeRequests(lambda key, value: value[:-1] + b"?" if key.endswith(b"7") else value)
    core = WorkloadProperties(
        recordcount=40, insertorder="ordered", updateproportion=1.0, readproportion=0.0, fieldcount=1
    )
    verdict = run_checked_load(damage, core, tmp_path / "h", do_nothing)
    assert verdict.wrong == 4  # records 7, 17, 27 and 37
    assert verdict.lost == 0


def write_history(path: Path, *found: tuple[bytes, float, float, int, int]) -> Path:
    log = HistoryWriter(path, {"plan": "by hand"}, 0.0)
    for entry in found:
        log.add(*entry)
    log.close()
    return path


def test_write_with_unknown_outcome_may_or_may_not_persist(tmp_path: Path) -> None:
    filled = (history.WRITTEN, 0.0, 1.0, 1, 10)
    unknown = (history.UNKNOWN, 2.0, 3.0, 1, 11)
    for last in (10, 11):
        path = write_history(tmp_path / str(last), filled, unknown, (history.LAST_READ, 8.0, 9.0, 1, last))
        assert check_history(path).is_good


def test_writes_newer_than_the_final_value_count_as_lost(tmp_path: Path) -> None:
    writes = [(history.WRITTEN, float(at), at + 0.5, 1, 10 + at) for at in range(5)]
    verdict = check_history(write_history(tmp_path / "h", *writes, (history.LAST_READ, 8.0, 9.0, 1, 11)))
    assert (verdict.lost, verdict.wrong) == (3, 0)


def test_truncated_history_yields_its_complete_entries(tmp_path: Path) -> None:
    path = write_history(tmp_path / "h", (history.WRITTEN, 0.0, 1.0, 1, 10), (history.READ, 2.0, 3.0, 1, 10))
    path.write_bytes(path.read_bytes()[: -ENTRY.size // 2])
    assert [entry[0] for entry in read_entries(path)] == [history.WRITTEN]
    assert history.read_header(path) == {"plan": "by hand"}
