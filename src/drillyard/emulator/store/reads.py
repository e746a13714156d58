"""MVCC point reads and range scans at a timestamp.

A reader at timestamp T sees each key's newest put or delete committed at or before T. A lock whose transaction
started at or before T blocks the read, because the transaction may still commit at or before T. These are the
exceptions:

- The lock does not change the value (types Lock and Pessimistic).
- The lock's `min_commit_ts` is after T.
- The client knows that the transaction was rolled back or will commit after T (`MvccReader.resolved`).
- The client knows that the transaction has committed (`MvccReader.committed`). The value is then read from the lock.
- The read is at `MAX_TS` and the lock is a primary lock, so its transaction cannot have committed. This does not
  apply to async commit.

Isolation level RC ignores locks. RCCheckTS reads like RC, but fails if it finds anything newer than T.

Scans run in slices, so that the caller can do other work in between. Each call reads a bounded number of records and
returns the remaining span. Slice boundaries do not affect the result, provided that the caller uses one snapshot.
"""

from __future__ import annotations

from itertools import groupby

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.store.mvcc import (
    MAX_TS,
    Lock,
    LockKind,
    Version,
    WriteKind,
    decode_lock,
    decode_user_key,
    decode_write,
    load_lock,
    load_long_value,
    load_value,
    newest_put_or_delete,
    newest_version,
    split_versioned_key,
    versioned_key,
)
from drillyard.emulator.store.state import ColumnFamily, Pair, ReadableState, Span
from drillyard.emulator.store.txn_errors import ConflictReason, KeyIsLocked, TxnRejected, WriteConflict
from drillyard.wire import keys

SLICE_RECORDS = 256
SLICE_BYTES = 512 << 10
_AFTER_ALL_VERSIONS = b"\xff" * 9  # suffix that sorts after all versions of a key


class MvccReader(Struct, frozen=True):
    """The parameters of an MVCC read: the state, the timestamp and how to treat locks."""

    reading: ReadableState
    at: int
    ignores_locks: bool = False
    resolved: frozenset[int] = frozenset()
    committed: frozenset[int] = frozenset()
    refuses_newer: bool = False  # isolation level RCCheckTS


class ScannedPair(Struct, frozen=True):
    """A scan result: a key with its value, or with the lock that blocked the read."""

    key: bytes
    value: bytes = b""
    blocked: KeyIsLocked | None = None


class ScanSlice(Struct, frozen=True):
    found: tuple[ScannedPair, ...]
    rest: Span | None  # the span that is left to scan, or None if the scan is complete


class VersionedValue(Struct, frozen=True):
    value: bytes
    commit_ts: int  # 0 if the value came from the lock of a transaction known to be committed


def get(reader: MvccReader, key: bytes) -> VersionedValue | None:
    """Return the key's value at the reader's timestamp, or None. Raise `TxnRejected` if a lock blocks the read."""
    lock = None if reader.ignores_locks else load_lock(reader.reading, key)
    obstacle = None if lock is None else lock_conflict(reader, key, lock)
    if lock is not None and obstacle is not None:
        if lock.start_ts not in reader.committed:
            raise TxnRejected(obstacle)
        held = _value_from_lock(reader, key, lock)
        return None if held is None else VersionedValue(held, 0)
    if reader.refuses_newer:
        _check_no_newer_version(reader, key, newest_version(reader.reading, key))
    version = newest_put_or_delete(reader.reading, key, reader.at)
    value = None if version is None else load_value(reader.reading, key, version.write)
    return None if version is None or value is None else VersionedValue(value, version.commit_ts)


def lock_conflict(reader: MvccReader, key: bytes, lock: Lock) -> KeyIsLocked | WriteConflict | None:
    """Return the error that this lock causes for the reader, or None if the lock can be ignored."""
    if lock.kind in (LockKind.LOCK, LockKind.PESSIMISTIC) or lock.start_ts in reader.resolved:
        return None
    if reader.refuses_newer:
        return WriteConflict(key, reader.at, lock.start_ts, 0, lock.primary, ConflictReason.RC_CHECK_TS)
    if lock.start_ts > reader.at or lock.min_commit_ts > reader.at:
        return None
    if reader.at == MAX_TS and not lock.is_async and decode_user_key(key) == lock.primary:
        return None
    return KeyIsLocked(key, lock)


