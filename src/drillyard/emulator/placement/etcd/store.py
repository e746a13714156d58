"""Keys with their versions since the last compaction.

Rules: all changes of one request make one revision. Every version says in which revision it was made; a deletion is a
version without a value. A read at a revision sees the store as it was then. `compact` makes reads before a revision
impossible at once; what they needed is forgotten by `sweep`, a little at a time, which no reader can notice.

It knows no requests (`requests`) and not what leases are, only which keys are attached to them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from operator import attrgetter

from msgspec import Struct

from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode

OVERHEAD_BYTES = 200  # what a version takes in memory beside its key and value
VERSIONS_AT_ONCE = 1000
BYTES_AT_ONCE = 4 << 20

_revision_of = attrgetter("mod_revision")
_order_of = attrgetter("mod_revision", "place")


class KeyValue(Struct, frozen=True, gc=False):
    """One version of a key."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int  # 1 when the key is created, one more with each put; 0: its deletion
    lease: int = 0
    place: int = 0  # among the changes of the revision

    @property
    def is_deletion(self) -> bool:
        return self.version == 0

    @property
    def size(self) -> int:
        return len(self.key) + len(self.value) + OVERHEAD_BYTES


class EtcdRange(Struct, frozen=True):
    """The keys from `start` to before `end`; None: to the last."""

    start: bytes
    end: bytes | None

    @classmethod
    def of(cls, key: bytes, range_end: bytes) -> EtcdRange:
        """As requests say it: no end means the one key, a zero byte all from the key on."""
        if not range_end:
            return cls(key, key + b"\0")
        return cls(key, None if range_end == b"\0" else range_end)

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key and (self.end is None or key < self.end)

    def cut(self, keys: list[bytes]) -> tuple[int, int]:
        """Where its keys begin and end in a sorted list."""
        first = bisect_left(keys, self.start)
        return first, len(keys) if self.end is None else max(first, bisect_left(keys, self.end))


class Changes(Struct, frozen=True):
    """Versions that were forgotten since it was last asked, and then those that were added."""

    forgotten: list[KeyValue]
    added: list[KeyValue]


