"""etcd's MVCC store: all keys, with their versions since the last compaction.

All changes made by one request share one revision. Each version records the revision that created it, and a deletion
is stored as a version without a value. A read at a past revision sees the store as it was then.

`compact` immediately blocks reads before a revision. `delete_compacted_versions` then deletes the obsolete versions
incrementally, without affecting readers.

Requests are handled in `requests`. The store does not manage leases, and only tracks which keys are attached to them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from operator import attrgetter

from msgspec import Struct

from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode

OVERHEAD_BYTES = 200  # memory used per version, in addition to the key and value
MAX_BATCH_VERSIONS = 1000
MAX_BATCH_BYTES = 4 << 20

_revision_of = attrgetter("mod_revision")
_write_order = attrgetter("mod_revision", "place")


class KeyValue(Struct, frozen=True, gc=False):
    """One version of a key."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int  # starts at 1 and increases with each put; 0 marks a deletion
    lease: int = 0
    place: int = 0  # index of this change within its revision

    @property
    def is_deletion(self) -> bool:
        return self.version == 0

    @property
    def size(self) -> int:
        return len(self.key) + len(self.value) + OVERHEAD_BYTES


class EtcdRange(Struct, frozen=True):
    """The key range [start, end). An `end` of None means no upper bound."""

    start: bytes
    end: bytes | None

    @classmethod
    def from_request(cls, key: bytes, range_end: bytes) -> EtcdRange:
        """Build a range from the fields of an etcd request.

        An empty `range_end` selects only `key`. A single zero byte selects all keys from `key` onwards.
        """
        if not range_end:
            return cls(key, key + b"\0")
        return cls(key, None if range_end == b"\0" else range_end)

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key and (self.end is None or key < self.end)

    def slice_bounds(self, keys: list[bytes]) -> tuple[int, int]:
        """Return the start and end indexes of this range in a sorted list of keys."""
        first = bisect_left(keys, self.start)
        return first, len(keys) if self.end is None else max(first, bisect_left(keys, self.end))


class VersionChanges(Struct, frozen=True):
    """The versions removed and added since the last `take_changes` call. Apply the removals first."""

    forgotten: list[KeyValue]
    added: list[KeyValue]


