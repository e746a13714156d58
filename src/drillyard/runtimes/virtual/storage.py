"""RocksDB storage on a simulated disk, independent of real disk timing and RocksDB's background threads.

- An fsync is simulated with a timer.
- Flushes and compactions run synchronously once enough data has been written.
- Disk usage is the size of the key-value pairs at the last compaction, plus all batches written since.
- Block cache usage is estimated from the bytes read.
- Killing a member loses no writes, just as a real process's writes survive in the page cache. Its database is closed
  cleanly, so RocksDB's write-ahead log is not needed and is switched off.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import msgspec
import rocksdict

from drillyard.emulator.host.data_directory import Kind
from drillyard.emulator.host.fluctuation import Fluctuation
from drillyard.emulator.host.storage import Batch, FsyncRequest, Storage, StorageOptions
from drillyard.runtimes.data_dirs import DirectoryUsage
from drillyard.system import environment

MIN_SYNC_S, SYNC_SPREAD_S = 0.001, 0.001  # the fsync latency is sampled for each call, and scaled by the disk's load
LOAD_AMPLITUDE = 0.4
BYTES_PER_S = 200e6
MAX_HELD_BATCHES = 32
USAGE_FILE = "USE"  # stores a data directory's simulated usage, because file timestamps are in real time
_CACHE = "rocksdb.block-cache-usage"  # simulated, because RocksDB's value includes allocator overhead


class VirtualStorage(Storage):
    @classmethod
    def open(cls, path: Path | str, kind: Kind, options: StorageOptions = StorageOptions()) -> Self:
        for info_log in Path(path).glob("*/LOG"):  # RocksDB would rename it after the real time, which operators see
            info_log.unlink()
        return super().open(path, kind, options)

    @staticmethod
    def options_for(options: StorageOptions) -> StorageOptions:
        return msgspec.structs.replace(options, reserve_bytes=0, has_statistics=False)

    @staticmethod
    def _rocksdb_options(options: StorageOptions, cache: Any) -> Any:
        own = Storage._rocksdb_options(options, cache)
        own.set_write_buffer_size(64 * options.memtable_bytes)  # large enough never to trigger a flush
        own.set_arena_block_size(1 << 18)
        own.set_disable_auto_compactions(True)
        own.set_max_file_opening_threads(1)
        own.set_manifest_preallocation_size(0)
        own.set_max_log_file_size(0)  # never rotate the info log; see `open`
        return own

    def _start_syncer(self) -> None:
        self._environment = environment.current()
        self._host = asyncio.get_running_loop()
        without_wal: Any = rocksdict.WriteOptions()
        without_wal.disable_wal = True
        self._database.set_write_options(without_wal)
        self._load = Fluctuation(LOAD_AMPLITUDE, self._now())
        self._delays_s: Iterator[float] | None = None
        self._delayed: tuple[asyncio.TimerHandle, FsyncRequest] | None = None
        self._unsynced_bytes = self._read_bytes = 0
        self._count_pairs()
        self._changed_at = self._environment.now()
        before = read_saved_usage(self._directory.path)
        self._oldest_at = before.oldest_at if before else self._changed_at

    def _stop_syncer(self) -> None:
        with suppress(OSError):  # the directory was removed
            (self._directory.path / USAGE_FILE).write_bytes(msgspec.json.encode(self.usage))

    def write(self, batch: Batch, *, lazily: bool = False) -> None:
        size = batch.raw.size_in_bytes()
        super().write(batch, lazily=lazily)
        self._unsynced_bytes += size
        self._batch_bytes += size
        self._changed_at = self._environment.now()
        if self._batch_bytes > max(self._options.memtable_bytes, self._pair_bytes):
            self._database.compact_range(None, None)
            self._count_pairs()

    def _write_to_database(self, raw_batch: Any) -> None:
        """Hold the batch back until the database is next used. Several writes in a row cost little more than one."""
        self._held_batches.append(raw_batch)
        if len(self._held_batches) >= MAX_HELD_BATCHES:
            self._write_held_batches()

    def _write_held_batches(self) -> None:
        while self._held_batches:
            self._rocksdb.write(self._held_batches.popleft())

    @property
    def _database(self) -> Any:
        self._write_held_batches()
        return self._rocksdb

    @_database.setter
    def _database(self, opened: Any) -> None:
        self._rocksdb = opened
        self._held_batches: deque[Any] = deque()

    def get(self, key: bytes) -> bytes | None:
        value = super().get(key)
        self._read_bytes += len(value or b"")
        return value

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        values = super().get_many(keys)
        self._read_bytes += sum(len(value) for value in values if value)
        return values

    async def compact(self, start: bytes | None = None, end: bytes | None = None) -> None:
        self._cursor = None
        self._database.compact_range(None, None)
        self._count_pairs()

    def _count_pairs(self) -> None:
        self._pair_bytes = sum(len(key) + len(value) for key, value in self._database.items())
        self._batch_bytes = 0

    # ---- Simulated fsync ----

    def _submit_sync(self, order: FsyncRequest) -> None:
        self._sync_began = now = self._environment.monotonic()
        load = self._load.at(now)
        if self._delays_s is not None:
            self._delayed = self._host.call_later(next(self._delays_s), self._begin_sync, order, load), order
        else:
            self._begin_sync(order, load)

    def _begin_sync(self, order: FsyncRequest, load: float = 1.0) -> None:
        took_s = (MIN_SYNC_S + SYNC_SPREAD_S * self._environment.random.random()) * load
        took_s += self._unsynced_bytes / BYTES_PER_S
        if self.sync_wait_s is not None:
            took_s += self.sync_wait_s()
        self._delayed, self._unsynced_bytes = None, 0
        self._host.call_later(took_s, self._end_sync, order)

    def _end_sync(self, order: FsyncRequest) -> None:
        self._on_sync_done(self.sync_elapsed_s, *order)

    def delay_syncs(self, delay_s: float) -> None:
        self._delays_s = self._sync_delays(delay_s) if delay_s else None
        if self._delayed is not None:
            timer, order = self._delayed
            timer.cancel()
            self._begin_sync(order)

    def _sync_once(self) -> None:
        """Skip the real fsync, because power failures are not simulated."""

    def _save_sync_position(self) -> None:
        """Do nothing: the position serves to detect a truncated write-ahead log, and there is no such log."""

    # ---- Disk usage ----

    @property
    def used_bytes(self) -> int:
        return self._pair_bytes + self._batch_bytes

    def _snapshot_bytes(self) -> int:
        """Return 0: only a real server's disk is filled through its snapshot directory."""
        return 0

    def int_property(self, name: str) -> int:
        return (
            min(self._cache_bytes, self._read_bytes, self.used_bytes) if name == _CACHE else super().int_property(name)
        )

    @property
    def usage(self) -> DirectoryUsage:
        files = sum(path.is_file() for path in self.path.rglob("*"))
        return DirectoryUsage(files, self.used_bytes, self._changed_at, self._oldest_at)


def read_saved_usage(directory: Path) -> DirectoryUsage | None:
    """Return the usage recorded when the data directory was last closed, or None if there is no record."""
    try:
        return msgspec.json.decode((directory / USAGE_FILE).read_bytes(), type=DirectoryUsage)
    except FileNotFoundError:
        return None
