"""Limit the retries to a region that has had no leader, or no disk space, for longer than an election takes.

Requests for such a region pile up until their deadlines, and each retry can cost two PD lookups and a new
connection. The requests therefore take turns to retry. Regions tend to recover together, so as soon as one of them
serves a request again, all waiting requests retry. A request's first attempt is never delayed.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

ELECTION_S = 3.0  # retries are not limited during this first part of an outage
RETRY_INTERVAL_S = 1.0  # client-go pauses for up to 0.5 s after a region error, and 2 s after a connection error
FORGET_AFTER_S = 60.0  # after this long without an attempt, the next failure starts a new outage

Subject = tuple[int, bool]  # a region's ID, and whether the requests are reads; a full disk stops only writes


@dataclass(slots=True)
class _Outage:
    began_at: float
    last_attempt_at: float


class RegionOutages:
    def __init__(self) -> None:
        self._outages: dict[Subject, _Outage] = {}
        self._recovered = asyncio.Event()

    def record_failure(self, subject: Subject) -> None:
        now, outage = asyncio.get_running_loop().time(), self._outages.get(subject)
        if outage is None or now - outage.last_attempt_at > FORGET_AFTER_S:
            self._outages[subject] = _Outage(now, now)
        else:
            outage.last_attempt_at = now

    def record_success(self, subject: Subject) -> None:
        if subject in self._outages:
            self._outages.clear()
            self._recovered.set()
            self._recovered.clear()

    def record_leader(self, subject: Subject) -> None:
        """Record that a store has named the region's leader, so that the request can go there without waiting."""
        if (outage := self._outages.get(subject)) is not None:
            outage.began_at = asyncio.get_running_loop().time()

    async def wait_for_turn(self, subject: Subject, until: float) -> bool:
        """Wait until a request may be retried. Return False if its deadline, `until`, comes first."""
        now = asyncio.get_running_loop().time
        while now() < until:
            outage = self._outages.get(subject)
            if outage is None:
                return True
            next_turn_at = outage.last_attempt_at + RETRY_INTERVAL_S
            if now() - outage.began_at < ELECTION_S or now() >= next_turn_at:
                outage.last_attempt_at = now()
                return True
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(next_turn_at, until)):
                    await self._recovered.wait()
        return False
