"""Leader lease: lets a node serve reads locally for a short time after a quorum has confirmed its leadership.

This is safe because each peer that confirms a read-index round promises not to vote for another candidate until after
the lease has expired. No other leader can therefore write during the lease.

- The lease starts when the round is sent, not when it is confirmed.
- Batched heartbeats count as a round once the leader knows the commit index (see `batched_heartbeats`).
- The clock is read on every request. The clock must keep running while the process is paused, and all stores must use
  about the same tick interval.
- The lease is invalid once a leader transfer starts, because peers vote for the transferee immediately (see
  `Raft.can_serve_lease_reads`).
"""

from __future__ import annotations

import math
from collections.abc import Callable

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.configuration import has_quorum


def lease_disabling_clock() -> float:
    """Return infinity. Using this function as the clock disables leases, because every lease appears expired."""
    return math.inf


class LeaderLease:
    __slots__ = ("_acked_peers", "_expires_at", "_now", "_round", "_term")

    def __init__(self, now: Callable[[], float]) -> None:
        """Create an expired lease. `now` returns the monotonic time in seconds."""
        self._now = now
        self._term = 0
        self._expires_at = 0.0
        self._round = (0, 0.0)  # (term, send time) of the latest acknowledged heartbeat round
        self._acked_peers: tuple[int, ...] = ()  # ids of the peers that acknowledged that round

    def now(self) -> float:
        return self._now()

    def renew(self, term: int, asked_at: float, lasts_s: float) -> None:
        self._term, self._expires_at = max((self._term, self._expires_at), (term, asked_at + lasts_s))

    def on_heartbeat_ack(self, raft: Raft, peer_id: int, asked_at: float, lasts_s: float) -> None:
        """Record that a follower acknowledged the heartbeat sent at `asked_at`.

        The lease is renewed once a quorum has acknowledged that heartbeat. The caller must have checked that the
        follower is in the leader's term.
        """
        answered = (raft.term, asked_at)
        if answered < self._round or (raft.term == self._term and asked_at + lasts_s <= self._expires_at):
            return
        if answered != self._round:
            self._round, self._acked_peers = answered, (raft.node,)
        self._acked_peers += (peer_id,)
        if has_quorum(raft.configuration, self._acked_peers) and raft.has_committed_in_term:
            self.renew(raft.term, asked_at, lasts_s)

    def is_valid(self, raft: Raft) -> bool:
        return self._term == raft.term and raft.can_serve_lease_reads and self._now() < self._expires_at
