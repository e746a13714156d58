"""Reads where many keys were deleted: RocksDB keeps a mark for each, and a read must not pass more than it has to.

How many marks a read passes is measured by the limit at which a reader on the loop stops, not by the time it takes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from drillyard.emulator.host import storage as storage_module
from drillyard.emulator.host.storage import Batch, Storage, StorageOptions, TooManyTombstones
from drillyard.emulator.store.mvcc import WriteKind, newest_version, versioned_key
from drillyard.emulator.store.state import ColumnFamily, Span
from drillyard.emulator.tikv.records import to_storage_key
from drillyard.emulator.tikv.storage_batch import StorageBatch
from drillyard.wire import keys

MOST = 50
OPTIONS = StorageOptions(memtable_bytes=1 << 20, reserve_bytes=1 << 20, low_water_bytes=1 << 20)


def gone(number: int) -> bytes:
    return b"gone%04d" % number


@pytest.fixture
def storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Storage]:
    """`a` and `z` live; between them 1,000 keys were deleted."""
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES", MOST)
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES_REVERSE", MOST)
    storage = Storage.open(tmp_path, "tikv", OPTIONS)
    written, deleted = Batch(), Batch()
    for key in (b"a", b"z"):
        written.put(key, b"v")
    for number in range(1000):
        written.put(gone(number), b"v")
        deleted.delete(gone(number))
    storage.write(written)
    storage.write(deleted)
    yield storage
    storage.close()


def test_single_keys_pass_no_marks_of_others(storage: Storage) -> None:
    view = storage.view(may_stop=True)
    try:
        assert view.get(gone(0)) is None
        assert view.get(b"a") == b"v"
        assert storage.get(gone(0)) is None
    finally:
        view.close()


def test_a_range_ends_before_the_marks_behind_it(storage: Storage) -> None:
    assert storage.scan(b"a", gone(0), 10, may_stop=True) == [(b"a", b"v")]
    assert storage.scan(b"a", None, 1, may_stop=True) == [(b"a", b"v")]
    assert storage.scan(gone(10), gone(10) + b"\0", 10, may_stop=True) == []


@pytest.mark.parametrize("reverse", [False, True])
def test_a_reader_on_the_loop_stops_and_begins_again_when_the_marks_are_gone(storage: Storage, reverse: bool) -> None:
    with pytest.raises(TooManyTombstones):
        storage.scan(b"a", None, 2, reverse=reverse, may_stop=True)
    tries = 0

    async def read() -> list[bytes]:
        nonlocal tries
        tries += 1
        view = storage.view(reverse=reverse, may_stop=True)
        try:
            return [key for key, _ in view.scan(b"a", None, 2, reverse=reverse)]
        finally:
            view.close()

    assert asyncio.run(storage.read_with_compaction(read)) == ([b"z", b"a"] if reverse else [b"a", b"z"])
    assert tries == 2
    assert len(storage.scan(b"a", None, 3, reverse=reverse, may_stop=True)) == 2


@pytest.mark.parametrize("alive", [(), (0,), (0, 1), (500,), (0, 1, 2, 998), (300, 600, 999)], ids=str)
@pytest.mark.parametrize("start", [b"a", gone(0), gone(500), gone(990)])
def test_a_backward_read_between_marks_finds_each_pair(storage: Storage, alive: tuple[int, ...], start: bytes) -> None:
    batch = Batch()
    for number in alive:
        batch.put(gone(number), b"v")
    storage.write(batch)

    async def read() -> list[bytes]:
        return [key for key, _ in storage.scan(start, None, 99, reverse=True, may_stop=True)]

    wanted = [key for key in (b"a", *map(gone, alive), b"z") if key >= start]
    assert asyncio.run(storage.read_with_compaction(read)) == wanted[::-1]


@pytest.mark.parametrize("reverse", [False, True])
def test_marks_that_a_view_still_needs_are_passed_at_last(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, reverse: bool
) -> None:
    """Whoever is sent a snapshot slowly must not keep others from reading."""
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES", 4 * MOST)
    batch = Batch()
    for number in range(1000):
        batch.put(gone(number), b"new")
    storage.write(batch)
    slow = storage.view()
    batch = Batch()
    for number in range(1000):
        batch.delete(gone(number))
    storage.write(batch)

    async def read() -> int:
        return len(storage.scan(b"a", None, 3, reverse=reverse, may_stop=True))

    assert asyncio.run(storage.read_with_compaction(read)) == 2
    assert slow.get(gone(1)) == b"new"
    assert len(slow.scan(b"a", None, 2000)) == 1002
    slow.close()


def test_a_storage_closes_while_it_clears_marks(storage: Storage) -> None:
    async def read() -> list[tuple[bytes, bytes]]:
        return storage.scan(b"a", None, 2, may_stop=True)

    async def scenario() -> None:
        reading = asyncio.create_task(storage.read_with_compaction(read))
        while storage._compactor is None:  # noqa: ASYNC110
            await asyncio.sleep(0)
        storage.close()
        with pytest.raises(RuntimeError, match="closed"):
            await reading

    asyncio.run(scenario())


def test_versions_of_one_key_pass_no_marks_of_others(storage: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    """As commands read them when they are applied."""
    live, dead = keys.encode(b"live"), [keys.encode(b"dead%04d" % number) for number in range(1000)]
    written, deleted = Batch(), Batch()
    written.put(to_storage_key(versioned_key(live, 20), ColumnFamily.WRITE), b"P\x0av\x01x")
    for key in dead:
        written.put(to_storage_key(versioned_key(key, 20), ColumnFamily.WRITE), b"P\x0av\x01x")
        deleted.delete(to_storage_key(versioned_key(key, 20), ColumnFamily.WRITE))
    storage.write(written)
    storage.write(deleted)
    scan = storage.scan
    monkeypatch.setattr(storage, "scan", lambda *a, **more: scan(*a, **more, may_stop=True))
    pairs = StorageBatch(storage)
    assert newest_version(pairs, dead[0]) is None
    found = newest_version(pairs, live)
    assert found is not None
    assert found.write.kind is WriteKind.PUT
    with pytest.raises(TooManyTombstones):
        pairs.scan(Span(dead[0], b"", ColumnFamily.WRITE), 1)
