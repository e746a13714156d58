"""A member's data directory: its identity record, lock file and reserved disk space.

- A non-empty directory without an identity record is never modified. The identity record holds the member's kind and
  the on-disk format version. It is written atomically, before the database is created.
- An flock keeps other processes out and is released when its owner exits. The lock file holds the owner's pid for use
  in error messages.
- Every error gives the cause and a suggested fix.
- A directory in an older format is upgraded after its database has been opened. The caller first migrates any data
  that needs it (see `emulator.version`), and the identity record is updated last.
- A reserve file sets space aside in case the disk fills up. The file is deleted only if there is too little free
  space to open the database.

This module does not look inside the database, and never repairs or deletes data.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import struct
import zlib
from enum import Enum
from pathlib import Path
from typing import Literal

from drillyard.emulator.version import ON_DISK_FORMAT
from drillyard.system import environment

Kind = Literal["pd", "tikv"]

_IDENTITY_FILE = "drillyard.json"
_LOCK_FILE = "drillyard.lock"
_SYNCED_FILE = "drillyard.synced"
_RESERVE_FILE = "drillyard.reserve"
_MIB = 1 << 20
_SYNCED_RECORD = struct.Struct(">QI")  # sequence number, crc32 of its eight bytes
_MANIFEST_RECORD = struct.Struct(">QQI")  # number and length of the MANIFEST, crc32 of both
_MANIFEST_RECORD_OFFSET = 16  # offset of the MANIFEST record in the `_SYNCED_FILE` file


class StorageProblem(Enum):
    """The reason why the storage could not be opened, or failed while open."""

    FOREIGN = "foreign directory"
    OTHER_KIND = "another kind of member"
    NEWER_FORMAT = "newer format"
    CORRUPTED = "corrupted"
    IN_USE = "in use"
    NOT_WRITABLE = "not writable"
    DISK_FULL = "disk full"
    BROKEN_DISK = "input/output error"


class StorageOpenError(Exception):
    """Raised when the data directory cannot be opened. Carries the cause and a suggested fix."""

    def __init__(self, cause: StorageProblem, reason: str, fix: str) -> None:
        super().__init__(f"{reason}; {fix}")
        self.cause = cause
        self.reason = reason
        self.fix = fix


class StorageFailed(Exception):
    """Raised when the storage fails while open. The storage is unusable afterwards."""

    def __init__(self, cause: StorageProblem, reason: str, fix: str) -> None:
        super().__init__(f"{reason}; {fix}")
        self.cause = cause
        self.reason = reason
        self.fix = fix


_FIXES = {
    StorageProblem.FOREIGN: "pass an empty directory as --data-dir",
    StorageProblem.OTHER_KIND: "check --data-dir: each member needs its own directory",
    StorageProblem.NEWER_FORMAT: "start it with the version that wrote it, or pass an empty directory as --data-dir",
    StorageProblem.CORRUPTED: "move the directory away and restart the member without data "
    "(first remove a PD member so that it can rejoin, or delete a store in PD)",
    StorageProblem.IN_USE: "stop that process, or pass another directory as --data-dir",
    StorageProblem.NOT_WRITABLE: "give this user write permission, or pass another directory as --data-dir",
    StorageProblem.DISK_FULL: "free some space on that disk and restart the member",
    StorageProblem.BROKEN_DISK: "check the kernel log for disk errors, then restart the member",
}
_DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_ROCKSDB_ERROR_CAUSES = (  # substrings of RocksDB error messages; the first match wins
    ("No space left on device", StorageProblem.DISK_FULL),
    ("Disk quota exceeded", StorageProblem.DISK_FULL),
    ("File too large", StorageProblem.DISK_FULL),
    ("Out of space", StorageProblem.DISK_FULL),
    ("lock hold by current process", StorageProblem.IN_USE),
    ("While lock file", StorageProblem.IN_USE),
    ("Read-only file system", StorageProblem.NOT_WRITABLE),
    ("Permission denied", StorageProblem.NOT_WRITABLE),
    ("Corruption", StorageProblem.CORRUPTED),
)


class DataDirectory:
    """A member's data directory, which is locked between `acquire` and `release`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.reserve_released = False
        self.found_format = ON_DISK_FORMAT
        self._kind: Kind = "pd"
        self._lock_fd: int | None = None
        self._synced_fd: int | None = None

    def acquire(self, kind: Kind, needed_bytes: int) -> None:
        """Lock the directory and verify its identity record. On failure, unlock it and raise `StorageOpenError`."""
        try:
            self._ensure_directory()
            self._reject_unknown_contents()
            self._take_lock()
            self._ensure_free_space(needed_bytes)
            self._check_identity(kind)
            if kind == "pd":  # TiDB Operator checks for this etcd directory to detect that PD has run before
                (self.path / "member" / "wal").mkdir(parents=True, exist_ok=True)
            self._synced_fd = os.open(self.path / _SYNCED_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            self.release()
            raise to_open_error(error, self.path) from error
        except StorageOpenError:
            self.release()
            raise

    def finish_upgrade(self) -> None:
        """Mark an upgraded directory with the current on-disk format. Older releases can then no longer open it."""
        if self.found_format == ON_DISK_FORMAT:
            return
        try:
            self._write_identity(self.path / _IDENTITY_FILE, self._kind)
        except OSError as error:
            raise to_open_error(error, self.path) from error

    def release(self) -> None:
        for descriptor in (self._synced_fd, self._lock_fd):
            if descriptor is not None:
                os.close(descriptor)
        self._synced_fd = self._lock_fd = None

    def save_synced_sequence(self, sequence: int) -> None:
        """Record the last durable sequence number. The record is not fsynced, so power loss may leave it stale."""
        number = sequence.to_bytes(8, "big")
        assert self._synced_fd is not None
        os.pwrite(self._synced_fd, _SYNCED_RECORD.pack(sequence, zlib.crc32(number)), 0)

    def save_manifest_position(self, number: int, length: int) -> None:
        """Record the MANIFEST's file number and how many of its bytes are durable."""
        assert self._synced_fd is not None
        fields = _MANIFEST_RECORD.pack(number, length, 0)[:16]
        os.pwrite(self._synced_fd, fields + struct.pack(">I", zlib.crc32(fields)), _MANIFEST_RECORD_OFFSET)

    def load_manifest_position(self) -> tuple[int, int] | None:
        assert self._synced_fd is not None
        record = os.pread(self._synced_fd, _MANIFEST_RECORD.size, _MANIFEST_RECORD_OFFSET)
        if len(record) != _MANIFEST_RECORD.size:
            return None
        number, length, checksum = _MANIFEST_RECORD.unpack(record)
        return (number, length) if zlib.crc32(record[:16]) == checksum else None

    def check_synced(self, recovered: int) -> None:
        """Raise `StorageOpenError` if durable writes were lost.

        That is the case if RocksDB's sequence number after opening (`recovered`) is below the last one recorded as
        durable.
        """
        assert self._synced_fd is not None
        record = os.pread(self._synced_fd, _SYNCED_RECORD.size, 0)
        if len(record) != _SYNCED_RECORD.size:
            return
        sequence, checksum = _SYNCED_RECORD.unpack(record)
        if zlib.crc32(sequence.to_bytes(8, "big")) != checksum or recovered >= sequence:
            return
        raise StorageOpenError(
            StorageProblem.CORRUPTED,
            f"{self.path} has lost acknowledged writes: its log ends at {recovered}, but was durable up to {sequence}",
            _FIXES[StorageProblem.CORRUPTED],
        )

    def ensure_reserve_file(self, size: int, margin: int) -> None:
        """Create the file that reserves disk space, provided that at least `margin` bytes would remain free.

        If there is too little space, the member tries again the next time it starts.
        """
        reserve = self.path / _RESERVE_FILE
        if size == 0 or (reserve.exists() and reserve.stat().st_size == size):
            return
        if free_bytes(self.path) < size + margin:
            return
        try:
            _allocate_file(reserve, size)
        except OSError as error:
            reserve.unlink(missing_ok=True)
            if error.errno not in _DISK_FULL_ERRNOS:
                raise to_open_error(error, self.path) from error

    def _ensure_directory(self) -> None:
        if not self.path.exists():
            self.path.mkdir(mode=0o700, parents=True)
        if not self.path.is_dir():
            raise StorageOpenError(
                StorageProblem.FOREIGN, f"{self.path} is not a directory", _FIXES[StorageProblem.FOREIGN]
            )

    def _reject_unknown_contents(self) -> None:
        names = {entry.name for entry in os.scandir(self.path)}
        if _IDENTITY_FILE in names:
            return
        unknown_files = sorted(names - {_LOCK_FILE, _IDENTITY_FILE + ".new", "lost+found"})
        if unknown_files:
            some = ", ".join(unknown_files[:3])
            raise StorageOpenError(
                StorageProblem.FOREIGN,
                f"{self.path} is not empty and is not an emulated member's data directory (it holds {some})",
                _FIXES[StorageProblem.FOREIGN],
            )

    def _take_lock(self) -> None:
        lock = os.open(self.path / _LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._lock_fd = lock
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise
            owner = os.pread(lock, 32, 0).decode("ascii", "replace").strip() or "unknown"
            raise StorageOpenError(
                StorageProblem.IN_USE, f"{self.path} is in use by pid {owner}", _FIXES[StorageProblem.IN_USE]
            ) from error
        self.path.chmod(0o700)
        with contextlib.suppress(OSError):  # the pid is only informational, so ignore a full disk here
            os.ftruncate(lock, 0)
            os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)

    def _ensure_free_space(self, needed: int) -> None:
        reserve = self.path / _RESERVE_FILE
        if free_bytes(self.path) < needed and reserve.exists():
            reserve.unlink()
            self.reserve_released = True
        if (available := free_bytes(self.path)) < needed:
            raise StorageOpenError(
                StorageProblem.DISK_FULL,
                f"the disk under {self.path} is full: {available:,} bytes are free, and {needed:,} are needed to open",
                _FIXES[StorageProblem.DISK_FULL],
            )

    def _check_identity(self, kind: Kind) -> None:
        file = self.path / _IDENTITY_FILE
        self._kind = kind
        if not file.exists():
            self._write_identity(file, kind)
            return
        try:
            identity = json.loads(file.read_bytes())
            found_kind, found_format = str(identity["kind"]), int(identity["format"])
        except (ValueError, KeyError, TypeError) as error:
            raise StorageOpenError(
                StorageProblem.CORRUPTED, f"the identity record {file} cannot be read", _FIXES[StorageProblem.CORRUPTED]
            ) from error
        if found_format > ON_DISK_FORMAT:
            raise StorageOpenError(
                StorageProblem.NEWER_FORMAT,
                f"{self.path} has on-disk format {found_format}; this version reads up to {ON_DISK_FORMAT}",
                _FIXES[StorageProblem.NEWER_FORMAT],
            )
        if found_kind != kind:
            raise StorageOpenError(
                StorageProblem.OTHER_KIND,
                f"{self.path} holds the data of a {found_kind} member, and this is {kind}",
                _FIXES[StorageProblem.OTHER_KIND],
            )
        self.found_format = found_format

    def _write_identity(self, file: Path, kind: Kind) -> None:
        """Write the identity record atomically, so that a new directory still counts as empty if the write crashes."""
        fresh = file.with_name(file.name + ".new")
        with fresh.open("w") as out:
            json.dump({"kind": kind, "format": ON_DISK_FORMAT}, out)
            out.flush()
            environment.current().fsync(out.fileno())
        fresh.rename(file)
        parent = os.open(self.path, os.O_RDONLY)
        try:
            environment.current().fsync(parent)
        finally:
            os.close(parent)


def classify_storage_error(error: Exception) -> StorageProblem:
    if isinstance(error, ValueError):  # a malformed record
        return StorageProblem.CORRUPTED
    if isinstance(error, OSError):
        if error.errno in _DISK_FULL_ERRNOS:
            return StorageProblem.DISK_FULL
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            return StorageProblem.NOT_WRITABLE
        return StorageProblem.BROKEN_DISK
    text = str(error)
    return next((cause for sign, cause in _ROCKSDB_ERROR_CAUSES if sign in text), StorageProblem.BROKEN_DISK)


def to_open_error(error: Exception, path: Path) -> StorageOpenError:
    cause = classify_storage_error(error)
    return StorageOpenError(cause, f"{path} cannot be opened ({cause.value}): {error}", _FIXES[cause])


def to_storage_failure(error: Exception, path: Path) -> StorageFailed:
    cause = classify_storage_error(error)
    return StorageFailed(cause, f"the storage in {path} failed ({cause.value}): {error}", _FIXES[cause])


def free_bytes(path: Path) -> int:
    space = os.statvfs(path)
    return space.f_frsize * space.f_bavail


def _allocate_file(file: Path, size: int) -> None:
    """Create a non-sparse file of `size` bytes."""
    with file.open("wb") as out:
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(out.fileno(), 0, size)
            return
        for _ in range(0, size, _MIB):  # macOS
            out.write(b"\0" * _MIB)
        out.truncate(size)
