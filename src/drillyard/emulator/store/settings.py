"""Store settings. Durations are in ticks unless the name has another unit."""

from __future__ import annotations

from functools import cached_property

from msgspec import Struct, field

from drillyard.emulator.raft.types import RaftOptions
from drillyard.emulator.store.split_keys import SplitLimits


class StoreSettings(Struct, frozen=True, dict=True):
    raft: RaftOptions = field(
        default_factory=lambda: RaftOptions(max_append_bytes=256 << 10, max_committed_bytes=256 << 10)
    )
    tick_ms: int = 1000
    max_peer_down_s: int = 600
    log_gc_ticks: int = 3
    log_gc_threshold: int = 50  # compact the log once this many entries are replicated to every peer
    log_gc_count_limit: int = 16384  # above this many entries, compaction stops waiting for unresponsive peers
    log_gc_bytes_limit: int = 16 << 20
    max_entry_bytes: int = 8 << 20
    max_pending_bytes: int = 32 << 20  # limit on unapplied writes; further writes get ServerIsBusy
    max_lease_ms: int = 9000  # upper bound on the leader lease, regardless of the election timeout
    hibernate: bool = False  # let idle regions hibernate
    merge_log_gap: int = 10  # maximum number of entries by which a peer may lag when a merge starts
    merge_check_ticks: int = 10
    leader_missing_ticks: int = 7200  # after this long without a leader, check with PD whether the peer was removed
    split: SplitLimits = field(default_factory=SplitLimits)

    @cached_property
    def lease_s(self) -> float:
        return min(self.raft.lease_ticks * self.tick_ms, self.max_lease_ms) / 1000
