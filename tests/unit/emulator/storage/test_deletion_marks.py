"""Test that reads skip as few RocksDB tombstones (markers of deleted keys) as possible.

Instead of measuring time, the tests lower the tombstone limit at which a read on the event loop aborts.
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

MAX_TOMBSTONES = 50
OPTIONS = StorageOptions(memtable_bytes=1 << 20, reserve_bytes=1 << 20, low_water_bytes=1 << 20)


def deleted_key(number: int) -> bytes:
    return b"gone%04d" % number


@pytest.fixture
def storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Storage]:
    """A storage with the keys `a` and `z`, and 1,000 deleted keys between them."""
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES", MAX_TOMBSTONES)
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES_REVERSE", MAX_TOMBSTONES)
    storage = Storage.open(tmp_path, "tikv", OPTIONS)
    written, deleted = Batch(), Batch()
    for key in (b"a", b"z"):
        written.put(key, b"v")
    for number in range(1000):
        written.put(deleted_key(number), b"v")
        deleted.delete(deleted_key(number))
    storage.write(written)
    storage.write(deleted)
    yield storage
    storage.close()


def test_point_reads_do_not_scan_tombstones(storage: Storage) -> None:
    view = storage.view(may_stop=True)
    try:
        assert view.get(deleted_key(0)) is None
        assert view.get(b"a") == b"v"
        assert storage.get(deleted_key(0)) is None
    finally:
        view.close()


def test_scan_ignores_tombstones_after_its_range(storage: Storage) -> None:
    assert storage.scan(b"a", deleted_key(0), 10, may_stop=True) == [(b"a", b"v")]
    assert storage.scan(b"a", None, 1, may_stop=True) == [(b"a", b"v")]
    assert storage.scan(deleted_key(10), deleted_key(10) + b"\0", 10, may_stop=True) == []


@pytest.mark.parametrize("reverse", [False, True])
def test_read_aborts_and_retries_after_tombstones_are_compacted(storage: Storage, reverse: bool) -> None:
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
@pytest.mark.parametrize("start", [b"a", deleted_key(0), deleted_key(500), deleted_key(990)])
def test_reverse_scan_finds_every_key_between_tombstones(
    storage: Storage, alive: tuple[int, ...], start: bytes
) -> None:
    batch = Batch()
    for number in alive:
        batch.put(deleted_key(number), b"v")
    storage.write(batch)

    async def read() -> list[bytes]:
        return [key for key, _ in storage.scan(start, None, 99, reverse=True, may_stop=True)]

    wanted = [key for key in (b"a", *map(deleted_key, alive), b"z") if key >= start]
    assert asyncio.run(storage.read_with_compaction(read)) == wanted[::-1]


@pytest.mark.parametrize("reverse", [False, True])
def test_read_succeeds_when_a_view_pins_the_tombstones(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, reverse: bool
) -> None:
    """A slow snapshot transfer must not block other readers."""
    monkeypatch.setattr(storage_module, "_MAX_TOMBSTONES", 4 * MAX_TOMBSTONES)
    batch = Batch()
    for number in range(1000):
        batch.put(deleted_key(number), b"new")
    storage.write(batch)
    slow = storage.view()
    batch = Batch()
    for number in range(1000):
        batch.delete(deleted_key(number))
    storage.write(batch)

    async def read() -> int:
        return len(storage.scan(b"a", None, 3, reverse=reverse, may_stop=True))

    assert asyncio.run(storage.read_with_compaction(read)) == 2
    assert slow.get(deleted_key(1)) == b"new"
    assert len(slow.scan(b"a", None, 2000)) == 1002
    slow.close()


def test_storage_can_close_during_compaction(storage: Storage) -> None:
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


def test_version_lookup_does_not_scan_tombstones_of_other_keys(
    storage: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Read through a `StorageBatch`, as commands do when they are applied."""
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