def _check_no_newer_version(reader: MvccReader, key: bytes, newest: Version | None) -> None:
    if newest is not None and newest.commit_ts > reader.at:
        reason = ConflictReason.RC_CHECK_TS
        named = keys.encode(versioned_key(key, newest.commit_ts))  # TiKV reports the versioned key, not the user key
        raise TxnRejected(WriteConflict(named, reader.at, 0, newest.commit_ts, b"", reason))


def _value_from_lock(reader: MvccReader, key: bytes, lock: Lock) -> bytes | None:
    if lock.kind is LockKind.DELETE:
        return None
    return load_long_value(reader.reading, key, lock.start_ts) if lock.short_value is None else lock.short_value


# ---- range scans ----


class _ScanWindow(Struct, frozen=True):
    """The consecutive keys that one step of a scan has read, each with its write records from newest to oldest.

    A key maps to None if it has too many records to read in one step. Its records must then be looked up separately.
    """

    records: dict[bytes, tuple[Version, ...] | None]
    span: Span
    rest: Span | None


def _read_window(reading: ReadableState, span: Span, reverse: bool) -> _ScanWindow:
    span = replace(span, family=ColumnFamily.WRITE)
    pairs = reading.scan(span, SLICE_RECORDS, reverse)
    grouped: list[tuple[bytes, list[Version]]] = []
    for key, group in groupby(map(_decode_write_pair, pairs), key=lambda parted: parted[0]):
        records = [version for _, version in group]
        grouped.append((key, records[::-1] if reverse else records))
    records_of: dict[bytes, tuple[Version, ...] | None] = {key: tuple(records) for key, records in grouped}
    if len(pairs) < SLICE_RECORDS:
        return _ScanWindow(records_of, span, None)
    if len(grouped) == 1:
        records_of[grouped[0][0]] = None
        edge = grouped[0][0]
    else:
        del records_of[grouped[-1][0]]  # the scan may have cut off this key's records
        edge = grouped[-2][0]
    covered, rest = split_span_after(span, edge, reverse)
    return _ScanWindow(records_of, covered, rest)


def _decode_write_pair(pair: Pair) -> tuple[bytes, Version]:
    key, commit_ts = split_versioned_key(pair[0])
    return key, Version(commit_ts, decode_write(pair[1]))


def split_span_after(span: Span, key: bytes, reverse: bool) -> tuple[Span, Span | None]:
    """Split the span into the part that has been scanned and the remainder, and return both.

    The scanned part includes all versions of `key`.
    """
    if reverse:
        covered, rest = replace(span, start=max(key, span.start)), replace(span, end=key)
    else:
        covered, rest = replace(span, end=key + _AFTER_ALL_VERSIONS), replace(span, start=key + _AFTER_ALL_VERSIONS)
    is_empty = bool(rest.end) and rest.start >= rest.end
    return covered, None if is_empty or (reverse and not rest.end) else rest


class ScanOptions(Struct, frozen=True):
    limit: int
    reverse: bool = False
    key_only: bool = False


def scan_slice(reader: MvccReader, span: Span, wanted: ScanOptions) -> ScanSlice:
    """Scan the next slice of the span, and return up to `limit` keys that exist or are locked."""
    window = _read_window(reader.reading, span, wanted.reverse)
    locks, window = _read_window_locks(reader, window, wanted.reverse)
    found: list[ScannedPair] = []
    size = 0
    for key in sorted({*window.records, *locks}, reverse=wanted.reverse):
        one = _read_key(reader, key, locks.get(key), window)
        if one is None:
            continue
        found.append(replace(one, value=b"") if wanted.key_only else one)
        size += len(one.value)
        if len(found) >= wanted.limit:
            break
        if size >= SLICE_BYTES:
            return ScanSlice(tuple(found), split_span_after(span, key, wanted.reverse)[1])
    return ScanSlice(tuple(found), window.rest)


