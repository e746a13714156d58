"""Models the size of a member's etcd database file and its space quota.

The file grows as key versions are added. Compaction frees pages for reuse, but only defragmentation shrinks the file.
Each member has its own file, so the size is not replicated.
"""

from __future__ import annotations

from msgspec import Struct

from drillyard.emulator.placement.etcd.store import EtcdStore

MAX_QUOTA_BYTES = 512 << 20  # the quota is capped because the emulator holds all keys in memory
PAGE_BYTES = 4096
EMPTY_BYTES = 4 * PAGE_BYTES
WRITE_OVERHEAD_BYTES = 256  # estimated overhead per write, in addition to the key and value


def effective_quota(configured_bytes: int) -> int:
    """Return the configured quota, capped at `MAX_QUOTA_BYTES`.

    A value of 0 selects etcd's default quota, which is larger and so is also capped.
    """
    return min(configured_bytes or MAX_QUOTA_BYTES, MAX_QUOTA_BYTES)


def bytes_in_use(store: EtcdStore) -> int:
    return EMPTY_BYTES + -(-store.size // PAGE_BYTES) * PAGE_BYTES


class DatabaseFile(Struct, frozen=True, array_like=True):
    """The size of etcd's database file at the last compaction, and the revision of that compaction."""

    least_bytes: int = 0
    compacted: int = 0

    def size(self, store: EtcdStore) -> int:
        """Return the size of the database file in bytes.

        Replaying the Raft log after a restart briefly brings back compacted key versions. They are not counted.
        """
        is_counted = store.compacted < self.compacted or (store.compacted == self.compacted and store.needs_sweep)
        return self.least_bytes if is_counted else max(self.least_bytes, bytes_in_use(store))

    def with_size_recorded(self, store: EtcdStore) -> DatabaseFile:
        """Record the file size before compacted versions are deleted, since compaction does not shrink the file."""
        return DatabaseFile(self.size(store), store.compacted) if store.compacted > self.compacted else self

    @classmethod
    def defragmented(cls, store: EtcdStore) -> DatabaseFile:
        return cls(bytes_in_use(store), store.compacted)
