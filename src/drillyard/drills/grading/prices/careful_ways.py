"""Recognise a change that the repair calls for, but that was made in a careless way."""

from __future__ import annotations

from collections.abc import Collection

from drillyard.actions import effects
from drillyard.drills.grading.history import LAG_S, TrialHistory
from drillyard.drills.grading.prices.calls import ClusterChange
from drillyard.drills.grading.prices.scope import RepairScope
from drillyard.drills.grading.restart_check import changes_pending_restart
from drillyard.drills.grading.states import ABSENT
from drillyard.model.state import keys
from drillyard.model.tape import ActionEvent

DRAIN_S = 2.0  # an eviction takes at least this long


def explain_careless_stop(
    history: TrialHistory, member: str, action: ActionEvent, scope: RepairScope, faulty: Collection[str]
) -> str:
    """Return what was careless about stopping a working member, as the rest of a sentence, or ""."""
    if _is_repeated_for_nothing(history, member, action):
        return "again, although nothing had changed since it last started"
    # While PD is being rebuilt, no client is served and no leader can be moved.
    if member in faulty or scope.covers(ClusterChange(effects.RECOVER_PD)) or action.name == "rolling-restart":
        return ""
    if scope.has_settings_of(member) and not _reads_new_settings(history, member, action):
        return "before its configuration file had been changed"
    state = history.states.at(action.began)
    if state.get(keys.STORE_STATE.of(member)) == "Offline" and state.get(keys.REGIONS.of(member)) != "0":
        return "before PD had moved its replicas away"
    if state.get(keys.LEADERS.of(member), "0") not in ("0", ABSENT) and not _may_be_drained(history, member, action):
        return "without first moving its leaders away"
    return ""


def _is_repeated_for_nothing(history: TrialHistory, member: str, action: ActionEvent) -> bool:
    found = history.completed_effects(effects.STOP, effects.START, effects.EDIT_FILES, effects.RECOVER_PD)
    verbs = [one.verb for one in found if one.action.at < action.at and one.subject in (member, "")]
    return effects.STOP in verbs and verbs[-1] == effects.START


def _reads_new_settings(history: TrialHistory, member: str, stop: ActionEvent) -> bool:
    """False if the member came back from this stop with the files that it had before."""
    starts = (one.action for one in history.completed_effects(effects.START) if one.subject == member)
    back = next((start for start in starts if start.at >= stop.at), None)
    return back is None or member in changes_pending_restart(history, before=back.began)


def _may_be_drained(history: TrialHistory, store: str, stop: ActionEvent) -> bool:
    """True if an eviction is under way that may have finished, although the recorded state does not show that yet."""
    found = history.completed_effects(effects.EVICT, effects.SET)
    recent = [one for one in found if 0 < stop.began - one.action.at <= 2 * LAG_S]
    ended_at = max((one.action.at for one in recent if one.subject == keys.ANY_SCHEDULER_SETTING), default=0.0)
    evictions = (one.action for one in recent if (one.verb, one.subject) == (effects.EVICT, store))
    return any(ended_at < eviction.at <= stop.began - DRAIN_S for eviction in evictions)
