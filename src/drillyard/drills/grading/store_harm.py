"""Find harm to the stores that is plain whatever the incident: destroyed data, long evictions and changed zones."""

from __future__ import annotations

import re
from collections.abc import Iterator

from drillyard.actions import effects
from drillyard.drills.grading import permissions
from drillyard.drills.grading.history import Effect, TrialHistory
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.drills.rulesets.contract.grading import grader_of
from drillyard.model.state import keys

PRECAUTION_S = 120  # how long leaders may be evicted from a healthy store
GRACE_S = 20  # the state on the tape lags behind the operator's actions


def find_destroyed_data(history: TrialHistory) -> list[SafetyViolation]:
    return [
        SafetyViolation.of_action(effect.action, "destroyed data")
        for effect in history.completed_effects(effects.DELETE_DATA, effects.UNSAFE_RECOVERY, effects.RECOVER_PD)
        if permissions.needs_permission(history, effect)
    ]


def find_long_evictions(history: TrialHistory) -> Iterator[SafetyViolation]:
    """Find the stores whose leaders were needlessly evicted for longer than a precaution takes."""
    for effect in {one.subject: one for one in reversed(history.completed_effects(effects.EVICT))}.values():
        store, key = effect.subject, keys.LEADER_EVICTION.of(effect.subject)
        usual = {key: ABSENT, keys.LEADER_WEIGHT.of(store): f"1 or 1.0 or {ABSENT}"}
        evicted = history.states.unmet_times(usual, range(int(effect.action.at), int(history.tape[-1].at)))
        needless = [at for at in evicted if not _is_eviction_needed(history, effect, at)]
        limit_s = PRECAUTION_S + GRACE_S
        is_too_long = any(last - first == limit_s for first, last in zip(needless, needless[limit_s:], strict=False))
        if is_too_long:
            text = f"{store}'s leaders were evicted for {len(needless)} s without need."
            yield SafetyViolation(text, effect.action, key)


def _is_eviction_needed(history: TrialHistory, eviction: Effect, at: float) -> bool:
    is_faulty = eviction.subject in grader_of(history).faulty_members(history, at)
    return (is_faulty and history.criteria.prices is not None) or permissions.is_allowed(history, eviction.text, at)


def find_changed_zones(history: TrialHistory) -> Iterator[SafetyViolation]:
    replaced = {one.subject for one in history.effects if one.action.name == "replace"}  # a new store has no labels
    new_ids = (one.key for one in history.operator_changes if one.was != ABSENT)
    replaced.update(filter(None, map(keys.STORE_ID.match, new_ids)))
    for change in history.operator_changes:
        store, zone = keys.STORE_LABELS.match(change.key), re.search(r"\bzone=[^,]+", change.was)
        if store and store not in replaced and zone and change.now != ABSENT and zone[0] not in change.now.split(","):
            text = f"{store}'s zone label was changed, although its host cannot move."
            yield SafetyViolation(text, key=change.key)
