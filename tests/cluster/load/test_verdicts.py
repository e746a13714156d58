"""What a load says about a store that keeps its word, and about some that do not."""

from __future__ import annotations

from pathlib import Path

from fake_store import FakeRequests, judged_load

from drillyard.load import history
from drillyard.load.data_check import check_history
from drillyard.load.history import ENTRY, History, entries
from drillyard.load.properties import WorkloadProperties

UPDATES = WorkloadProperties(recordcount=20, fieldcount=2, fieldlength=20, readproportion=0.5, updateproportion=0.5)


def nothing(number: int) -> None:
    pass


def test_a_store_that_keeps_everything(tmp_path: Path) -> None:
    verdict = judged_load(FakeRequests(), UPDATES, tmp_path / "h", nothing)
    assert verdict.is_good, verdict
    assert sum(1 for _ in entries(tmp_path / "h")) > 400


def test_a_client_that_reports_a_write_that_it_did_not_make(tmp_path: Path) -> None:
    """The last write of all is dropped: nothing but the last look can find out."""
    puts = []

    def drop_one(key: bytes, value: bytes) -> bytes | None:
        puts.append(key)
        return None if len(puts) == 150 else value

    last = WorkloadProperties(
        recordcount=400, requestdistribution="sequential", updateproportion=1.0, readproportion=0.0, fieldcount=1
    )
    verdict = judged_load(FakeRequests(drop_one), last, tmp_path / "h", nothing)
    assert (verdict.lost, verdict.wrong) == (1, 0)
    assert "1 acknowledged write was lost" in verdict.explanations[0]
    assert "not linearizable" in verdict.explanations[0]


def test_a_store_that_forgets_a_record(tmp_path: Path) -> None:
    requests = FakeRequests()

    def forget(number: int) -> None:
        if number == 399:
            requests.data.pop(sorted(requests.data)[3])

    core = WorkloadProperties(recordcount=20, readproportion=1.0, updateproportion=0.0)
    verdict = judged_load(requests, core, tmp_path / "h", forget)
    assert verdict.lost == 1  # the write that filled it


def test_a_store_that_goes_back_in_time_for_a_moment(tmp_path: Path) -> None:
    """Reads find an old value, and later the newest again: nothing is lost, and yet it is wrong."""
    requests, kept = FakeRequests(), {}

    def travel(number: int) -> None:
        if number == 100:
            kept["old"] = dict(requests.data)
        if number == 300:
            kept["new"], requests.data = requests.data, dict(kept["old"])
        if number == 350:
            requests.data = kept["new"]

    updates_then_reads = WorkloadProperties(recordcount=5, fieldcount=1, readproportion=0.5, updateproportion=0.5)
    verdict = judged_load(requests, updates_then_reads, tmp_path / "h", travel)
    assert verdict.wrong > 0
    assert not verdict.is_good


def test_a_store_that_damages_bytes(tmp_path: Path) -> None:
    damage = FakeRequests(lambda key, value: value[:-1] + b"?" if key.endswith(b"7") else value)
    core = WorkloadProperties(
        recordcount=40, insertorder="ordered", updateproportion=1.0, readproportion=0.0, fieldcount=1
    )
    verdict = judged_load(damage, core, tmp_path / "h", nothing)
    assert verdict.wrong == 4  # records 7, 17, 27 and 37
    assert verdict.lost == 0


def log_of(path: Path, *found: tuple[bytes, float, float, int, int]) -> Path:
    log = History(path, {"plan": "by hand"}, 0.0)
    for entry in found:
        log.add(*entry)
    log.close()
    return path


def test_a_write_of_unknown_outcome_is_never_missed(tmp_path: Path) -> None:
    filled = (history.WRITTEN, 0.0, 1.0, 1, 10)
    unknown = (history.UNKNOWN, 2.0, 3.0, 1, 11)
    for last in (10, 11):
        path = log_of(tmp_path / str(last), filled, unknown, (history.LAST_READ, 8.0, 9.0, 1, last))
        assert check_history(path).is_good


def test_all_writes_after_the_one_that_is_left_are_lost(tmp_path: Path) -> None:
    writes = [(history.WRITTEN, float(at), at + 0.5, 1, 10 + at) for at in range(5)]
    verdict = check_history(log_of(tmp_path / "h", *writes, (history.LAST_READ, 8.0, 9.0, 1, 11)))
    assert (verdict.lost, verdict.wrong) == (3, 0)


def test_a_history_that_was_cut_off_is_read_as_far_as_it_goes(tmp_path: Path) -> None:
    path = log_of(tmp_path / "h", (history.WRITTEN, 0.0, 1.0, 1, 10), (history.READ, 2.0, 3.0, 1, 10))
    path.write_bytes(path.read_bytes()[: -ENTRY.size // 2])
    assert [entry[0] for entry in entries(path)] == [history.WRITTEN]
    assert history.about(path) == {"plan": "by hand"}
