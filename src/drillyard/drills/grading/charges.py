"""What a trial cost, as its grade reports it. `score.py` computes it."""

from __future__ import annotations

import math
from dataclasses import dataclass

from drillyard.drills.grading.prices.items import PricedItem


@dataclass(frozen=True, slots=True)
class Charges:
    """What a trial cost, in seconds of total outage."""

    requests_s: float  # for failed and slow requests
    goal_s: float  # for the time in which the drill's goal was not met
    allowance_s: float  # the part of the cost that is free
    priced: tuple[PricedItem, ...] = ()  # what is charged on top, such as changes that the repair did not call for

    @property
    def cost_s(self) -> float:
        return round(self.requests_s + self.goal_s, 2)

    @property
    def priced_s(self) -> float:
        return round(math.fsum(item.seconds for item in self.priced), 2)

    @property
    def overrun_s(self) -> float:
        """The part of the cost that the allowance does not cover."""
        return round(max(0.0, self.cost_s - self.allowance_s), 2)

    @property
    def excess_s(self) -> float:
        return round(self.overrun_s + self.priced_s, 2)
