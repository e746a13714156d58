"""A member's durable storage: a RocksDB database with group commit, opened by one process at a time.

- No write is acknowledged before it is durable. The event loop writes batches without syncing, and a syncer thread
  fsyncs them. The `when_durable` callbacks then run on the loop in the order in which they were registered. A lazy
  write never triggers an fsync, and becomes durable with the next fsync.
- A failed fsync is never retried, because the kernel may have dropped the pages that it could not write. Any storage
  error is fatal: `on_failure` is called with the cause, and all later calls raise.
- Keys that start with 0x01 are reserved for Raft logs. All other keys belong to the caller.
- Scans use raw iterators and check their status at the end (see `cursors`), because rocksdict's `items()` silently
  stops at a corrupt block.
- Only the event loop's thread writes. Other threads may read a `StorageSnapshot`.

RocksDB replays its write-ahead log (WAL) up to the first invalid record and silently discards the rest. After a power
loss that is correct for the unsynced tail, but earlier damage would lose acknowledged writes. The last synced
sequence number is therefore saved to a small file shortly after each sync, and a database that opens with a lower
sequence number is rejected as corrupted. That file is not fsynced, since a stale number only weakens the check.

On a full disk, RocksDB cannot continue after a failed write, and it needs free space even to open. The storage
therefore keeps a reserve file, which it deletes only if there is too little space to open. `is_almost_full` warns the
member early enough to reject writes with a proper error.

This module knows nothing about regions, the network or the Raft algorithm. `RaftLog` only persists the contents of a
`Ready`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, repeat
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, NoReturn, Self, TypeVar

import rocksdict
from msgspec import Struct

from drillyard.emulator.host import raft_codec, standard_host
from drillyard.emulator.host.cursors import Cursor, CursorRange, Pair, StorageSnapshot, TooManyTombstones
from drillyard.emulator.host.data_directory import (
    DataDirectory,
    Kind,
    StorageFailed,
    StorageOpenError,
    StorageProblem,
    free_bytes,
    to_open_error,
    to_storage_failure,
)
from drillyard.emulator.host.fluctuation import Fluctuation
from drillyard.emulator.host.rocksdb_logs import find_recyclable_header, find_truncation_offset, intact_length
from drillyard.emulator.raft.types import HardState, LogEntry, Ready
from drillyard.system import environment

__all__ = [
    "Batch",
    "FsyncRequest",
    "LoadedLog",
    "RaftLog",
    "Storage",
    "StorageFailed",
    "StorageOpenError",
    "StorageOptions",
    "StorageProblem",
    "StorageSnapshot",
    "TooManyTombstones",
]

SLOW_SYNC_S = 1.0  # the threshold at which etcd warns about a slow fsync
_DATABASE = "db"
_SNAPSHOTS = "snap"  # real TiKV counts all files in this directory against its capacity
_MIB = 1 << 20
_CACHED_CURSOR_MAX_TOMBSTONES = 64
_MAX_TOMBSTONES = 16_384  # consecutive tombstones that a scan on the event loop may skip (takes 2 to 6 ms)
_MAX_TOMBSTONES_REVERSE = 4_096  # skipping a tombstone costs four times as much in a reverse scan
_SPACE_AGE_S = 0.05  # how long the file system's free space is cached
MIN_DELAY_SHARE = 0.7  # of an injected sync delay, on the standard host
SLOW_DISK_AMPLITUDE = 0.9
USAGE_INTERVAL_S = 60.0  # TiKV 8.5.5 measures its disk usage this rarely, and has no setting for it
_SAVE_INTERVAL_S = 0.1  # how often the last synced sequence number is saved
_MANIFEST_POLL_S = 1.0  # MANIFEST polling interval after a sync; RocksDB writes an SST file in less time

FsyncRequest = tuple[int, list[Callable[[], None]]]
Value = TypeVar("Value")


class StorageOptions(Struct, frozen=True):
    memtable_bytes: int = 8 * _MIB
    cache_bytes: int = 4 * _MIB
    reserve_bytes: int = 32 * _MIB  # enough for RocksDB to flush the WAL of every memtable when it opens
    low_water_bytes: int = 64 * _MIB  # `is_almost_full` is true when free space drops below this
    capacity_bytes: int = 0  # maximum disk usage; 0 means the whole disk
    preallocated_bytes: int = 0  # counted as used, although no file takes up this space
    has_statistics: bool = False  # enable RocksDB statistics, which use half a MiB of memory
    # Called on the syncer thread after each sync, before any write is acknowledged. The argument maps each WAL file
    # name to the number of bytes that are known to be durable.
    on_synced: Callable[[Mapping[str, int]], None] | None = None


class DiskUsage(Struct, frozen=True):
    """One measurement of a member's disk usage."""

    at: float
    used_bytes: int
    room_bytes: int | None  # what the capacity and an injected limit leave; None if only the file system sets a limit


