"""A byte backlog that drains at a fixed rate, used for over-quota writes and for pending compaction."""

from __future__ import annotations


class Backlog:
    def __init__(self) -> None:
        self._rate = 0.0  # bytes per second; 0 means unlimited, so no backlog builds up
        self._bytes = 0.0
        self._at = 0.0

    @property
    def rate(self) -> float:
        return self._rate

    def set_rate(self, rate: float, now: float) -> None:
        self._bytes = self.bytes_at(now) if rate else 0.0
        self._rate, self._at = rate, now

    def bytes_at(self, now: float) -> float:
        return max(0.0, self._bytes - self._rate * (now - self._at))

    def add(self, size: int, now: float) -> None:
        if self._rate:
            self._bytes, self._at = self.bytes_at(now) + size, now
