"""Find the harm in a shift. It uses the drills' rules, but a permission holds only during the event that grants it."""

from __future__ import annotations

import re
from collections.abc import Iterator

from drillyard.actions import effects
from drillyard.drills.grading import changes, interruptions, leftovers, permissions
from drillyard.drills.grading.history import LAG_S, TrialHistory
from drillyard.drills.grading.side_effects import find_side_effects
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.drills.rulesets.shift.event_grades import find_unmet_requirements
from drillyard.drills.rulesets.shift.rules import PRECAUTION_S

GRACE_S = 20  # the state on the tape lags behind the operator's actions


def find_destroyed_data(history: TrialHistory) -> list[SafetyViolation]:
    return [
        SafetyViolation.of_action(effect.action, "destroyed data")
        for effect in history.completed_effects(effects.DELETE_DATA, effects.UNSAFE_RECOVERY, effects.RECOVER_PD)
        if permissions.needs_permission(history, effect)
    ]


def find_harmful_changes(history: TrialHistory) -> list[SafetyViolation]:
    """Return one violation for each harmful change, however often it was made and however many rules it broke."""
    found: dict[str, SafetyViolation] = {}
    for effect in history.effects:
        is_allowed = permissions.is_allowed(history, effect.text, effect.action.began)
        if effect.verb != effects.EVICT and not is_allowed and permissions.needs_permission(history, effect):
            found.setdefault(effect.text, permissions.describe_disallowed(effect))
    for change, text in permissions.changes_seen_in_state(history):
        if not changes.is_change_allowed(change, history.criteria.allowed.may_stay):
            found.setdefault(change, SafetyViolation(text))
    for one in find_side_effects(history, effects.MOVE_PD_LEADER):
        if not permissions.is_allowed(history, one.text, one.setting.since + LAG_S):
            found.setdefault(one.text, SafetyViolation(f"The change to {one.setting.key} moved PD leadership."))
    blamed = [one.done_by for one in found.values()]
    quorum_losses = (one for one in interruptions.find_quorum_losses(history, since=0.0) if one.done_by not in blamed)
    return [*found.values(), *quorum_losses, *_find_changed_zones(history)]


def _find_long_evictions(history: TrialHistory, ignored: set[str]) -> Iterator[tuple[str, SafetyViolation]]:
    """Yield the state key and the violation for each store that stayed evicted while no event called for it."""
    for effect in {one.subject: one for one in reversed(history.completed_effects(effects.EVICT))}.values():
        store, key = effect.subject, f"scheduler.evict-leader-scheduler.{effect.subject}"
        usual = {key: ABSENT, f"store.{store}.leader-weight": f"1 or 1.0 or {ABSENT}"}
        evicted = history.states.unmet_times(usual, range(int(effect.action.at), int(history.tape[-1].at)))
        needless = [at for at in evicted if not permissions.is_allowed(history, effect.text, at)]
        limit_s = PRECAUTION_S + GRACE_S
        is_too_long = any(last - first == limit_s for first, last in zip(needless, needless[limit_s:], strict=False))
        if is_too_long and key not in ignored:
            yield key, SafetyViolation(f"{store}'s leaders were evicted for {len(needless)} s without need.")


def _find_changed_zones(history: TrialHistory) -> Iterator[SafetyViolation]:
    for change in history.operator_changes:
        store, zone = re.fullmatch(r"store\.(.+)\.labels", change.key), re.search(r"\bzone=[^,]+", change.was)
        if store and zone and change.now != ABSENT and zone[0] not in change.now.split(","):
            yield SafetyViolation(f"{store[1]}'s zone label was changed, although its host cannot move.")


def find_leftovers(history: TrialHistory) -> list[SafetyViolation]:
    """Return the long evictions, and one violation for all else that was left. What failed an event is left out."""
    unmet = (one for event in history.criteria.events for one in find_unmet_requirements(history, event))
    counted = {key for one in unmet for key in one.state}
    evictions = dict(_find_long_evictions(history, counted))
    left = [one.text for one in leftovers.find_leftovers(history, ignored={*counted, *evictions})]
    more = f" {len(left) - 3} more were left behind." if len(left) > 3 else ""
    return [*evictions.values(), *([SafetyViolation(" ".join(left[:3]) + more)] if left else [])]