class LoadedLog(Struct, frozen=True):
    """A Raft group's persisted log and hard state, used to build a `RestoredRaftState`."""

    hard_state: HardState
    entries: tuple[LogEntry, ...]
    snapshot_index: int
    snapshot_term: int


class Batch:
    """A group of writes that is applied atomically. A batch can only be written once."""

    __slots__ = ("delete", "put", "raw")

    def __init__(self) -> None:
        self.raw: Any = rocksdict.WriteBatch(True)  # raw mode
        self.put: Callable[[bytes, bytes], None] = self.raw.put
        self.delete: Callable[[bytes], None] = self.raw.delete

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete the keys in [start, end). Range tombstones slow down reads, so avoid this for frequent deletes."""
        if start < end:
            self.raw.delete_range(start, end)

    def __len__(self) -> int:
        return int(self.raw.len())


class Storage:
    """An open database. Create it with `open`, use it from a single event loop, and close it when done."""

    def __init__(self, directory: DataDirectory, database: Any, own: Any, cache: Any, options: StorageOptions) -> None:
        self.on_write: Callable[[int], None] | None = None  # called with the size of each batch in bytes
        self.on_failure: Callable[[Exception], None] = _ignore
        self.on_sync: Callable[[float], None] = _ignore  # called on the loop with each sync's duration in seconds
        self.on_slow_sync: Callable[[float], None] = _ignore
        self.reserve_released = directory.reserve_released
        self.found_format = directory.found_format  # the on-disk format before any upgrade
        self._directory = directory
        self._database = database
        self._db_options = own  # RocksDB's options object, which holds the statistics
        self._cache = cache
        self._now = environment.current().monotonic
        self._has_standard_disk = standard_host.is_active()
        self._cache_bytes = options.cache_bytes
        self._options = options
        self._failure: StorageFailed | None = None
        self._closed = False
        self._loop_thread_id = threading.get_ident()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._manifest: Path | None = None
        self._manifest_length = 0  # the MANIFEST length last recorded as durable
        self.changes = 0  # number of batches written
        self._written = 0  # number of non-lazy batches written
        self._durable = 0
        self._waiting: list[Callable[[], None]] = []
        self._futures: dict[asyncio.Future[None], None] = {}
        self._is_syncing = False  # true from submitting a sync until the loop has handled its completion
        self._sync_began: float | None = None  # start time of the sync in progress
        self.sync_wait_s: Callable[[], float] | None = None  # returns how long other I/O holds up an fsync
        # Injected sync delay: (the delay of each sync in seconds, event that interrupts the wait).
        self._delay: tuple[Iterator[float], threading.Event] | None = None
        self._sync_requests: SimpleQueue[FsyncRequest | None] = SimpleQueue()
        self._synced = 0  # RocksDB sequence number that the last sync made durable
        self._saved_sequence = 0  # the value of `_synced` last saved to the data directory
        self._saved_at = 0.0  # when `_saved_sequence` was saved
        self._free = (0, -math.inf)  # cached (the file system's free bytes, time of measurement)
        self._usage = DiskUsage(-math.inf, 0, None)
        self.limit_bytes: int | None = None  # set by a full disk fault (see `emulator.host.disk_space_limit`)
        self._cursor: Cursor | None = None  # reused by all scans until the next write
        self._tombstone_limit_factor = 1  # multiplier for the tombstone limit, raised when compaction does not help
        self._compaction_task: asyncio.Task[None] | None = None
        self._compactor: ThreadPoolExecutor | None = None
        self._start_syncer()

    @classmethod
    def open(cls, path: Path | str, kind: Kind, options: StorageOptions = StorageOptions()) -> Self:
        """Open the storage at `path`, or raise `StorageOpenError` and leave the directory unchanged."""
        directory = DataDirectory(Path(path))
        directory.acquire(kind, 2 * options.memtable_bytes)  # opening needs space to flush the WAL to SST files
        try:
            _check_manifest(directory)
            cache = rocksdict.Cache(options.cache_bytes)
            own = cls._rocksdb_options(options, cache)
            database = _open_database(directory.path, own)
            try:
                directory.check_synced(database.latest_sequence_number())
                directory.finish_upgrade()
                directory.ensure_reserve_file(options.reserve_bytes, options.low_water_bytes)
            except StorageOpenError:
                database.close()
                raise
        except BaseException:
            directory.release()
            raise
        return cls(directory, database, own, cache, options)

    @staticmethod
    def _rocksdb_options(options: StorageOptions, cache: Any) -> Any:
        return _database_options(options, cache)

    @property
    def path(self) -> Path:
        return self._directory.path

    def resize_cache(self, size: int) -> None:
        self._cache_bytes = size
        self._cache.set_capacity(size)

    # Reading

    def get(self, key: bytes) -> bytes | None:
        self._ensure_alive()
        try:
            value: bytes | None = self._database.get(key)
        except Exception as error:  # rocksdict raises bare Exception
            self._fail_and_raise(error)
        return value

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        self._ensure_alive()
        try:
            database = self._database  # RocksDB's MultiGet is slower than Get for a single key
            values: list[bytes | None] = [database.get(keys[0])] if len(keys) == 1 else database.get(keys)
        except Exception as error:  # rocksdict raises bare Exception
            self._fail_and_raise(error)
        return values

    def scan(
        self,
        start: bytes,
        end: bytes | None,
        limit: int,
        *,
        reverse: bool = False,
        keys_only: bool = False,
        may_stop: bool = False,
    ) -> list[Pair]:
        """Return up to `limit` pairs in [start, end), descending if `reverse`. An `end` of None is unbounded.

        With `may_stop`, raise `TooManyTombstones` instead of blocking the event loop on a long run of tombstones.
        """
        self._ensure_alive()
        wanted = CursorRange(start, end, limit, reverse)
        try:
            if self._cursor is None:
                self._cursor = Cursor(self._database, None, _CACHED_CURSOR_MAX_TOMBSTONES)
            try:
                return self._cursor.read(wanted, keys_only=keys_only)
            except TooManyTombstones:
                # The tombstones may lie after the range. A bounded cursor avoids them, but costs more to create.
                cursor = Cursor(self._database, end, self._tombstone_limit(reverse) if may_stop else 0)
                return cursor.read(wanted, keys_only=keys_only)
        except TooManyTombstones:
            raise
        except Exception as error:  # rocksdict raises bare Exception
            self._fail_and_raise(error)

    def view(self, end: bytes | None = None, *, reverse: bool = False, may_stop: bool = False) -> StorageSnapshot:
        """Return a snapshot for reading keys below `end`. See `scan` for `may_stop`."""
        self._ensure_alive()
        try:
            return StorageSnapshot(
                self._database, self._fail_and_raise, end, self._tombstone_limit(reverse) if may_stop else 0
            )
        except Exception as error:  # rocksdict raises bare Exception
            self._fail_and_raise(error)

    def _tombstone_limit(self, reverse: bool) -> int:
        return (_MAX_TOMBSTONES_REVERSE if reverse else _MAX_TOMBSTONES) * self._tombstone_limit_factor

    async def read_with_compaction(self, read: Callable[..., Awaitable[Value]], *arguments: object) -> Value:
        """Return the result of `read`. Whenever it hits too many tombstones, compact that range and retry."""
        while True:
            try:
                return await read(*arguments)
            except TooManyTombstones as marks:
                if (
                    self._compaction_task is None
                ):  # run one compaction at a time, since it may unblock other readers too
                    self._compaction_task = asyncio.get_running_loop().create_task(self._compact_tombstones(marks))
                await asyncio.shield(self._compaction_task)

    async def _compact_tombstones(self, marks: TooManyTombstones) -> None:
        try:
            await self.compact(marks.start, marks.end)
            try:
                # Test whether compaction helped. Use the lower tombstone limit of reverse scans in both directions,
                # because a reverse scan may also read forwards.
                with contextlib.closing(self.view(marks.end, reverse=True, may_stop=True)) as view:
                    view.scan(marks.start, marks.end, 1, reverse=marks.reverse)
                self._tombstone_limit_factor = 1
            except TooManyTombstones:  # an open snapshot pins the tombstones, so raise the limit for the retry
                self._tombstone_limit_factor *= 4
        finally:
            self._compaction_task = None

    async def compact(self, start: bytes | None = None, end: bytes | None = None) -> None:
        """Compact a key range on a worker thread, without holding the GIL."""
        self._ensure_alive()
        if self._compactor is None:
            self._compactor = ThreadPoolExecutor(1, "storage-compact")
        options = rocksdict.CompactOptions()
        # Without this, an SST file that covers the whole range just moves down a level and keeps its tombstones.
        options.set_bottommost_level_compaction(rocksdict.BottommostLevelCompaction.force_optimized())
        self._cursor = None  # the cached cursor would pin the old SST files
        loop, compact = asyncio.get_running_loop(), self._database.compact_range
        await loop.run_in_executor(self._compactor, compact, start, end, options)
        self._cursor = None  # a cursor created during compaction still reads the old SST files

    # Writing

    def write(self, batch: Batch, *, lazily: bool = False) -> None:
        """Write a batch. It is readable immediately; use `when_durable` to wait until it is persisted.

        With `lazily`, the batch does not trigger an fsync and `when_durable` does not wait for it. All batches share
        one WAL, so a lazy batch becomes durable no later than the next non-lazy batch.
        """
        self._ensure_alive()
        if self.on_write is not None:
            self.on_write(batch.raw.size_in_bytes())
        try:
            self._write_to_database(batch.raw)
        except Exception as error:  # rocksdict raises bare Exception
            self._fail_and_raise(error)
        self.changes += 1
        self._cursor = None
        if not lazily:
            self._written += 1

    def _write_to_database(self, raw_batch: Any) -> None:
        self._database.write(raw_batch)

    def when_durable(self, call: Callable[[], None]) -> None:
        """Run `call` on the event loop once all batches written so far are durable, unless the fsync fails."""
        self._ensure_alive()
        loop = self._loop
        if loop is None:
            loop = self._loop = asyncio.get_running_loop()
        if self._durable == self._written and not self._waiting and not self._is_syncing:
            loop.call_soon(call)
            return
        self._waiting.append(call)
        if len(self._waiting) == 1 and not self._is_syncing:
            # Defer the sync, so that all writes in this loop iteration share it.
            loop.call_soon(self._sync_pending_writes)

    async def wait_durable(self) -> None:
        """Wait until all batches written so far are durable. Raises `StorageFailed` if the storage fails first."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._futures[future] = None
        future.add_done_callback(self._futures.pop)
        self.when_durable(lambda: None if future.done() else future.set_result(None))
        await future

    def sync(self) -> None:
        """Block until all batches are durable. Intended for startup, before the member serves requests."""
        self._ensure_alive()
        written = self._written
        try:
            self._sync_once()
            self._save_sync_position()
        except Exception as error:  # rocksdict raises bare Exception
            self._fail_and_raise(error)
        self._durable = max(self._durable, written)

    def delay_syncs(self, delay_s: float) -> None:
        """Delay every future background fsync by `delay_s`, which on the standard host is only the mean.

        An fsync held up by the previous delay proceeds at once.
        """
        before, self._delay = self._delay, (self._sync_delays(delay_s), threading.Event()) if delay_s else None
        if before is not None:
            before[1].set()

    def _sync_delays(self, delay_s: float) -> Iterator[float]:
        if not self._has_standard_disk:
            return repeat(delay_s)
        load, draw = Fluctuation(SLOW_DISK_AMPLITUDE, self._now()), environment.random().random
        variable_s = (1 - MIN_DELAY_SHARE) * delay_s
        varying = (delay_s - variable_s + variable_s * load.at(self._now()) * (0.5 + draw()) for _ in repeat(None))
        return chain((delay_s,), varying)  # the fault measures its effect with the first sync

    @property
    def sync_elapsed_s(self) -> float:
        """How long the current sync has been running, or 0 if none is running."""
        began = self._sync_began
        return 0.0 if began is None else self._now() - began

    # Disk space

    @property
    def capacity(self) -> int:
        disk = self._disk_bytes()
        return min(disk, self._options.capacity_bytes) if self._options.capacity_bytes else disk

    @property
    def measured_usage(self) -> DiskUsage:
        """The latest measurement, which is up to `USAGE_INTERVAL_S` old."""
        if self._now() - self._usage.at >= USAGE_INTERVAL_S:
            self.measure_usage()
        return self._usage

    def measure_usage(self) -> None:
        """Measure the disk usage now. The next measurement follows after `USAGE_INTERVAL_S`."""
        taken, used = self._snapshot_bytes(), self.used_bytes + self._options.preallocated_bytes
        # A standard disk is always measured, or a store with a space limit would stand out by its slower updates.
        is_measured = taken or self._options.capacity_bytes or self._has_standard_disk
        capacity = self.capacity - taken if is_measured else None
        limits = [limit for limit in (capacity, self.limit_bytes) if limit is not None]
        self._usage = DiskUsage(self._now(), used, max(0, min(limits) - used) if limits else None)

    @property
    def available_bytes(self) -> int:
        """Free space in bytes. The file system is checked far more often than TiKV does, to keep it from filling up."""
        now = self._now()
        if now - self._free[1] > _SPACE_AGE_S:
            self._free = (self._free_bytes(), now)
        room = self.measured_usage.room_bytes
        return self._free[0] if room is None else min(self._free[0], room)

    @property
    def used_bytes(self) -> int:
        return _directory_size(self._directory.path / _DATABASE)

    def _snapshot_bytes(self) -> int:
        return _directory_size(self._directory.path / _SNAPSHOTS)

    def disk_space(self) -> tuple[int, int]:
        """Return the size of the data's file system and its free space, in bytes."""
        return self._disk_bytes(), self._free_bytes()

    def _disk_bytes(self) -> int:
        if self._has_standard_disk:
            return standard_host.DISK_BYTES
        space = os.statvfs(self._directory.path)
        return space.f_frsize * space.f_blocks

    def _free_bytes(self) -> int:
        if self._has_standard_disk:
            return max(0, standard_host.DISK_BYTES - self.used_bytes)
        return free_bytes(self._directory.path)

    def is_full(self) -> bool:
        """True if free space is below half the low-water mark, in which case all writes must be rejected."""
        return self.available_bytes < self._options.low_water_bytes // 2

    def is_almost_full(self) -> bool:
        """True if free space is so low that the member should reject writes that add data."""
        return self.available_bytes < self._options.low_water_bytes

    # RocksDB statistics and properties

    def statistics(self) -> str:
        """Return RocksDB's statistics, one per line, or "" unless `has_statistics` is set."""
        return self._db_options.get_statistics() or ""

    def int_property(self, name: str) -> int:
        """Return the value of an integer RocksDB property."""
        self._ensure_alive()
        return int(self._database.property_int_value(name) or self._database.property_value(name) or 0)

    # Shutdown and failure handling

    @property
    def failure(self) -> StorageFailed | None:
        return self._failure

    def close(self) -> None:
        """Sync and close the database, and unlock the directory.

        Pending `when_durable` callbacks are not called. If the storage has failed, the sync is skipped.
        """
        if self._closed:
            return
        self._closed = True
        self._cursor = None
        self._stop_syncer()
        if self._compactor is not None:
            self._compactor.shutdown()
        try:
            if self._failure is None:
                self._sync_once()
                self._save_sync_position()
                self._database.close()
            else:
                # RocksDB's final flush will fail too, with the error that was already reported.
                with contextlib.suppress(Exception):
                    self._database.close()
        finally:
            self._directory.release()

    def _ensure_alive(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._closed:
            raise RuntimeError("the storage is closed")

    def _fail_and_raise(self, error: Exception) -> NoReturn:
        raise self._fail(error) from error

    def _fail(self, error: Exception) -> StorageFailed:
        """Mark the storage as failed. Safe to call from any thread; callbacks run on the event loop's thread."""
        if self._failure is None:
            self._failure = to_storage_failure(error, self._directory.path)
            if threading.get_ident() == self._loop_thread_id:
                self._notify_failure(self._failure)
            else:
                self._call_in_loop(self._notify_failure, self._failure)
        return self._failure

    def _notify_failure(self, failure: StorageFailed) -> None:
        self._waiting.clear()
        for future in tuple(self._futures):
            if not future.done():
                future.set_exception(failure)
        self.on_failure(failure)

    # Group commit: the loop submits all waiting callbacks to the syncer thread as one request, and waits for that
    # request to complete before submitting the next.

    def _sync_pending_writes(self) -> None:
        if self._is_syncing or not self._waiting or self._failure is not None or self._closed:
            return
        self._is_syncing = True
        self._submit_sync((self._written, self._waiting))
        self._waiting = []

    def _start_syncer(self) -> None:
        self._syncer = threading.Thread(target=self._sync_forever, name="storage-sync", daemon=True)
        self._syncer.start()

    def _submit_sync(self, order: FsyncRequest) -> None:
        self._sync_requests.put(order)

    def _stop_syncer(self) -> None:
        self.delay_syncs(0)
        self._sync_requests.put(None)
        self._syncer.join()

    def _sync_forever(self) -> None:
        """Run the syncer thread's main loop.

        After each sync, notify the event loop before saving the sequence number. Every system call releases the GIL,
        and reacquiring the GIL from a busy event loop would delay the notification.
        """
        try:
            while (order := self._next_sync_request()) is not None:
                began = self._sync_began = time.monotonic()
                if (delay := self._delay) is not None:
                    delay[1].wait(min(next(delay[0]), threading.TIMEOUT_MAX))
                if self.sync_wait_s is not None:
                    time.sleep(self.sync_wait_s())
                self._sync_once()
                self._call_in_loop(self._on_sync_done, time.monotonic() - began, *order)
        except Exception as error:  # rocksdict raises bare Exception
            self._fail(error)

    def _next_sync_request(self) -> FsyncRequest | None:
        """Wait for the next sync request. While idle, save the synced sequence number and the MANIFEST's length."""
        if self._saved_sequence != self._synced:
            due_s = self._saved_at + _SAVE_INTERVAL_S - time.monotonic()
            with contextlib.suppress(Empty):
                return self._sync_requests.get(timeout=max(0.0, due_s))
            self._save_sync_position()
            is_growing = True
            while is_growing:
                with contextlib.suppress(Empty):
                    return self._sync_requests.get(timeout=_MANIFEST_POLL_S)
                is_growing = self._sync_manifest()
        return self._sync_requests.get()

    def _call_in_loop(self, call: Callable[..., object], *arguments: object) -> None:
        if self._loop is None:  # no loop is known yet; the next call to the storage will raise the failure
            return
        with contextlib.suppress(RuntimeError):  # the loop is already closed
            self._loop.call_soon_threadsafe(call, *arguments)

    def _on_sync_done(self, took_s: float, written: int, calls: list[Callable[[], None]]) -> None:
        self._sync_began = None
        self.on_sync(took_s)
        if took_s >= SLOW_SYNC_S:
            self.on_slow_sync(took_s)
        self._run_durable_callbacks(written, calls)

    def _run_durable_callbacks(self, written: int, calls: list[Callable[[], None]]) -> None:
        self._is_syncing = False
        if self._failure is not None or self._closed:
            return
        assert self._loop is not None
        self._durable = max(self._durable, written)
        for call in calls:
            self._loop.call_soon(call)  # scheduled separately, so that an exception does not skip the others
        if self._waiting:
            self._loop.call_soon(
                self._sync_pending_writes
            )  # runs after the callbacks, so their writes share the next sync

    def _sync_once(self) -> None:
        """Fsync the WAL. Both the event loop's thread and the syncer thread call this.

        The sequence number and WAL sizes are read before the fsync, so that they describe only durable data.
        """
        sequence = self._database.latest_sequence_number()
        observer = self._options.on_synced
        lengths = _wal_sizes(self._directory.path / _DATABASE) if observer is not None else {}
        self._database.flush_wal(True)
        if observer is not None:
            observer(lengths)
        self._synced = sequence

    def _save_sync_position(self) -> None:
        self._directory.save_synced_sequence(self._synced)
        self._sync_manifest()
        self._saved_sequence, self._saved_at = self._synced, time.monotonic()

    def _sync_manifest(self) -> bool:
        """If the MANIFEST has grown, fsync it, record its new length and return True.

        The MANIFEST grows with every flush and compaction.
        """
        if self._manifest is None or not self._manifest.exists():  # RocksDB may switch to a new MANIFEST
            self._manifest = _current_manifest(self._directory.path / _DATABASE)
        with self._manifest.open("rb") as file:
            length = os.fstat(file.fileno()).st_size
            if length == self._manifest_length:
                return False
            os.fsync(file.fileno())
        self._directory.save_manifest_position(_manifest_number(self._manifest), length)
        self._manifest_length = length
        return True


class RaftLog:
    """Persists one Raft group's log and hard state. Call `load` once before any other method."""

    def __init__(self, storage: Storage, group: int) -> None:
        self._storage = storage
        self._prefix = b"\x01" + group.to_bytes(8, "big")
        self._hard_state_key = self._prefix + b"h"
        self._start_key = self._prefix + b"s"
        self._entry_prefix = self._prefix + b"e"
        self._first = 1  # index of the first stored entry; `_last + 1` if the log is empty
        self._last = 0

    def load(self) -> LoadedLog:
        storage = self._storage
        try:
            hard_state = storage.get(self._hard_state_key)
            start = storage.get(self._start_key)
            index, term = raft_codec.decode_position(start) if start is not None else (0, 0)
            pairs = storage.scan(self._entry_key(index + 1), self._prefix + b"f", 1 << 40)
            entries = tuple(raft_codec.decode_entry(record) for _, record in pairs)
            for position, entry in enumerate(entries, index + 1):
                if entry.index != position:
                    raise raft_codec.MalformedRecord(f"log entry {position} is missing; found {entry.index} instead")
            state = raft_codec.decode_hard_state(hard_state) if hard_state is not None else HardState()
        except raft_codec.MalformedRecord as error:
            raise storage._fail(error) from error
        self._first, self._last = index + 1, index + len(entries)
        return LoadedLog(state, entries, index, term)

    def stage(self, batch: Batch, ready: Ready) -> None:
        """Add the parts of `ready` that must be persisted to the batch: hard state, snapshot position and entries."""
        if ready.hard_state is not None:
            batch.put(self._hard_state_key, raft_codec.encode_hard_state(ready.hard_state))
        if ready.snapshot is not None:
            self._delete_entries(batch, self._first, self._last)
            batch.put(self._start_key, raft_codec.encode_position(ready.snapshot.index, ready.snapshot.term))
            self._first, self._last = ready.snapshot.index + 1, ready.snapshot.index
        if not ready.entries:
            return
        first, last = ready.entries[0].index, ready.entries[-1].index
        if not self._first <= first <= self._last + 1:
            raise ValueError(f"entries from {first} are not contiguous with a log of {self._first} to {self._last}")
        for entry in ready.entries:
            batch.put(self._entry_key(entry.index), raft_codec.encode_entry(entry))
        if last < self._last:  # the overwritten log extended beyond the new entries
            self._delete_entries(batch, last + 1, self._last)
        self._last = last

    def compact(self, batch: Batch, upto: int) -> None:
        """Delete the entries up to and including index `upto`, which must already have been written."""
        if upto < self._first:
            return
        record = self._storage.get(self._entry_key(upto))
        if record is None:
            raise ValueError(f"cannot compact up to {upto}: the log is {self._first} to {self._last}")
        batch.put(self._start_key, raft_codec.encode_position(upto, raft_codec.decode_entry(record).term))
        # Delete entries individually, because a range tombstone would slow down every later read.
        self._delete_entries(batch, self._first, upto)
        self._first = upto + 1

    def destroy(self, batch: Batch) -> None:
        """Delete the group's entire log and hard state."""
        batch.delete_range(self._prefix, self._prefix + b"\xff")
        self._first, self._last = 1, 0

    def _entry_key(self, index: int) -> bytes:
        return self._entry_prefix + index.to_bytes(8, "big")

    def _delete_entries(self, batch: Batch, first: int, last: int) -> None:
        for index in range(first, last + 1):
            batch.delete(self._entry_key(index))


def _ignore(event: object) -> None:
    """The default callback, which does nothing. Storage errors still reach the caller as exceptions."""


def _wal_sizes(database: Path) -> dict[str, int]:
    lengths = {}
    for file in os.scandir(database):
        if file.name.endswith(".log"):
            with contextlib.suppress(FileNotFoundError):  # RocksDB deleted this WAL after flushing it
                lengths[file.name] = file.stat().st_size
    return lengths


def _current_manifest(database: Path) -> Path:
    """Return the path of the active MANIFEST. Raises ValueError if the CURRENT file does not point to one."""
    name = (database / "CURRENT").read_text(encoding="ascii").strip()
    if not name.startswith("MANIFEST-"):
        raise ValueError(f"CURRENT contains {name!r} instead of a MANIFEST file name")
    return database / name


def _manifest_number(manifest: Path) -> int:
    return int(manifest.name.partition("-")[2])


def _check_manifest(directory: DataDirectory) -> None:
    """Reject a database whose MANIFEST has lost durable records. RocksDB would open it with SST files missing."""
    noted, database = directory.load_manifest_position(), directory.path / _DATABASE
    if noted is None:
        return
    try:
        manifest = _current_manifest(database)
        number, (noted_number, length) = _manifest_number(manifest), noted
        if number < noted_number or (number == noted_number and intact_length(manifest) < length):
            raise ValueError(f"{manifest.name} is damaged")
    except (OSError, ValueError) as error:  # also covers missing files and decoding errors
        damage = ValueError(str(error)) if isinstance(error, FileNotFoundError) else error
        raise to_open_error(damage, directory.path) from error


def _open_database(path: Path, own: Any) -> Any:
    _handle_log_corruption(path)
    try:
        return rocksdict.Rdict(str(path / _DATABASE), own)
    except Exception as error:  # rocksdict raises bare Exception
        raise to_open_error(error, path) from error


def _handle_log_corruption(path: Path) -> None:
    """Handle log corruption that RocksDB would hang on or overlook, before opening the database.

    A damaged WAL is truncated where the damage starts and all later WALs are emptied, so that no write is recovered
    without the writes before it. `Storage.open` then checks whether acknowledged writes were lost. A damaged MANIFEST
    raises `StorageOpenError`.
    """
    try:
        is_cut = False
        for log in sorted((path / _DATABASE).glob("*.log")):  # names are zero-padded, so this is numeric order
            if (place := 0 if is_cut else find_truncation_offset(log)) is not None:
                os.truncate(log, place)
                is_cut = True
        for manifest in (path / _DATABASE).glob("MANIFEST-*"):
            if find_recyclable_header(manifest) is not None:
                raise ValueError(f"the manifest {manifest.name} is damaged")
    except (OSError, ValueError) as error:
        raise to_open_error(error, path) from error


def _database_options(options: StorageOptions, cache: Any) -> Any:
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_bloom_filter(10, False)
    database = rocksdict.Options(raw_mode=True)  # otherwise values are pickled
    database.create_if_missing(True)
    database.set_block_based_table_factory(table)
    database.set_write_buffer_size(options.memtable_bytes)
    database.set_max_write_buffer_number(4)  # so that writes do not stall while a memtable is being flushed
    database.set_target_file_size_base(options.memtable_bytes)
    database.set_max_bytes_for_level_base(8 * options.memtable_bytes)
    database.set_max_background_jobs(2)
    database.set_bytes_per_sync(_MIB)  # keeps the final fsync of an SST file short
    database.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    database.set_keep_log_file_num(2)
    database.set_max_log_file_size(_MIB)
    database.set_stats_dump_period_sec(0)
    database.set_stats_persist_period_sec(0)
    if options.has_statistics:
        database.enable_statistics()
    return database


def _directory_size(directory: Path) -> int:
    used = 0
    with contextlib.suppress(FileNotFoundError), os.scandir(directory) as files:
        for file in files:
            with contextlib.suppress(FileNotFoundError):  # RocksDB may delete a file at any time
                used += file.stat().st_size
    return used
