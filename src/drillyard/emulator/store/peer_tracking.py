"""Track the health of a leader's peers, and decide how much of the Raft log can be compacted.

A peer is *active* if it has responded within an election timeout and can catch up from the log. It is *pending* if it
needs a snapshot, and *down* if it has not responded for `max_peer_down_s`. Time is measured in the replica's ticks.

Log entries are normally kept until every peer has them. Once the log exceeds its limit, they are kept only for
responsive peers. At `FORCE_COMPACTION_FACTOR` times the limit, the log is compacted regardless of the peers.

This module does not modify replicas.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct, field

from drillyard.emulator.raft import Raft
from drillyard.emulator.store.region import Peer, Region
from drillyard.emulator.store.settings import StoreSettings

FORCE_COMPACTION_FACTOR = 4.0  # at this multiple of the log limit, compaction stops waiting for any peer
MAX_COMPACTION_ENTRIES = 2000  # maximum entries per compaction; a longer log is compacted in several rounds


class PeerContactTracker:
    """Tracks when a message was last received from each peer."""

    __slots__ = ("_last_contact", "ticks")

    def __init__(self) -> None:
        self.ticks = 0
        self._last_contact: dict[int, int] = {}

    def on_contact(self, peer_id: int) -> None:
        self._last_contact[peer_id] = self.ticks

    def track_peer(self, peer_id: int) -> None:
        """Start tracking a new peer, treating the current tick as its last contact."""
        self._last_contact.setdefault(peer_id, self.ticks)

    def reset_peers(self, peers: Iterable[Peer]) -> None:
        """Reset every peer's last contact to the current tick. This is called when the replica becomes the leader."""
        self._last_contact = {peer.id: self.ticks for peer in peers}

    def catch_up_clock(self, ticks: int, silences: Mapping[int, int]) -> None:
        """Advance the clock after hibernation.

        `silences` maps each peer id to the number of ticks since the last message from that peer's store.
        """
        self.ticks += ticks
        for peer_id, silence in silences.items():
            self._last_contact[peer_id] = max(self._last_contact.get(peer_id, 0), self.ticks - silence)

    def was_active(self, peer_id: int, within: int) -> bool:
        oldest = self.ticks - within
        return self._last_contact.get(peer_id, oldest - 1) >= oldest

    def ticks_since_contact(self, peer_id: int) -> int:
        return self.ticks - self._last_contact.get(peer_id, self.ticks)

    def max_ticks_since_contact(self) -> int:
        return self.ticks - min(self._last_contact.values()) if self._last_contact else 0


class HibernationState(Struct):
    """A replica's hibernation state (see `hibernation`)."""

    is_asleep: bool = False
    is_asking: bool = False  # the leader is requesting hibernation in its heartbeats
    is_used: bool = False  # the region has had work since it last elected a leader or hibernated
    unused_ticks: int = 0
    since: int = 0  # store tick to which the hibernating replica's clock has been advanced
    agreed: set[int] = field(default_factory=set)  # ids of the peers that acknowledged the hibernation request


def active_peers(raft: Raft, watch: PeerContactTracker, within: int) -> set[int]:
    """Return the ids of the peers that are responsive and need no snapshot, including the local peer."""
    truncated = raft.first_index - 1
    recent = {
        peer_id
        for peer_id, progress in raft.progress().items()
        if progress.match >= truncated and watch.was_active(peer_id, within)
    }
    return recent | {raft.node}


def pending_peers(region: Region, raft: Raft) -> tuple[Peer, ...]:
    """Return the peers that cannot catch up from the log, and are waiting for a snapshot or installing one."""
    truncated = raft.first_index - 1
    progress = raft.progress()
    return tuple(
        peer
        for peer in region.peers
        if peer.id != raft.node and (peer.id not in progress or progress[peer.id].match < truncated)
    )


def down_peers(
    region: Region, me: int, watch: PeerContactTracker, settings: StoreSettings
) -> tuple[tuple[Peer, int], ...]:
    """Return (peer, seconds since last contact) for each peer that is down."""
    silent = (
        (peer, watch.ticks_since_contact(peer.id) * settings.tick_ms // 1000) for peer in region.peers if peer.id != me
    )
    return tuple((peer, seconds) for peer, seconds in silent if seconds >= settings.max_peer_down_s)


def log_compaction_index(raft: Raft, watch: PeerContactTracker, settings: StoreSettings) -> int:
    """Return the index up to which the leader should compact the log, or 0 if no compaction is due."""
    fullness = max(
        raft.log_bytes / settings.log_gc_bytes_limit,
        (raft.applied - raft.first_index) / settings.log_gc_count_limit,
    )
    if fullness < 1 and raft.applied - raft.first_index < settings.log_gc_threshold:
        return 0
    waited_for = [
        progress.match
        for peer_id, progress in raft.progress().items()
        if peer_id != raft.node
        and fullness < FORCE_COMPACTION_FACTOR
        and (fullness < 1 or watch.was_active(peer_id, settings.raft.election_ticks))
    ]
    target = min(waited_for, default=raft.applied)
    target = min(target, raft.applied, raft.first_index + max(MAX_COMPACTION_ENTRIES, settings.log_gc_threshold))
    if fullness < 1 and target - raft.first_index < settings.log_gc_threshold:
        return 0
    return target if target > raft.first_index else 0