class EtcdStore:
    def __init__(self) -> None:
        self.revision = 1
        self.compacted = 0  # no read before this revision
        self.size = 0  # in bytes, of all versions
        self.present_size = 0  # of those that are not superseded
        self.attached: dict[int, set[bytes]] = {}  # lease -> its keys
        self._versions: dict[bytes, list[KeyValue]] = {}  # the last is the present one
        self._live: list[bytes] = []  # sorted
        self._dead: set[bytes] = set()  # deleted, with a history
        self._log: list[KeyValue] = []  # every version in the order in which it was made, back to the last sweep
        self._swept = 0  # the last compaction whose leftovers are gone
        self._written = 0  # changes of the revision that is being made
        self._added: list[KeyValue] = []
        self._forgotten: list[KeyValue] = []

    # ---- reading ----

    def get(self, key: bytes) -> KeyValue | None:
        """The present version, with what the revision that is being made has changed so far."""
        versions = self._versions.get(key)
        return None if versions is None or versions[-1].is_deletion else versions[-1]

    def count(self, span: EtcdRange) -> int:
        first, end = span.cut(self._live)
        return end - first

    def range(self, span: EtcdRange, limit: int = 0) -> list[KeyValue]:
        """The present versions in the order of their keys; no limit if it is 0."""
        first, end = span.cut(self._live)
        if limit:
            end = min(end, first + limit)
        versions = self._versions
        return [versions[key][-1] for key in self._live[first:end]]

    def range_at(self, span: EtcdRange, revision: int) -> list[KeyValue]:
        """The versions as of an earlier revision."""
        self.check_revision(revision)
        first, end = span.cut(self._live)
        found = []
        for key in sorted([*self._live[first:end], *(key for key in self._dead if key in span)]):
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

    def readable(self, revision: int) -> list[KeyValue]:
        """Every version that some read up to a revision can see, in the order of keys and revisions."""
        found = []
        for _, versions in sorted(self._versions.items()):
            oldest = max(0, bisect_right(versions, self.compacted, key=_revision_of) - 1)
            if versions[oldest].is_deletion and versions[oldest].mod_revision <= self.compacted:
                oldest += 1
            found += versions[oldest : bisect_right(versions, revision, key=_revision_of)]
        return found

    def changes(self, since: int) -> list[KeyValue]:
        """The versions made in a revision and after it: whole revisions, up to about a thousand versions or 4 MB."""
        first = end = bisect_left(self._log, since, key=_revision_of)
        size = 0
        for version in self._log[first : first + VERSIONS_AT_ONCE]:
            end, size = end + 1, size + version.size
            if size > BYTES_AT_ONCE:
                break
        if end < len(self._log):
            end = bisect_right(self._log, self._log[end - 1].mod_revision, lo=end, key=_revision_of)
        return self._log[first:end]

    def before(self, version: KeyValue) -> KeyValue | None:
        """The version before this one, if it is still known."""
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
            insort(self._live, key)
            self._dead.discard(key)
        else:
            self._leave(known)
        if lease:
            self.attached.setdefault(lease, set()).add(key)
        self._add(KeyValue(key, value, created, revision, version, lease, self._written))

    def delete(self, span: EtcdRange) -> list[KeyValue]:
        """The versions that were there."""
        found = self.range(span)
        first, end = span.cut(self._live)
        del self._live[first:end]
        for known in found:
            self._leave(known)
            self._dead.add(known.key)
            self._add(KeyValue(known.key, b"", 0, self.revision + 1, 0, 0, self._written))
        return found

    def commit(self) -> int:
        """Ends the revision that is being made, if anything was changed; the revision of now."""
        if self._written:
            self._written = 0
            self.revision += 1
        return self.revision

    @property
    def is_changed(self) -> bool:
        """Whether something was written since the last commit."""
        return self._written > 0

    def _add(self, version: KeyValue) -> None:
        self._written += 1
        self._versions.setdefault(version.key, []).append(version)
        self._log.append(version)
        self._added.append(version)
        self.size += version.size
        self.present_size += 0 if version.is_deletion else version.size

    def _leave(self, version: KeyValue) -> None:
        """It is not the present one any more."""
        self.present_size -= version.size
        if version.lease:
            keys = self.attached[version.lease]
            keys.discard(version.key)
            if not keys:
                del self.attached[version.lease]

    # ---- forgetting ----

    def compact(self, revision: int) -> None:
        if revision <= self.compacted:
            raise EtcdError(EtcdErrorCode.COMPACTED)
        if revision > self.revision:
            raise EtcdError(EtcdErrorCode.FUTURE_REVISION)
        self.compacted = revision

    @property
    def history(self) -> int:
        """How many versions were made since the last compaction."""
        return len(self._log)

    def middle_revision(self) -> int:
        """Half of the history is older."""
        return self._log[len(self._log) // 2].mod_revision if self._log else self.revision

    @property
    def has_leftovers(self) -> bool:
        """Whether `sweep` has something to examine."""
        return self._swept < self.compacted

    def sweep(self, limit: int) -> None:
        """Forgets what no read needs any more, examining so many versions."""
        end = bisect_left(self._log, self.compacted, hi=min(limit + 1, len(self._log)), key=_revision_of)
        if end <= limit:
            last = bisect_right(self._log, self.compacted, lo=end, key=_revision_of)
            self._forget_before(self._log[:last])
            self._swept = self.compacted
        else:
            end = limit
            self._forget_before(self._log[:end])
        for version in self._log[:end]:
            versions = self._versions.get(version.key)
            if version.is_deletion and versions and versions[0] is version:
                self._forget(versions.pop(0))
                if not versions:
                    del self._versions[version.key]
                    self._dead.discard(version.key)
        del self._log[:end]

    def _forget_before(self, versions: list[KeyValue]) -> None:
        """Forget all versions before each of these."""
        for version in versions:
            known = self._versions.get(version.key, [])
            while known and _order_of(known[0]) < _order_of(version):
                self._forget(known.pop(0))

    def _forget(self, version: KeyValue) -> None:
        self._forgotten.append(version)
        self.size -= version.size

    # ---- keeping ----

    def take_changes(self) -> Changes:
        """For whoever keeps the versions one by one, by revision and place."""
        forgotten = {id(version) for version in self._forgotten}
        added = [version for version in self._added if id(version) not in forgotten]
        changes = Changes(self._forgotten, added)
        self._added, self._forgotten = [], []
        return changes

    def renumbered(self) -> EtcdStore:
        """A store with the same keys, whose revisions are counted from the start."""
        fresh = EtcdStore()
        for version in self.range(EtcdRange(b"", None)):
            fresh.put(version.key, version.value, version.lease)
        fresh.commit()
        fresh._forgotten = [*self._forgotten, *self.versions()]
        return fresh

    def versions(self) -> list[KeyValue]:
        """All that it holds, as they were made."""
        return sorted((version for versions in self._versions.values() for version in versions), key=_order_of)

    def load(self, versions: Iterable[KeyValue]) -> None:
        """Fills an empty store with what `versions` gave."""
        for version in sorted(versions, key=_order_of):
            self._versions.setdefault(version.key, []).append(version)
            self._log.append(version)
            self.size += version.size
        for key, known in sorted(self._versions.items()):
            if known[-1].is_deletion:
                self._dead.add(key)
            else:
                self._live.append(key)
                self.present_size += known[-1].size
            if known[-1].lease:
                self.attached.setdefault(known[-1].lease, set()).add(key)
