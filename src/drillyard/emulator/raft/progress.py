"""Replication progress and flow control for one follower.

A new leader does not know how much of its log a follower has, so it starts by probing. There are three states:

- PROBE: the leader sends one append at a time. The response confirms `next` or indicates how far to go back. If the
  response is lost, the next heartbeat response triggers another probe.
- REPLICATE: the logs agree up to `match`, and appends are pipelined, so `next` runs ahead of `match`. At most
  `window` appends may be in flight, to avoid overloading a slow follower.
- SNAPSHOT: the entries that the follower needs have been compacted. A snapshot is in flight and appends are paused.

`match` is the last index that the follower is known to have persisted, and it never decreases. `next` is an estimate.
"""

from __future__ import annotations

from collections import deque
from enum import Enum


class ProgressState(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


# aliases, because enum member lookup is ten times slower on Python 3.11
_PROBE, _REPLICATE, _SNAPSHOT = ProgressState


class Progress:
    """The leader's view of one follower's replication progress."""

    __slots__ = (
        "_inflight",
        "_snapshot_index",
        "_window",
        "acknowledged_reads",
        "answered",
        "match",
        "next",
        "node",
        "probe_sent",
        "recent_active",
        "sent_commit",
        "state",
    )

    def __init__(self, node: int, next_index: int, window: int) -> None:
        self.node = node
        self.match = 0
        self.next = next_index
        self.state = _PROBE
        self.recent_active = True  # responded since the last quorum check; new followers count as active
        self.probe_sent = False
        self.sent_commit = 0  # the last commit index sent to the follower
        self.acknowledged_reads = 0  # the latest read batch that the follower has acknowledged
        self.answered = False  # false if appends have gone unacknowledged since the last periodic heartbeat
        self._window = window
        self._inflight: deque[int] = deque()  # the last index of each unacknowledged append
        self._snapshot_index = 0

    def may_send(self) -> bool:
        if self.state is _REPLICATE:
            return len(self._inflight) < self._window
        return self.state is _PROBE and not self.probe_sent

    def has_unacknowledged_entries(self) -> bool:
        return self.next > self.match + 1

    def record_sent(self, last: int, commit: int) -> None:
        """Record that an append ending at index `last` was sent. For an empty append, pass the preceding index."""
        self.sent_commit = commit
        if self.state is _PROBE:
            self.probe_sent = True
        elif last >= self.next:
            self.next = last + 1
            self._inflight.append(last)

    def acknowledge(self, index: int, first_available: int) -> bool:
        """Record that the follower has all entries up to `index`. Return False if the acknowledgement is stale.

        `first_available` is the leader's first uncompacted index. A follower that has reached it needs no snapshot.
        """
        self.answered = True
        has_advanced = index > self.match
        if has_advanced:
            self.match = index
        if self.next <= self.match:
            self.next = self.match + 1
        if self.state is _REPLICATE:
            inflight = self._inflight
            while inflight and inflight[0] <= index:
                inflight.popleft()
        elif index < self.match:
            return False  # a stale response, unrelated to the probe or snapshot in flight
        elif self.state is _PROBE or self.match + 1 >= first_available:
            self._reset_state(_REPLICATE, self.match + 1)
            return True
        return has_advanced

    def record_rejection(self, index: int, hint: int) -> bool:
        """Record that the follower rejected an append. Return False if the rejection is stale.

        `index` is the log index just before the rejected entries. `hint` is the highest index at which the two logs
        may still match.
        """
        if self.state is _REPLICATE:
            if index <= self.match:
                return False
            self._reset_state(_PROBE, self.match + 1)
            return True
        if self.state is _SNAPSHOT or index != self.next - 1:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.probe_sent = False
        return True

    def record_message_loss(self) -> None:
        """Go back to probing because a message to the follower was lost."""
        if self.state is _REPLICATE:
            self._reset_state(_PROBE, self.match + 1)

    def begin_snapshot(self, at_least: int) -> None:
        """Record that a snapshot is in flight. `at_least` is a lower bound on the snapshot's index."""
        self._reset_state(_SNAPSHOT, self.next)
        self._snapshot_index = at_least

    def end_snapshot(self, ok: bool) -> None:
        """Record that the snapshot transfer has finished or failed.

        The next probe waits for a heartbeat response, to avoid a busy loop.
        """
        if self.state is _SNAPSHOT:
            reached = max(self.match, self._snapshot_index) if ok else self.match
            self._reset_state(_PROBE, reached + 1)
            self.probe_sent = True

    def _reset_state(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next = next_index
        self.probe_sent = False
        self._inflight.clear()
