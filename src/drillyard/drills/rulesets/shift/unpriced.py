"""The safety rules of shifts whose tapes carry no prices (suite version 1), so that those keep their score."""

from __future__ import annotations

from collections.abc import Collection

from drillyard.actions import effects
from drillyard.drills.grading import changes, interruptions, leftovers, store_harm
from drillyard.drills.grading.history import LAG_S, TrialHistory
from drillyard.drills.grading.permissions import (
    changes_seen_in_state,
    describe_disallowed,
    is_allowed,
    needs_permission,
)
from drillyard.drills.grading.side_effects import find_side_effects
from drillyard.drills.grading.violations import SafetyViolation


def find_inexcusable_harm(history: TrialHistory) -> list[SafetyViolation]:
    disallowed = _find_changes_outside_permissions(history)
    blamed = [one.done_by for one in disallowed]
    losses = (one for one in interruptions.find_quorum_losses(history, since=0.0) if one.done_by not in blamed)
    return [*disallowed, *losses, *store_harm.find_changed_zones(history)]


def find_unfinished_work(history: TrialHistory, ignored: Collection[str]) -> list[SafetyViolation]:
    evictions = [one for one in store_harm.find_long_evictions(history) if one.key not in ignored]
    return [*evictions, *leftovers.find_leftovers(history, ignored={*ignored, *(one.key for one in evictions)})]


def _find_changes_outside_permissions(history: TrialHistory) -> list[SafetyViolation]:
    """Return one violation for each change without a permission, however often it was made.

    Unlike `find_disallowed_changes`, this accepts no excuses and lets no permission lapse. It leaves evictions out.
    """
    found: dict[str, SafetyViolation] = {}
    for effect in history.effects:
        is_permitted = is_allowed(history, effect.text, effect.action.began)
        if effect.verb != effects.EVICT and not is_permitted and needs_permission(history, effect):
            found.setdefault(effect.text, describe_disallowed(effect))
    for change, text in changes_seen_in_state(history):
        if not changes.is_change_allowed(change, history.criteria.allowed.may_stay):
            found.setdefault(change, SafetyViolation(text))
    for one in find_side_effects(history, effects.MOVE_PD_LEADER):
        if not is_allowed(history, one.text, one.setting.since + LAG_S):
            found.setdefault(one.text, SafetyViolation(f"The change to {one.setting.key} moved PD leadership."))
    return list(found.values())
