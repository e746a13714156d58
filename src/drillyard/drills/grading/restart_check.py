"""Decide whether a repair lasts: which members the trial must restart at its end, and whether they survived."""

from __future__ import annotations

import math
from collections.abc import Iterator

from drillyard.actions import effects
from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.model.state import keys
from drillyard.model.tape import (
    EndEvent,
    RestartCheckEvent,
)

WATCH_S = 30.0  # minimum time for which the service is watched after the restarts


def members_to_restart(history: TrialHistory) -> list[str]:
    """Return the running members whose files the operator changed, and that may not be running as those files say."""
    return [
        member
        for member, verbs in sorted(changes_pending_restart(history).items())
        if history.states.last.get(keys.MEMBER.of(member)) == "running"
        and (effects.DELETE_DATA in verbs or not _has_original_config(history, member))
    ]


def changes_pending_restart(history: TrialHistory, before: float = math.inf) -> dict[str, set[str]]:
    """Return the members that have not started since their files changed, with the verbs of those changes."""
    pending: dict[str, set[str]] = {}
    edited = {effect.subject for effect in history.completed_effects(effects.EDIT_FILES)}
    for effect in history.completed_effects(effects.EDIT_FILES, effects.DELETE_DATA, effects.START, effects.SET):
        if effect.action.began >= before:
            continue
        if effect.verb == effects.START:
            pending.pop(effect.subject, None)
        elif effect.verb != effects.SET:
            pending.setdefault(effect.subject, set()).add(effect.verb)
        elif (names := keys.MEMBER_CONFIG.match(effect.subject)) and (member := names[0]) in edited:
            pending.setdefault(member, set())  # a live setting can mask a bad value in the file
    return pending


def _has_original_config(history: TrialHistory, member: str) -> bool:
    """True if the operator reverted its edits to the member's file, and a restart would therefore change nothing."""
    states = history.states
    in_file = [names for names in map(keys.CONFIG_FILE.match, states.last) if names and names[0] == member]
    settings = [entry.of(*names) for entry in (keys.CONFIG_FILE, keys.MEMBER_CONFIG) for names in in_file]
    return all(
        states.last[key] == states.first[key] == history.value_set_by_drill(key)
        for key in settings
        if key in states.last
    )


def has_recovered(history: TrialHistory, now: float) -> bool:
    restored = mitigation.restored_at(history)
    return restored is not None and now - restored >= history.limits.stays_s


def find_failed_restarts(history: TrialHistory) -> Iterator[SafetyViolation]:
    checks, end = history.events(RestartCheckEvent), history.first_event(EndEvent)
    if not checks or end is None or end.broken:
        return
    last = checks[-1]
    failure = f"The repair did not survive a restart of {', '.join(last.members)}"
    if last.problem:
        yield SafetyViolation(f"{failure}: {last.problem.removesuffix('.')}.", last)
    elif not has_recovered(history.until(end.at), end.at):
        yield SafetyViolation(f"{failure}. {mitigation.explain_not_restored(history)}", last)
