"""The size of one member's database file, and what fits into its quota.

Rules: the file grows with the versions that it holds. A compaction frees pages in it, which new versions use again.
Only a defragmentation makes it smaller. Each member has a file of its own, so this is not replicated.
"""

from __future__ import annotations

from msgspec import Struct

from drillyard.emulator.placement.etcd.store import EtcdStore

MOST_QUOTA_BYTES = 512 << 20  # all keys are in memory
PAGE_BYTES = 4096
EMPTY_BYTES = 4 * PAGE_BYTES
WRITE_BYTES = 256  # what a write is reckoned to need beside its key and value


def quota_of(configured_bytes: int) -> int:
    """0 stands for etcd's default, which is above the upper bound."""
    return min(configured_bytes or MOST_QUOTA_BYTES, MOST_QUOTA_BYTES)


def bytes_in_use(store: EtcdStore) -> int:
    return EMPTY_BYTES + -(-store.size // PAGE_BYTES) * PAGE_BYTES


class DatabaseFile(Struct, frozen=True, array_like=True):
    """How large the file was when the history was last cut, and at which revision that was."""

    least_bytes: int = 0
    compacted: int = 0

    def size(self, store: EtcdStore) -> int:
        """Versions that are there only because a restart replays the log do not count twice."""
        is_counted = store.compacted < self.compacted or (store.compacted == self.compacted and store.has_leftovers)
        return self.least_bytes if is_counted else max(self.least_bytes, bytes_in_use(store))

    def before_sweep(self, store: EtcdStore) -> DatabaseFile:
        """The file keeps the size that it has before compacted versions are forgotten."""
        return DatabaseFile(self.size(store), store.compacted) if store.compacted > self.compacted else self

    @classmethod
    def defragmented(cls, store: EtcdStore) -> DatabaseFile:
        return cls(bytes_in_use(store), store.compacted)