class EtcdStore:
    def __init__(self) -> None:
        self.revision = 1
        self.compacted = 0  # reads before this revision are rejected
        self.size = 0  # total bytes of all versions
        self.present_size = 0  # total bytes of the current versions only
        self.attached: dict[int, set[bytes]] = {}  # lease id -> attached keys
        self._versions: dict[bytes, list[KeyValue]] = {}  # key -> versions, oldest first
        self._live_keys: list[bytes] = []  # existing keys, sorted
        self._deleted_keys: set[bytes] = set()  # deleted keys that still have history
        self._log: list[KeyValue] = []  # versions not yet processed by compaction, in write order
        self._swept_revision = 0  # revision of the last compaction whose clean-up has finished
        self._uncommitted_count = 0  # number of uncommitted changes
        self._added: list[KeyValue] = []
        self._discarded: list[KeyValue] = []

    # ---- reading ----

    def get(self, key: bytes) -> KeyValue | None:
        """Return the key's current version, including uncommitted changes, or None if the key does not exist."""
        versions = self._versions.get(key)
        return None if versions is None or versions[-1].is_deletion else versions[-1]

    def count_keys(self, span: EtcdRange) -> int:
        first, end = span.slice_bounds(self._live_keys)
        return end - first

    def range(self, span: EtcdRange, limit: int = 0) -> list[KeyValue]:
        """Return the current versions of the keys in `span`, sorted by key. A `limit` of 0 means no limit."""
        first, end = span.slice_bounds(self._live_keys)
        if limit:
            end = min(end, first + limit)
        versions = self._versions
        return [versions[key][-1] for key in self._live_keys[first:end]]

    def range_at(self, span: EtcdRange, revision: int) -> list[KeyValue]:
        """Return the versions of the keys in `span` as of an earlier revision."""
        self.check_revision(revision)
        first, end = span.slice_bounds(self._live_keys)
        found = []
        for key in sorted([*self._live_keys[first:end], *(key for key in self._deleted_keys if key in span)]):
            versions = self._versions[key]
            place = bisect_right(versions, revision, key=_revision_of) - 1
            if place >= 0 and not versions[place].is_deletion:
                found.append(versions[place])
        return found

    def check_revision(self, revision: int) -> None:
        if revision > self.revision:
            raise EtcdError(EtcdErrorCode.FUTURE_REVISION)
        if revision < self.compacted:
            raise EtcdError(EtcdErrorCode.COMPACTED)

    def readable_versions(self, revision: int) -> list[KeyValue]:
        """Return all versions visible to reads at or before `revision`, sorted by key and then by revision."""
        found = []
        for _, versions in sorted(self._versions.items()):
            oldest = max(0, bisect_right(versions, self.compacted, key=_revision_of) - 1)
            if versions[oldest].is_deletion and versions[oldest].mod_revision <= self.compacted:
                oldest += 1
            found += versions[oldest : bisect_right(versions, revision, key=_revision_of)]
        return found

    def changes_since(self, since: int) -> list[KeyValue]:
        """Return a batch of versions, starting at revision `since`.

        A batch holds up to about 1,000 versions or 4 MiB, and never splits a revision.
        """
        first = end = bisect_left(self._log, since, key=_revision_of)
        size = 0
        for version in self._log[first : first + MAX_BATCH_VERSIONS]:
            end, size = end + 1, size + version.size
            if size > MAX_BATCH_BYTES:
                break
        if end < len(self._log):
            end = bisect_right(self._log, self._log[end - 1].mod_revision, lo=end, key=_revision_of)
        return self._log[first:end]

    def previous_version(self, version: KeyValue) -> KeyValue | None:
        """Return the key's previous version, or None if the key did not exist or its history was compacted."""
        versions = self._versions.get(version.key, [])
        place = bisect_left(versions, version.mod_revision, key=_revision_of) - 1
        if place < 0 or versions[place].is_deletion or version.mod_revision <= self.compacted:
            return None
        return versions[place]

    # ---- writing ----

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        known = self.get(key)
        revision = self.revision + 1
        created, version = (revision, 1) if known is None else (known.create_revision, known.version + 1)
        if known is None:
            insort(self._live_keys, key)
            self._deleted_keys.discard(key)
        else:
            self._supersede(known)
        if lease:
            self.attached.setdefault(lease, set()).add(key)
        self._add(KeyValue(key, value, created, revision, version, lease, self._uncommitted_count))

    def delete(self, span: EtcdRange) -> list[KeyValue]:
        """Delete the keys in `span` and return their last versions."""
        found = self.range(span)
        first, end = span.slice_bounds(self._live_keys)
        del self._live_keys[first:end]
        for known in found:
            self._supersede(known)
            self._deleted_keys.add(known.key)
            self._add(KeyValue(known.key, b"", 0, self.revision + 1, 0, 0, self._uncommitted_count))
        return found

    def commit(self) -> int:
        """Commit any pending changes as a new revision, and return the current revision."""
        if self._uncommitted_count:
            self._uncommitted_count = 0
            self.revision += 1
        return self.revision

    @property
    def has_uncommitted_changes(self) -> bool:
        """True if there are uncommitted changes."""
        return self._uncommitted_count > 0

    def _add(self, version: KeyValue) -> None:
        self._uncommitted_count += 1
        self._versions.setdefault(version.key, []).append(version)
        self._log.append(version)
        self._added.append(version)
        self.size += version.size
        self.present_size += 0 if version.is_deletion else version.size

    def _supersede(self, version: KeyValue) -> None:
        """Subtract a superseded key version from `present_size`, and detach the key from its lease."""
        self.present_size -= version.size
        if version.lease:
            keys = self.attached[version.lease]
            keys.discard(version.key)
            if not keys:
                del self.attached[version.lease]

    # ---- compaction ----

    def compact(self, revision: int) -> None:
        if revision <= self.compacted:
            raise EtcdError(EtcdErrorCode.COMPACTED)
        if revision > self.revision:
            raise EtcdError(EtcdErrorCode.FUTURE_REVISION)
        self.compacted = revision

    @property
    def history_length(self) -> int:
        """The number of versions written since the last compaction."""
        return len(self._log)

    def middle_revision(self) -> int:
        """Return the revision at the midpoint of the history."""
        return self._log[len(self._log) // 2].mod_revision if self._log else self.revision

    @property
    def needs_sweep(self) -> bool:
        """True if `delete_compacted_versions` has not finished cleaning up after the last compaction."""
        return self._swept_revision < self.compacted

    def delete_compacted_versions(self, limit: int) -> None:
        """Delete versions made obsolete by compaction, examining about `limit` versions per call."""
        end = bisect_left(self._log, self.compacted, hi=min(limit + 1, len(self._log)), key=_revision_of)
        if end <= limit:
            last = bisect_right(self._log, self.compacted, lo=end, key=_revision_of)
            self._discard_older_versions(self._log[:last])
            self._swept_revision = self.compacted
        else:
            end = limit
            self._discard_older_versions(self._log[:end])
        for version in self._log[:end]:
            versions = self._versions.get(version.key)
            if version.is_deletion and versions and versions[0] is version:
                self._discard_version(versions.pop(0))
                if not versions:
                    del self._versions[version.key]
                    self._deleted_keys.discard(version.key)
        del self._log[:end]

    def _discard_older_versions(self, versions: list[KeyValue]) -> None:
        """For each given version, delete the older versions of the same key."""
        for version in versions:
            known = self._versions.get(version.key, [])
            while known and _write_order(known[0]) < _write_order(version):
                self._discard_version(known.pop(0))

    def _discard_version(self, version: KeyValue) -> None:
        self._discarded.append(version)
        self.size -= version.size

    # ---- persistence ----

    def take_changes(self) -> VersionChanges:
        """Return the versions added and removed since the last call, so that they can be persisted incrementally."""
        forgotten = {id(version) for version in self._discarded}
        added = [version for version in self._added if id(version) not in forgotten]
        changes = VersionChanges(self._discarded, added)
        self._added, self._discarded = [], []
        return changes

    def copy_without_history(self) -> EtcdStore:
        """Return a new store with the same keys and values, no history, and revision numbers restarted."""
        fresh = EtcdStore()
        for version in self.range(EtcdRange(b"", None)):
            fresh.put(version.key, version.value, version.lease)
        fresh.commit()
        fresh._discarded = [*self._discarded, *self.versions()]
        return fresh

    def versions(self) -> list[KeyValue]:
        """Return all stored versions in write order."""
        return sorted((version for versions in self._versions.values() for version in versions), key=_write_order)

    def load(self, versions: Iterable[KeyValue]) -> None:
        """Fill an empty store with previously saved versions."""
        for version in sorted(versions, key=_write_order):
            self._versions.setdefault(version.key, []).append(version)
            self._log.append(version)
            self.size += version.size
        for key, known in sorted(self._versions.items()):
            if known[-1].is_deletion:
                self._deleted_keys.add(key)
            else:
                self._live_keys.append(key)
                self.present_size += known[-1].size
            if known[-1].lease:
                self.attached.setdefault(known[-1].lease, set()).add(key)
