"""Build the region heartbeats that a leader sends to PD, and decide when to send one immediately."""

from __future__ import annotations

from drillyard.emulator.store.messages import (
    Outbox,
    RegionReady,
    RegionReport,
)
from drillyard.emulator.store.peer_tracking import (
    down_peers,
    pending_peers,
)
from drillyard.emulator.store.region import (
    Peer,
)
from drillyard.emulator.store.replica import Replica


def schedule_report_after_ready(replica: Replica, work: RegionReady, box: Outbox) -> None:
    """Check whether a region heartbeat is due, but only if `work` could affect PD's scheduling.

    Peers that go down or come back are detected on ticks instead.
    """
    if replica.has_led and (
        work.has_record or work.compact_to or replica.has_reported_pending or replica.reported is None
    ):
        schedule_report_if_changed(replica, box)


def check_down_peers(replica: Replica, box: Outbox) -> None:
    settings = replica.settings
    if (
        replica.has_reported_down
        or replica.watch.max_ticks_since_contact() * settings.tick_ms >= settings.max_peer_down_s * 1000
    ):
        schedule_report_if_changed(replica, box)


def schedule_report_if_changed(replica: Replica, box: Outbox) -> None:
    """Request an immediate region heartbeat if the term, region, pending peers or down peers have changed."""
    if replica.is_destroyed or not replica.has_led or not replica.is_leader:
        return
    pending = tuple(peer.id for peer in pending_peers(replica.region, replica.raft))
    down = tuple(peer.id for peer, _ in _down_peers(replica))
    facts = (replica.raft.term, replica.region, pending, down)
    if facts != replica.reported:
        replica.reported, replica.has_reported_pending = facts, bool(pending)
        replica.has_reported_down = bool(down)
        box.reports_due.add(replica.region.id)


def build_region_report(replica: Replica, *, may_be_candidate: bool = False) -> RegionReport | None:
    """Build a region heartbeat and reset the counters for written bytes and keys.

    Return None if the replica is not the leader. With `may_be_candidate`, a replica of a leaderless region also
    builds a heartbeat.
    """
    is_candidate = may_be_candidate and not replica.raft.leader
    if not (replica.is_leader or is_candidate) or not replica.region.is_initialized:
        return None
    growth = replica.growth
    report = RegionReport(
        replica.region,
        replica.me,
        replica.raft.term,
        _down_peers(replica),
        pending_peers(replica.region, replica.raft) if replica.is_leader else (),
        growth.written_bytes,
        growth.written_keys,
        max(growth.size, 0),
        max(growth.keys, 0),
    )
    growth.written_bytes = growth.written_keys = 0
    return report


def _down_peers(replica: Replica) -> tuple[tuple[Peer, int], ...]:
    return down_peers(replica.region, replica.me.id, replica.watch, replica.settings)