def _read_window_locks(reader: MvccReader, window: _ScanWindow, reverse: bool) -> tuple[dict[bytes, Lock], _ScanWindow]:
    """Read the locks in the scan window's key range and return (locks, window).

    If the range has too many locks to read at once, the returned window covers a shorter range.
    """
    if reader.ignores_locks:
        return {}, window
    pairs = reader.reading.scan(replace(window.span, family=ColumnFamily.LOCK), SLICE_RECORDS, reverse)
    locks = {key: decode_lock(record) for key, record in pairs}
    if len(pairs) < SLICE_RECORDS:
        return locks, window
    whole = window.span if window.rest is None else _join_spans(window.span, window.rest, reverse)
    covered, rest = split_span_after(whole, pairs[-1][0], reverse)
    edge = pairs[-1][0]
    kept = {key: records for key, records in window.records.items() if (key >= edge if reverse else key <= edge)}
    return locks, _ScanWindow(kept, covered, rest)


def _join_spans(covered: Span, rest: Span, reverse: bool) -> Span:
    return replace(covered, start=rest.start) if reverse else replace(covered, end=rest.end)


def _read_key(reader: MvccReader, key: bytes, lock: Lock | None, window: _ScanWindow) -> ScannedPair | None:
    obstacle = None if lock is None else lock_conflict(reader, key, lock)
    if lock is not None and obstacle is not None:
        if lock.start_ts in reader.committed:
            value = _value_from_lock(reader, key, lock)
            return None if value is None else ScannedPair(key, value)
        if isinstance(obstacle, WriteConflict):
            raise TxnRejected(obstacle)  # fails the whole scan
        return ScannedPair(key, blocked=obstacle)
    records = window.records.get(key, ())
    if reader.refuses_newer:
        newest = newest_version(reader.reading, key) if records is None else next(iter(records), None)
        _check_no_newer_version(reader, key, newest)
    version = (
        newest_put_or_delete(reader.reading, key, reader.at)
        if records is None
        else _newest_change_in(records, reader.at)
    )
    if version is None or version.write.kind is not WriteKind.PUT:
        return None
    return ScannedPair(key, load_value(reader.reading, key, version.write) or b"")


def _newest_change_in(records: tuple[Version, ...], at: int) -> Version | None:
    changing = (WriteKind.PUT, WriteKind.DELETE)
    return next((record for record in records if record.commit_ts <= at and record.write.kind in changing), None)


# ---- scans for lock resolution and garbage collection ----


class LockScanSlice(Struct, frozen=True):
    locks: tuple[tuple[bytes, Lock], ...]
    rest: Span | None


def scan_locks_slice(reading: ReadableState, span: Span, max_ts: int) -> LockScanSlice:
    """Scan the next slice of the span for locks whose transactions started at or before `max_ts`."""
    pairs = reading.scan(replace(span, family=ColumnFamily.LOCK), SLICE_RECORDS)
    found = ((key, decode_lock(record)) for key, record in pairs)
    kept = tuple((key, lock) for key, lock in found if lock.start_ts <= max_ts)
    rest = None if len(pairs) < SLICE_RECORDS else replace(span, start=pairs[-1][0] + b"\0")
    return LockScanSlice(kept, rest)


class GarbageScanSlice(Struct, frozen=True):
    keys: tuple[bytes, ...]
    rest: Span | None


def scan_garbage_slice(reading: ReadableState, span: Span, safe_point: int) -> GarbageScanSlice:
    """Scan the next slice of the span for keys that have versions to garbage-collect."""
    window = _read_window(reading, span, reverse=False)
    return GarbageScanSlice(
        tuple(key for key, records in window.records.items() if records is None or _has_garbage(records, safe_point)),
        window.rest,
    )


def _has_garbage(records: tuple[Version, ...], safe_point: int) -> bool:
    old = [record.write.kind for record in records if record.commit_ts <= safe_point]
    return len(old) > 1 or (len(old) == 1 and old[0] is not WriteKind.PUT)
