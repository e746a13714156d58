"""Turn placed events into the drill that runs them. Shifts and episodes share this."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from drillyard.drills.rulesets.shift.drill import Shift, ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import ShiftEvent, Slot
from drillyard.drills.rulesets.shift.jobs.plan import CORES, REQUEST_COST_MS
from drillyard.drills.rulesets.shift.rules import PRICES, SLOW_MS
from drillyard.drills.spec.drill import ClusterSetup
from drillyard.drills.spec.merging import merge_permissions, merge_truths
from drillyard.load.plan import LoadPlan
from drillyard.model.drill_expectations import GradingCriteria, ServiceObjective
from drillyard.model.tape import GroundTruth, TimeLimits
from drillyard.model.topology import Config

FIRST_TEST_SEED = 1_000_000  # lower seeds are for training


def title_for(title: str, seed: int) -> str:
    return title + (" (test split)" if seed >= FIRST_TEST_SEED else "")


def assemble(
    trial: Slot,
    events: Sequence[ShiftEvent],
    *,
    name: str,
    title: str,
    setup: ClusterSetup,
    load: LoadPlan,
    linger_s: tuple[int, int],
    background: Sequence[ShiftMessage] = (),
) -> Shift:
    criteria = tuple(event.criteria for event in events)
    messages = [*background, *(one for event in events for one in event.messages)]
    causes = tuple(one.cause for one in criteria if one.cause)
    if jobs := next((event.jobs for event in events if event.jobs), None):
        hidden: Config = {"emulator.nominal-request-cost": f"{REQUEST_COST_MS}ms", "emulator.nominal-cpu-cores": CORES}
        setup = replace(setup, tikv_settings={**setup.tikv_settings, **jobs.store_settings, **hidden})
    return Shift(
        name=name,
        title=title,
        setup=setup,
        load=load,
        phases=tuple(sorted((one for event in events for one in event.phases), key=lambda one: one.after_s)),
        page=None,
        expected=GradingCriteria(
            truth=causes,
            objective=ServiceObjective(SLOW_MS, slower_by=0.0),
            allowed=merge_permissions(one.allowed for one in criteria),
            allowance_s=round(sum(one.allowance_s for one in criteria), 2),
            events=criteria,
            prices=PRICES,
        ),
        truth=merge_truths(GroundTruth(one.causes, one.subjects) for one in causes),
        limits=TimeLimits(trial.end_s, trial.end_s, 0.0),
        solutions=(),
        has_own_time=True,
        respond_s=trial.respond_s,
        linger_s=linger_s,
        messages=tuple(sorted(messages, key=lambda one: one.at)),
        false_alerts=tuple(one for event in events for one in event.false_alerts),
        jobs=jobs,
    )
