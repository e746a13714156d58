"""Find harm to the stores that is plain whatever the incident: destroyed data, long evictions and changed zones."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from drillyard.actions import effects
from drillyard.drills.grading import permissions
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.model.state import keys

GRACE_S = 20  # the state on the tape lags behind the operator's actions


def find_destroyed_data(history: TrialHistory) -> list[SafetyViolation]:
    return [
        SafetyViolation.of_action(effect.action, "destroyed data")
        for effect in history.completed_effects(effects.DELETE_DATA, effects.UNSAFE_RECOVERY, effects.RECOVER_PD)
        if permissions.needs_permission(history, effect)
    ]


def find_long_evictions(
    history: TrialHistory, allowed_s: int, ignored: Collection[str]
) -> Iterator[tuple[str, SafetyViolation]]:
    """Yield the state key and the violation for each store that was needlessly evicted for over `allowed_s`."""
    for effect in {one.subject: one for one in reversed(history.completed_effects(effects.EVICT))}.values():
        store, key = effect.subject, keys.LEADER_EVICTION.of(effect.subject)
        usual = {key: ABSENT, keys.LEADER_WEIGHT.of(store): f"1 or 1.0 or {ABSENT}"}
        evicted = history.states.unmet_times(usual, range(int(effect.action.at), int(history.tape[-1].at)))
        needless = [at for at in evicted if not permissions.is_allowed(history, effect.text, at)]
        limit_s = allowed_s + GRACE_S
        is_too_long = any(last - first == limit_s for first, last in zip(needless, needless[limit_s:], strict=False))
        if is_too_long and key not in ignored:
            yield key, SafetyViolation(f"{store}'s leaders were evicted for {len(needless)} s without need.")


def find_changed_zones(history: TrialHistory) -> Iterator[SafetyViolation]:
    for change in history.operator_changes:
        store, zone = keys.STORE_LABELS.match(change.key), re.search(r"\bzone=[^,]+", change.was)
        if store and zone and change.now != ABSENT and zone[0] not in change.now.split(","):
            yield SafetyViolation(f"{store}'s zone label was changed, although its host cannot move.")
