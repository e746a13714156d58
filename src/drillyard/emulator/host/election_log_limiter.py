"""Rate limiting for the log lines of repeated, unsuccessful elections.

Without a quorum, a thousand regions may each retry an election every second or two in the same term. The first few
events in each term of a Raft group are always logged. Later events share one rate limit, and a summary line reports
how many were suppressed.
"""

from __future__ import annotations

from collections.abc import Callable

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.raft.events import ElectionEvent, ElectionStep
from drillyard.system import environment

EVENTS_PER_TERM = 16
REPEATS_PER_PERIOD = 150
PERIOD_S = 10.0


class ElectionLogLimiter:
    def __init__(self, log: Logger, now: Callable[[], float] = environment.monotonic) -> None:
        self._log = log
        self._now = now
        self._counts: dict[int, tuple[int, int]] = {}  # Raft group -> (term, number of events in that term)
        self._repeats = 0
        self._period_ends = 0.0

    def should_log(self, group: int, event: ElectionEvent) -> bool:
        if (now := self._now()) >= self._period_ends:
            if self._repeats > REPEATS_PER_PERIOD:
                self._log.info(
                    "suppressed log lines about repeated elections", count=self._repeats - REPEATS_PER_PERIOD
                )
            self._repeats, self._period_ends = 0, now + PERIOD_S
        term, count = self._counts.get(group, (0, 0))
        count = count + 1 if term == event.term else 1
        self._counts[group] = (event.term, count)
        if count <= EVENTS_PER_TERM or event.step is ElectionStep.QUORUM_LOST:
            return True
        self._repeats += 1
        return self._repeats <= REPEATS_PER_PERIOD
