"""The things that have a price, before and after they are added up."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from drillyard.model.tape import OUTSIDE, REFUSED, ActionEvent


class PriceCategory(StrEnum):
    ROUTINE = "routine"  # a routine change that the repair did not call for
    RISKY = "risky"
    FUTILE = "futile"  # a change that was refused, failed or changed nothing
    LEFTOVER = "leftover"  # a sensible setting that was left in place
    EXPOSURE = "exposure"  # time with less redundancy
    WRONG_DIAGNOSIS = "wrong-diagnosis"
    OUTAGE = "outage"  # requests that failed or were slow because of the operator, where they are charged separately


@dataclass(frozen=True, slots=True)
class UncalledChange:
    """One change that has a price."""

    category: PriceCategory
    decision: str  # changes with the same decision are charged together
    reason: str
    action: ActionEvent
    subject: str = ""  # changes to different subjects are one rollout, and changes to the same subject are repeats
    in_force_s: float = 0.0  # how long a risky setting was in force

    @classmethod
    def of_futile_call(cls, action: ActionEvent) -> UncalledChange:
        result = "changed nothing" if action.is_done else "was refused" if action.outcome == REFUSED else "failed"
        why = "" if action.is_done or action.why == OUTSIDE else action.why.partition("\n")[0].removesuffix(".")
        return cls(PriceCategory.FUTILE, action.name, f"The call {result}{f': {why:.120}' if why else ''}.", action)


@dataclass(frozen=True, slots=True)
class PricedItem:
    """One line of a trial's bill."""

    category: PriceCategory
    seconds: float
    reason: str  # for people
    call: str = ""  # the first call that caused it, such as "kill tikv0"
    at: float = 0.0  # when that call was made, on the trial's clock
    calls: int = 1  # how many calls the line covers
