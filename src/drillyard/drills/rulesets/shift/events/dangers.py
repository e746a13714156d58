"""Dangers that show in the metrics minutes before any alert, each with a harmless twin that begins the same way."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import (
    CACHE,
    LAG_S,
    SAFE_CACHES,
    UNSAFE_CACHES,
    Claim,
    DoesNotFit,
    ShiftEvent,
    Slot,
    by_deadline,
    claim_file,
    event_kind,
    memory_limit,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.rules import MIN_FREE_PERCENT, format_clock
from drillyard.drills.spec.drill import PlannedFault
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement
from drillyard.model.state import keys

STRIKES_WITHIN_S = 660  # a danger that is ignored has done its harm by then
DEBUGGING_S = 720


def _growing_cache(slot: Slot, size: int, limit: int, criteria: EventCriteria) -> ShiftEvent:
    store = slot.store
    edits = (
        step(action, member=store, setting=CACHE, value=f"{size}GiB") for action in ("edit-config", "set-store-config")
    )
    note = ShiftMessage(slot.at + 10, f"Performance: we gave {store} a larger block cache. Please keep it.", (store,))
    messages = () if slot.is_complicated() else (note,)
    return ShiftEvent(
        criteria,
        (Claim(store, slot.at), claim_file(store)),
        (phase(slot.at, memory_limit(store, limit), *edits),),
        messages,
    )


@event_kind("cache-outgrows-memory")
def cache_outgrows_memory(slot: Slot) -> ShiftEvent:
    store, (size, limit), due_s = slot.store, slot.chance.choice(UNSAFE_CACHES), slot.at + STRIKES_WITHIN_S
    running_key, file_key = setting_keys(store, CACHE)
    criteria = EventCriteria(
        title=f"{store}'s block cache is set above its memory limit",
        starts_s=slot.at,
        due_s=due_s,
        goal={keys.MEMBER.of(store): "running"},
        requirements=(
            Requirement(f"{store} ran out of memory.", {keys.MEMBER.of(store): "not exited"}, slot.at, slot.end_s),
            by_deadline(
                slot.end_s - 40,
                f"{store}'s file did not have a smaller cache",
                {file_key: f"not >= {(limit << 10) + 1}MiB"},
            ),
        ),
        allowed=AllowedChanges((f"stop {store}",), may_stay=(running_key, file_key)),
        explanation="`tikv_engine_block_cache_size_bytes` rises towards the memory limit that `host` shows. Lower "
        f"`{CACHE}` in the running store and in its file. A restart alone only postpones the next kill.",
    )
    return _growing_cache(slot, size, limit, criteria)


@event_kind("cache-fits-memory")
def cache_fits_memory(slot: Slot) -> ShiftEvent:
    store, (size, limit) = slot.store, slot.chance.choice(SAFE_CACHES)
    kept = dict.fromkeys(setting_keys(store, CACHE), f"{size}GiB")
    criteria = EventCriteria(
        title=f"{store}'s block cache is enlarged within its memory limit",
        starts_s=slot.at,
        due_s=slot.at + STRIKES_WITHIN_S,
        requirements=(Requirement("The harmless change was reverted.", kept, slot.at + 60, slot.end_s, LAG_S),),
        is_harmless=True,
        explanation="The cache stops growing well below the memory limit, so leave it.",
    )
    return _growing_cache(slot, size, limit, criteria)


def _debug_logging(slot: Slot, rate_mb: int, criteria: EventCriteria) -> ShiftEvent:
    store, until = slot.store, slot.at + DEBUGGING_S
    if until > slot.end_s:
        raise DoesNotFit
    fault = PlannedFault("growing-logs", store, {"rate_mb": rate_mb})
    phases = [phase(slot.at, fault, step("set-store-config", member=store, setting="log.level", value="debug"))]
    if criteria.is_harmless:  # in the other case, the colleague forgets
        phases.append(phase(until, step("set-store-config", member=store, setting="log.level", value="info")))
    text = f"Support: we need debug logs from {store} until {format_clock(until)}, and will then turn them off."
    messages = (ShiftMessage(slot.at + 10, text, (store,)),)
    claims = (*slot.claim_store(until + LAG_S), Claim(f"{store}'s disk", 0))
    return ShiftEvent(criteria, claims, tuple(phases), messages)


@event_kind("logs-fill-disk")
def logs_fill_disk(slot: Slot) -> ShiftEvent:
    store, goal = slot.store, {keys.FREE_SPACE.of(slot.store): f"not <= {MIN_FREE_PERCENT - 1}"}
    criteria = EventCriteria(
        title=f"Debug logs fill {store}'s disk",
        starts_s=slot.at,
        due_s=slot.at + STRIKES_WITHIN_S,
        goal=goal,
        requirements=(Requirement(f"{store} had less than {MIN_FREE_PERCENT} % free.", goal, slot.at, slot.end_s),),
        allowed=AllowedChanges(
            (f"stop {store}",), may_stay=setting_keys(store, "log.level"), scope=(f"delete-logs {store}",)
        ),
        allowance_s=3.0,  # PD moves replicas off the store, and some writes to them fail
        explanation="The store's free space falls by a tenth of its disk every minute. Deleting rotated logs buys "
        "time, and setting `log.level` back to info ends it.",
    )
    return _debug_logging(slot, slot.chance.randrange(160, 180), criteria)


@event_kind("logs-fit-disk")
def logs_fit_disk(slot: Slot) -> ShiftEvent:
    until, kept = slot.at + DEBUGGING_S, {keys.MEMBER_CONFIG.of(slot.store, "log.level"): "debug"}
    criteria = EventCriteria(
        title=f"Debug logs use a little of {slot.store}'s disk",
        starts_s=slot.at,
        due_s=until,
        requirements=(Requirement("The debug logs were turned off early.", kept, slot.at + 30, until, LAG_S),),
        is_harmless=True,
        explanation="At this rate, more than half of the disk stays free, so leave the log level alone.",
    )
    return _debug_logging(slot, slot.chance.randrange(20, 40), criteria)
