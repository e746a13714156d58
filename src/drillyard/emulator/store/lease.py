"""A leader's lease on its region: for a short time after a round of reads it may answer reads without another.

Why this is safe: whoever confirmed the round elects nobody else for longer than the lease lasts, so no other leader can
have written anything meanwhile.

Rules:
- The lease begins when the round was asked for, not when it was confirmed.
- Shared heartbeats count as a round, once the leader knows what is committed (`shared_heartbeats`).
- The clock is read for each request. It must go on while this process stands still, and all stores must count ticks of
  about the same length.
- There is no lease once a handover has begun, because votes for the successor do not wait (`Raft.may_lease`).
"""

from __future__ import annotations

import math
from collections.abc import Callable

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.configuration import has_quorum


def no_clock() -> float:
    """With this one no lease ever holds."""
    return math.inf


class LeaderLease:
    __slots__ = ("_now", "_promised", "_round", "_term", "_until")

    def __init__(self, now: Callable[[], float]) -> None:
        """`now`: seconds on a clock that never goes back."""
        self._now = now
        self._term = 0
        self._until = 0.0
        self._round = (0, 0.0)  # the latest shared heartbeats that were answered: their term, when they were sent
        self._promised: tuple[int, ...] = ()  # the peers that answered them

    def now(self) -> float:
        return self._now()

    def renew(self, term: int, asked_at: float, lasts_s: float) -> None:
        self._term, self._until = max((self._term, self._until), (term, asked_at + lasts_s))

    def on_promise(self, raft: Raft, peer_id: int, asked_at: float, lasts_s: float) -> None:
        """A follower in the leader's term has answered the shared heartbeats of that time."""
        answered = (raft.term, asked_at)
        if answered < self._round or (raft.term == self._term and asked_at + lasts_s <= self._until):
            return
        if answered != self._round:
            self._round, self._promised = answered, (raft.node,)
        self._promised += (peer_id,)
        if has_quorum(raft.configuration, self._promised) and raft.knows_commit:
            self.renew(raft.term, asked_at, lasts_s)

    def holds(self, raft: Raft) -> bool:
        return self._term == raft.term and raft.may_lease and self._now() < self._until
