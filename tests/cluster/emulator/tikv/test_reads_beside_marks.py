"""Counts the compactions that reads trigger when they run into many tombstones of deleted keys."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from one_store import OneStore, play

from drillyard.emulator.host import storage as storage_module
from drillyard.emulator.host.storage import Batch, Storage, TooManyTombstones
from drillyard.emulator.store.mvcc import MAX_TS, WriteKind, WriteRecord, encode_write, versioned_key
from drillyard.emulator.store.state import FAMILIES, ColumnFamily
from drillyard.emulator.tikv.records import to_storage_key
from drillyard.emulator.tikv.splitting import measure_region
from drillyard.wire import keys, kvrpcpb
from drillyard.wire.services import TIKV

MOST = 100


@pytest.fixture
def compactions(monkeypatch: pytest.MonkeyPatch) -> list[TooManyTombstones]:
    found: list[TooManyTombstones] = []
    clear = Storage._compact_tombstones

    async def counted(storage: Storage, marks: TooManyTombstones) -> None:
        found.append(marks)
        assert len(found) < 10, "compactions are not removing the tombstones"
        await clear(storage, marks)

    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES", MOST)
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES_REVERSE", MOST)
    monkeypatch.setattr(Storage, "_compact_tombstones", counted)
    return found


def fill(storage: Storage, *deleted: bytes) -> None:
    """Write the key `m`, and a separate file of tombstones for each `deleted` prefix in each column family."""
    storage._database.set_options({"disable_auto_compactions": "true"})
    for family in FAMILIES:
        for prefix in deleted:
            batch = Batch()
            for number in range(5 * MOST):
                batch.delete(to_storage_key(b"%s%04d" % (prefix, number), family))
            storage.write(batch)
            storage._database.flush()
    batch = Batch()
    batch.put(to_storage_key(b"m"), b"v")
    record = encode_write(WriteRecord(WriteKind.PUT, 10, b"v"))
    batch.put(to_storage_key(versioned_key(keys.encode(b"m"), 20), ColumnFamily.WRITE), record)
    storage.write(batch)


@pytest.mark.parametrize(
    ("deleted", "ends"),
    [
        ((b"z",), {"start_key": b"n", "reverse": True}),
        ((b"a", b"z"), {"start_key": b"n", "end_key": b"l", "reverse": True}),
        ((b"a", b"z"), {"start_key": b"l", "end_key": b"n"}),
        ((b"a",), {"start_key": b"l"}),
    ],
    ids=["backward without an end", "backward", "forward", "forward without an end"],
)
def test_marks_outside_of_a_scan_need_no_compaction(
    tmp_path: Path, compactions: list[TooManyTombstones], deleted: tuple[bytes, ...], ends: dict[str, Any]
) -> None:
    async def scenario(store: OneStore) -> None:
        fill(store.engine.storage, *deleted)
        for version in (30, MAX_TS):
            answer = await store.ask(TIKV.KvScan, kvrpcpb.ScanRequest(limit=9, version=version, **ends))
            assert [pair.key for pair in answer.pairs] == [b"m"]
        answer = await store.ask(TIKV.RawScan, kvrpcpb.RawScanRequest(limit=9, **ends))
        assert [pair.key for pair in answer.kvs] == [b"m"]

    play(scenario, tmp_path)
    assert compactions == []


def test_measuring_a_region_meets_no_marks_of_other_regions(
    tmp_path: Path, compactions: list[TooManyTombstones]
) -> None:
    async def scenario(store: OneStore) -> None:
        fill(store.engine.storage, b"a", b"z")
        assert (await measure_region(store.engine.storage, store.region, store.engine.store.settings.split)).count == 2

    play(scenario, tmp_path, b"l", b"n")
    assert compactions == []


@pytest.mark.parametrize("reverse", [False, True])
def test_marks_beside_the_ranges_of_a_batch_need_at_most_one_compaction(
    tmp_path: Path, compactions: list[TooManyTombstones], reverse: bool
) -> None:
    """The ranges in a batch share one snapshot of the whole region."""

    async def scenario(store: OneStore) -> None:
        fill(store.engine.storage, b"a", b"z")
        start, end = (b"n", b"l") if reverse else (b"l", b"n")
        ranges = [kvrpcpb.KeyRange(start_key=start, end_key=end)]
        request = kvrpcpb.RawBatchScanRequest(ranges=ranges, each_limit=9, reverse=reverse)
        assert [pair.key for pair in (await store.ask(TIKV.RawBatchScan, request)).kvs] == [b"m"]

    play(scenario, tmp_path)
    assert len(compactions) == (0 if reverse else 1)
