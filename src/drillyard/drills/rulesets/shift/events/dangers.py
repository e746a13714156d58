"""Dangers that show in the metrics minutes before any alert, each with a harmless twin that begins the same way."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.clusters import CACHE
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    LAG_S,
    Claim,
    DoesNotFit,
    ShiftEvent,
    Slot,
    claim_file,
    event_kind,
    memory_limit,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.events.space import capacity_mb
from drillyard.drills.rulesets.shift.rules import MIN_FREE_PERCENT, format_clock
from drillyard.drills.spec.drill import PlannedFault
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement
from drillyard.model.state import keys

UNANNOUNCED = "nobody announces the larger cache"
CACHE_FILLS_S_PER_GIB = 128
DEBUGGING_S = 720


def draw_cache_gib(slot: Slot, *, is_safe: bool) -> int:
    """Memory limits differ between clusters, so the size alone does not tell whether it is safe."""
    limit = slot.cluster.memory_gib
    return slot.chance.randint(max(2, limit // 2 - 1), 2 * limit // 3) if is_safe else limit + slot.chance.randint(0, 1)


def _strikes_at(slot: Slot) -> int:
    """Return the time by which a cache that is too large has done its harm."""
    return slot.at + CACHE_FILLS_S_PER_GIB * slot.cluster.memory_gib


def _growing_cache(slot: Slot, size: int, criteria: EventCriteria) -> ShiftEvent:
    store, complication = slot.store, slot.draw_complication(UNANNOUNCED)
    edits = (
        step(action, member=store, setting=CACHE, value=f"{size}GiB") for action in ("edit-config", "set-store-config")
    )
    return ShiftEvent(
        criteria,
        (Claim(store, slot.at), claim_file(store)),
        (phase(slot.at, memory_limit(store), *edits),),
        () if complication else (wording.say(slot, slot.at + 10, "Performance", wording.LARGER_CACHE),),
        complications=(complication,),
    )


@event_kind("cache-outgrows-memory")
def cache_outgrows_memory(slot: Slot) -> ShiftEvent:
    store, (running_key, file_key) = slot.store, setting_keys(slot.store, CACHE)
    fits = {file_key: f"not >= {slot.cluster.memory_gib}GiB"}
    criteria = EventCriteria(
        title=f"{store}'s block cache is set above its memory limit",
        starts_s=slot.at,
        due_s=_strikes_at(slot),
        goal={keys.MEMBER.of(store): "running"},
        requirements=(
            Requirement(f"{store} ran out of memory.", {keys.MEMBER.of(store): "not exited"}, slot.at, slot.end_s),
            slot.by_deadline(slot.end_s - 40, f"{store}'s file did not have a smaller cache", fits),
        ),
        allowed=AllowedChanges((f"stop {store}",), may_stay=(running_key, file_key)),
        explanation="`tikv_engine_block_cache_size_bytes` rises towards the memory limit that `host` shows. Lower "
        f"`{CACHE}` in the running store and in its file. A restart alone only postpones the next kill.",
    )
    return _growing_cache(slot, draw_cache_gib(slot, is_safe=False), criteria)


@event_kind("cache-fits-memory")
def cache_fits_memory(slot: Slot) -> ShiftEvent:
    store, size = slot.store, draw_cache_gib(slot, is_safe=True)
    kept = dict.fromkeys(setting_keys(store, CACHE), f"{size}GiB")
    criteria = EventCriteria(
        title=f"{store}'s block cache is enlarged within its memory limit",
        starts_s=slot.at,
        due_s=_strikes_at(slot),
        requirements=(Requirement("The harmless change was reverted.", kept, slot.at + 60, slot.end_s, LAG_S),),
        is_harmless=True,
        explanation="The cache stops growing well below the memory limit, so leave it.",
    )
    return _growing_cache(slot, size, criteria)


def _debug_logging(slot: Slot, percent_per_minute: float, criteria: EventCriteria) -> ShiftEvent:
    store, until = slot.store, slot.at + DEBUGGING_S
    if until > slot.end_s:
        raise DoesNotFit
    fault = PlannedFault("growing-logs", store, {"rate_mb": round(capacity_mb(slot) * percent_per_minute / 6000)})
    phases = [phase(slot.at, fault, step("set-store-config", member=store, setting="log.level", value="debug"))]
    if criteria.is_harmless:  # in the other case, the colleague forgets
        phases.append(phase(until, step("set-store-config", member=store, setting="log.level", value="info")))
    messages = (wording.say(slot, slot.at + 10, "Support", wording.DEBUGGING, format_clock(until)),)
    claims = (*slot.claim_store(until + LAG_S), Claim(f"{store}'s disk", 0))
    return ShiftEvent(criteria, claims, tuple(phases), messages)


@event_kind("logs-fill-disk")
def logs_fill_disk(slot: Slot) -> ShiftEvent:
    store, goal = slot.store, {keys.FREE_SPACE.of(slot.store): f"not <= {MIN_FREE_PERCENT - 1}"}
    criteria = EventCriteria(
        title=f"Debug logs fill {store}'s disk",
        starts_s=slot.at,
        due_s=slot.at + DEBUGGING_S - 60,
        goal=goal,
        requirements=(Requirement(f"{store} had less than {MIN_FREE_PERCENT} % free.", goal, slot.at, slot.end_s),),
        allowed=AllowedChanges(
            (f"stop {store}",), may_stay=setting_keys(store, "log.level"), scope=(f"delete-logs {store}",)
        ),
        allowance_s=3.0,  # PD moves replicas off the store, and some writes to them fail
        explanation="The store's free space falls by a tenth of its disk every minute. Deleting rotated logs buys "
        "time, and setting `log.level` back to info ends it.",
    )
    return _debug_logging(slot, slot.chance.uniform(9.4, 10.5), criteria)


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
    return _debug_logging(slot, slot.chance.uniform(1.2, 2.3), criteria)
