"""A random factor for rates and latencies that would otherwise be unnaturally constant."""

from __future__ import annotations

from random import Random

from drillyard.system import environment

PERIOD_S = (4.0, 22.0)


class Fluctuation:
    """A factor between `1 - amplitude` and `1 + amplitude` that changes every few seconds.

    Each period is followed by one that is as long and deviates as far the other way, so the mean stays close to 1
    over any long stretch. The factor has a generator of its own, and so does not depend on when it is read. The times
    of the readings must not decrease.
    """

    def __init__(self, amplitude: float, now: float) -> None:
        self._amplitude = amplitude
        self._random = Random(environment.random().getrandbits(64))  # noqa: S311
        self._turns_at = self._ends_at = now
        self._period_s = self._deviation = 0.0

    def at(self, now: float) -> float:
        if now >= self._ends_at:
            self._advance(now)
        return 1 + self._deviation if now < self._turns_at else 1 - self._deviation

    def warp(self, now: float) -> float:
        """Return the time on a clock that runs at the factor's speed."""
        self._advance(now)
        return now + self._deviation * (self._period_s - abs(now - self._turns_at))

    def _advance(self, now: float) -> None:
        while now >= self._ends_at:
            self._period_s = self._random.uniform(*PERIOD_S)
            self._deviation = self._random.uniform(-self._amplitude, self._amplitude)
            self._turns_at = self._ends_at + self._period_s
            self._ends_at = self._turns_at + self._period_s
