"""PD's timestamp oracle (TSO). A timestamp is `physical_ms << 18 | logical_counter`.

Timestamps strictly increase, regardless of clock jumps, leader changes and restarts. To guarantee this, a leader
issues timestamps only below an upper bound that has already been replicated, and it starts at or above the previous
leader's bound. If the clock jumps backwards or lags behind that bound, the physical part stays fixed and the logical
counter advances.

The oracle does not track leadership. After receiving a request, the caller must confirm that this member is still the
PD leader.
"""

from __future__ import annotations

from msgspec import Struct

LOGICAL_BITS = 18
LOGICAL_END = 1 << LOGICAL_BITS


class TsoTimestamp(Struct, frozen=True):
    """A TSO timestamp. A batch is represented by its last timestamp."""

    physical: int
    logical: int


class TimestampOracle:
    """Allocates timestamps during one PD leader's term."""

    def __init__(self, start_ms: int, bound_ms: int) -> None:
        self._physical = start_ms
        self._logical = 0
        self._bound_ms = bound_ms

    @property
    def physical_ms(self) -> int:
        return self._physical

    @property
    def upper_bound_ms(self) -> int:
        return self._bound_ms

    def extend_upper_bound(self, bound_ms: int) -> None:
        self._bound_ms = max(self._bound_ms, bound_ms)

    def allocate(self, count: int, now_ms: int) -> TsoTimestamp | None:
        """Allocate `count` timestamps and return the last one.

        Return None if the replicated upper bound on timestamps must be raised first (see `next_bound`).
        """
        if not 0 < count < LOGICAL_END:
            raise ValueError(f"a batch holds 1 to {LOGICAL_END - 1} timestamps, not {count}")
        physical, logical = self._physical, self._logical
        if now_ms > physical:
            physical, logical = now_ms, 0
        if logical + count >= LOGICAL_END:
            physical, logical = physical + 1, 0
        if physical >= self._bound_ms:
            return None
        self._physical, self._logical = physical, logical + count
        return TsoTimestamp(self._physical, self._logical)

    def advance(self, now_ms: int) -> bool:
        """Advance the physical time to `now_ms` without allocating a timestamp.

        Return False if the replicated upper bound on timestamps must be raised first.
        """
        if now_ms >= self._bound_ms:
            return False
        self.advance_past(TsoTimestamp(now_ms, 0))
        return True

    def find_reset_error(self, stamp: TsoTimestamp, now_ms: int, most_ms: int) -> str:
        """Return PD's error message if the oracle cannot be reset to `stamp`, or an empty string if it can."""
        now = TsoTimestamp(max(self._physical, now_ms), self._logical if self._physical >= now_ms else 0)
        if stamp.physical < now.physical:
            return "the specified ts is smaller than now"
        if stamp.physical == now.physical and stamp.logical <= now.logical:
            return "the specified counter is smaller than now"
        return "the specified ts is too larger than now" if stamp.physical - now.physical >= most_ms else ""

    def advance_past(self, stamp: TsoTimestamp) -> None:
        """Ensure that future timestamps are greater than `stamp`, which must be below the upper bound."""
        if (stamp.physical, stamp.logical) > (self._physical, self._logical):
            self._physical, self._logical = stamp.physical, stamp.logical

    def next_bound(self, now_ms: int, window_ms: int) -> int:
        """Return a new upper bound that lets the oracle issue timestamps for another `window_ms`."""
        return max(self._physical + 1, now_ms) + window_ms

    def is_near_bound(self, now_ms: int, reserve_ms: int) -> bool:
        """True if the current time is within `reserve_ms` of the upper bound."""
        return max(self._physical, now_ms) + reserve_ms >= self._bound_ms
