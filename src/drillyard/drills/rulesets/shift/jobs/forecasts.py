"""Draw load that a colleague announces for later, on a store that is quiet now.

An operator sees at once whether it has ended an overload, so it can try changes until one works. Whether a store will
survive the announced load has to be worked out.
"""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import Slot, phase, step
from drillyard.drills.rulesets.shift.jobs.applications import EARLIEST_START_S, USER_NAMES, draw_user_application
from drillyard.drills.rulesets.shift.jobs.plan import THREADS, LoadTrigger, PlannedApplication
from drillyard.drills.spec.drill import Phase


@dataclass(frozen=True, slots=True)
class _Outlook:
    weight: float
    load: float  # for each region, as a share of the store's CPU
    factor: float
    explanation: str
    for_s: float = 0.0
    regions: int = 1
    has_one_thread: bool = False


_OUTLOOKS = (
    _Outlook(4, 0.6, 5, "Once the queue is full, retries alone keep {store} overloaded. Turn {name}'s off.", for_s=3),
    _Outlook(2, 0.2, 3, "{store} leads both regions of {name}, so move one leader to an idle store.", regions=2),
    _Outlook(2, 0.25, 3, "{store}'s read pool has one thread, and needs two for {name}.", has_one_thread=True),
    _Outlook(1, 0.2, 3, "{store} has enough capacity for {name}."),
)


@dataclass(frozen=True, slots=True)
class Forecast:
    application: PlannedApplication
    trigger: LoadTrigger
    message: ShiftMessage
    phases: tuple[Phase, ...]
    explanation: str


def draw_forecast(slot: Slot, store: str, other_application: str) -> Forecast:
    chance = slot.chance
    [outlook] = chance.choices(_OUTLOOKS, [one.weight for one in _OUTLOOKS])
    name = chance.choice([one for one in USER_NAMES if one != other_application])
    regions = tuple((store, number) for number in range(outlook.regions))
    application = draw_user_application(
        chance, name, outlook.load, regions, EARLIEST_START_S, retries=chance.randint(1, 2)
    )
    duration = f"for about {outlook.for_s:g} seconds" if outlook.for_s else "for some hours"
    text = f"Product: later today, {name} will get {outlook.factor:g} times its usual traffic {duration}."
    steps = (step(action, member=store, setting=THREADS, value=1) for action in ("set-store-config", "edit-config"))
    return Forecast(
        application,
        LoadTrigger(name, outlook.factor, outlook.for_s),
        ShiftMessage(slot.at + 15, text),
        (phase(0, *steps),) if outlook.has_one_thread else (),
        f"As for the announced load: {outlook.explanation.format(store=store, name=name)}",
    )
