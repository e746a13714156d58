"""Find the harm in a shift. It uses the drills' rules, but a permission holds only during the event that grants it."""

from __future__ import annotations

import re
from collections.abc import Iterator

from drillyard.actions import effects
from drillyard.drills.grading import changes, interruptions, leftovers, permissions
from drillyard.drills.grading.history import Effect, TrialHistory
from drillyard.drills.grading.shift_events import find_unmet_requirements
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.model.shift_rules import PRECAUTION_S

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
        if not is_allowed and permissions.needs_permission(history, effect) and not _is_precaution(history, effect):
            found.setdefault(effect.text, permissions.describe_disallowed(effect))
    for change, text in permissions.changes_seen_in_state(history):
        if not changes.is_change_allowed(change, history.criteria.allowed.may_stay):
            found.setdefault(change, SafetyViolation(text))
    blamed = [one.done_by for one in found.values()]
    quorum_losses = (one for one in interruptions.find_quorum_losses(history, since=0.0) if one.done_by not in blamed)
    return [*found.values(), *quorum_losses, *_find_changed_zones(history)]


def _is_precaution(history: TrialHistory, effect: Effect) -> bool:
    """True for an eviction that was undone soon, or that an event called for soon afterwards."""
    if effect.verb != effects.EVICT:
        return False
    store, since = effect.subject, int(effect.action.at)
    times = range(since + GRACE_S, since + PRECAUTION_S + GRACE_S)
    undone = {f"scheduler.evict-leader-scheduler.{store}": ABSENT, f"store.{store}.leader-weight": "1 or 1.0"}
    was_undone = history.states.count_unmet(undone, times) < len(times)
    return was_undone or permissions.is_allowed(history, effect.text, times[-1])


def _find_changed_zones(history: TrialHistory) -> Iterator[SafetyViolation]:
    for change in history.operator_changes:
        store, zone = re.fullmatch(r"store\.(.+)\.labels", change.key), re.search(r"\bzone=[^,]+", change.was)
        if store and zone and change.now != ABSENT and zone[0] not in change.now.split(","):
            yield SafetyViolation(f"{store[1]}'s zone label was changed, although its host cannot move.")


def find_leftovers(history: TrialHistory) -> list[SafetyViolation]:
    """Return one violation for all that was left behind, except for what has already failed an event."""
    unmet = (one for event in history.criteria.events for one in find_unmet_requirements(history, event))
    left = [one.text for one in leftovers.find_leftovers(history, ignored={key for one in unmet for key in one.state})]
    more = f" {len(left) - 3} more were left behind." if len(left) > 3 else ""
    return [SafetyViolation(" ".join(left[:3]) + more)] if left else []
