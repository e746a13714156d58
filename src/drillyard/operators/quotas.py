"""Limits on how much an operator can add to a tape, which keep every tape small enough to be graded again."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from drillyard.inputs.limits import MIB
from drillyard.model.tape import TapeEvent


@dataclass(slots=True)
class TapeQuota:
    """The room that is left for one kind of event. The last event may exceed the bytes."""

    events_left: int
    bytes_left: int

    @property
    def is_spent(self) -> bool:
        return self.events_left <= 0 or self.bytes_left <= 0

    def charge(self, event: TapeEvent) -> None:
        self.events_left -= 1
        self.bytes_left -= size_on_tape(event)

    @contextmanager
    def reserve(self, size: int) -> Iterator[None]:
        """Hold room for an event that will be recorded later, so that concurrent calls cannot all claim it."""
        self.events_left, self.bytes_left = self.events_left - 1, self.bytes_left - size
        try:
            yield
        finally:
            self.events_left, self.bytes_left = self.events_left + 1, self.bytes_left + size


@dataclass(frozen=True, slots=True)
class SessionQuotas:
    """Each kind of request has its own quota, so that an operator that repeats one can still make the others."""

    calls: TapeQuota = field(default_factory=lambda: TapeQuota(20_000, 16 * MIB))
    reads_over_budget: TapeQuota = field(default_factory=lambda: TapeQuota(100, MIB))
    changes_over_budget: TapeQuota = field(default_factory=lambda: TapeQuota(100, MIB))
    diagnoses: TapeQuota = field(default_factory=lambda: TapeQuota(2000, MIB))
    consents: TapeQuota = field(default_factory=lambda: TapeQuota(2000, MIB))
    detections: TapeQuota = field(default_factory=lambda: TapeQuota(2000, MIB))


def size_on_tape(event: TapeEvent) -> int:
    return len(event.line().encode(errors="replace")) + 1
