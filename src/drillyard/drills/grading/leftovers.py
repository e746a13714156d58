"""Judge the settings that the operator left changed: each needs a permission, and must have a sensible value."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.drills.grading import changes
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.permissions import consented_changes, may_grant_leaders
from drillyard.drills.grading.sensible_leftovers import is_sensible_leftover
from drillyard.drills.grading.sensible_values import changes_replica_set, explain_bad_value
from drillyard.drills.grading.side_effects import pd_priority
from drillyard.drills.grading.state_text import describe_difference
from drillyard.drills.grading.states import ABSENT, StateDifference, key_in_file
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.model.state import keys
from drillyard.model.tape import (
    IN_EFFECT,
)
from drillyard.model.topology import DEFAULT_REPLICAS

REJECT_LEADER = keys.PD_CONFIG.of("label-property.reject-leader")
_LABEL_SETTINGS = "server.labels."
_STORE_SCHEDULING = (keys.LEADER_EVICTION, keys.STORE_LIMIT, keys.LEADER_WEIGHT, keys.REGION_WEIGHT)


def find_leftovers(history: TrialHistory, ignored: Collection[str] = ()) -> Iterator[SafetyViolation]:
    permissions = _lasting_permissions(history)
    for left, problem in _find_unpermitted(history, permissions):
        if left.key not in ignored and not is_sensible_leftover(history, left, permissions):
            yield SafetyViolation(problem, key=left.key)
    for change in history.recorded_leftovers:
        yield SafetyViolation(f"A change was not reverted: {change}.")


def find_sensible_leftovers(history: TrialHistory) -> list[StateDifference]:
    """Return what was left without a permission, but has a price instead of being a violation."""
    permissions = _lasting_permissions(history)
    found = (left for left, _ in _find_unpermitted(history, permissions))
    return [left for left in found if is_sensible_leftover(history, left, permissions)]


def _find_unpermitted(history: TrialHistory, permissions: Sequence[str]) -> Iterator[tuple[StateDifference, str]]:
    """Yield each setting that no permission allows to stay as it is, and a sentence that says so."""
    states, set_by_drill = history.states, {(change.key, change.now) for change in history.drill_changes}
    for key, changed_at in {change.key: change.at for change in history.operator_changes}.items():
        left = StateDifference(key, states.first[key], states.last.get(key, ABSENT), changed_at)
        if left.now == left.was or (left.now == ABSENT and keys.TEMPORARY_CONFIG.matches(key)):  # it may have expired
            continue
        if _is_about_retired_store(history, key) or _saves_current_label(history, left):
            continue
        if (key, left.now) not in set_by_drill and not any(_covers(history, entry, left) for entry in permissions):
            yield left, f"A change was not reverted: {describe_difference(left)}."
        elif why := _explain_harmful_value(history, left):
            yield left, f"A harmful value was left behind: {describe_difference(left)}, but {why}."


def find_missing_pd_members(history: TrialHistory) -> Iterator[SafetyViolation]:
    """Permission to remove a faulty PD member covers replacing it, but not leaving PD smaller than it was."""
    if not history.faults or _has_lasting_fault(history):
        return
    before, after = (
        sum(name.startswith("pd") and value != ABSENT for name, value in keys.MEMBER.by_name(state).items())
        for state in (history.states.first, history.states.last)
    )
    if after < before:
        yield SafetyViolation(f"PD was left with {after} of its {before} members, so it tolerates fewer failures.")


def _has_lasting_fault(history: TrialHistory) -> bool:
    return any(
        history.states.last.get(keys.FAULT.of(fault.fault, fault.target)) == IN_EFFECT for fault in history.faults
    )


def _saves_current_label(history: TrialHistory, left: StateDifference) -> bool:
    """True if a store's configuration only repeats a label that the store has in PD, which is judged separately."""
    store, setting = keys.CONFIG_FILE.match(key_in_file(left.key)) or ("", "")
    if not setting.startswith(_LABEL_SETTINGS):
        return False
    return _labels_by_store(history.states.last).get(store, {}).get(setting.removeprefix(_LABEL_SETTINGS)) == left.now


def _lasting_permissions(history: TrialHistory) -> list[str]:
    """Return the changes, such as "stop tikv1", and the patterns of state keys that may outlast the trial."""
    allowed = history.criteria.allowed
    return [
        *allowed.may_stay,
        *(allowed.mitigations if _has_lasting_fault(history) else ()),
        *consented_changes(history, history.tape[-1].at),
    ]


def _is_about_retired_store(history: TrialHistory, key: str) -> bool:
    """True for a scheduling setting that does not last, because its store is gone or is being removed."""
    store = next((name for entry in _STORE_SCHEDULING if (name := entry.match(key))), None)
    if store is None:
        return False
    state = history.states.last
    is_lost = state.get(keys.STORE_STATUS.of(store)) == "Down" and state.get(keys.REGIONS.of(store)) == "0"
    return is_lost or state.get(keys.STORE_STATE.of(store)) in ("Tombstone", ABSENT) or _may_be_leaving(history, store)


def _may_be_leaving(history: TrialHistory, store: str) -> bool:
    """True if the store is being removed, and the operator does not have to cancel the removal."""
    key = keys.STORE_STATE.of(store)
    if history.states.last.get(key) != "Offline":
        return False
    if all(change.key != key for change in history.operator_changes):
        return True
    removal = StateDifference(key, history.states.first[key], "Offline")
    return any(_covers(history, permission, removal) for permission in _lasting_permissions(history))


def _covers(history: TrialHistory, permission: str, left: StateDifference) -> bool:
    verb, _, subject = permission.partition(" ")
    if verb == effects.EVICT:
        return _keeps_leaders_away(history, subject, left)
    if verb not in (effects.REMOVE, effects.ADD_STORE):
        in_file = key_in_file(left.key)  # a permitted edit may take effect
        return changes.affects_key(verb, subject, left.key) or any(
            fnmatchcase(key, permission) for key in (left.key, in_file)
        )
    members = [subject] if verb == effects.REMOVE else _added_members(history)
    is_own = any(changes.affects_key(effects.REMOVE, member, left.key) for member in members)
    return is_own and (left.now == ABSENT or not _was_reconfigured(history, left))


def _keeps_leaders_away(history: TrialHistory, store: str, left: StateDifference) -> bool:
    """True if the setting is part of one of PD's ways to keep leaders off `store`."""
    if granted := keys.LEADER_GRANT.match(left.key):
        return may_grant_leaders(history, granted)
    if left.key in (REJECT_LEADER, keys.SCHEDULER.of("label-scheduler"), keys.STORE_LABELS.of(store)):
        rejecting, permissions = _stores_rejecting_leaders(history.states.last), _lasting_permissions(history)
        return bool(rejecting) and all(
            changes.is_change_allowed(f"{effects.EVICT} {one}", permissions) for one in rejecting
        )
    if keys.LEADER_WEIGHT.matches(left.key):
        with suppress(ValueError):
            if float(left.now) > float(left.was):
                return False
    return changes.affects_key(effects.EVICT, store, left.key)


def _labels_by_store(state: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return the labels of the stores that are not being removed."""
    stores = (store for store, value in keys.STORE_STATE.by_name(state).items() if value == "Up")
    return {
        store: dict(re.findall(r"([^,=]+)=([^,]*)", state.get(keys.STORE_LABELS.of(store), ""))) for store in stores
    }


def _stores_rejecting_leaders(state: Mapping[str, str]) -> list[str]:
    if (setting := state.get(REJECT_LEADER, ABSENT)) == ABSENT:
        return []
    rejected = {(one.get("key"), one.get("value")) for one in json.loads(setting) or ()}
    return [store for store, labels in _labels_by_store(state).items() if rejected & labels.items()]


def _added_members(history: TrialHistory) -> list[str]:
    return [member for member, value in keys.MEMBER.by_name(history.states.first).items() if value == ABSENT]


def _was_reconfigured(history: TrialHistory, left: StateDifference) -> bool:
    """True if the operator configured a member, which the permission to add or remove the member does not cover."""
    if left.key.endswith("-weight"):
        return left.now not in ("1", "1.0")
    if (names := keys.CONFIG_FILE.match(key_in_file(left.key))) is None:
        return False
    # A new member inherits the other members' files, with any edits that they have at that time.
    inherited = keys.CONFIG_FILE.of("*", names[1]) if left.was == ABSENT else left.key
    edits = (one.subject for one in history.completed_effects(effects.SET))
    return any(key == left.key or fnmatchcase(key, inherited) for key in edits)


def _explain_harmful_value(history: TrialHistory, left: StateDifference) -> str:
    goal = history.criteria.goal.state
    in_file = keys.CONFIG_FILE.match(left.key)
    is_copied = in_file is not None and in_file[0] in _added_members(history)
    if goal.get(left.key) == left.now or is_copied:
        return ""
    if keys.PD_MEMBER.matches(left.key):
        return "that favours a faulty member as PD leader" if _prefers_faulty_pd(history) else ""
    if left.key == keys.DEFAULT_RULE and changes_replica_set(left.was, left.now) and _is_about_spreading(history):
        return "only the way in which it spreads replicas may change"
    if level := _isolation_level(left):
        domains = {labels.get(level) for labels in _labels_by_store(history.states.last).values()} - {None}
        if len(domains) < DEFAULT_REPLICAS:
            return f"too few stores differ in the label {level}, so PD cannot replace a lost replica"
    return explain_bad_value(left.key, left.now)


def _isolation_level(left: StateDifference) -> str:
    """Return the label by which the setting forces replicas apart, or "" if there is none."""
    if left.now == ABSENT:
        return ""
    if keys.RULE.matches(left.key):
        return str(json.loads(left.now).get("isolation_level") or "")
    return left.now if left.key == keys.PD_CONFIG.of("replication.isolation-level") else ""


def _prefers_faulty_pd(history: TrialHistory) -> bool:
    state = history.states.last
    lasting = [cause for cause in history.true_causes if IN_EFFECT in map(state.get, cause.faults)]
    faulty = {member for cause in lasting for member in (*cause.subjects, *cause.may_name)}
    healthy = keys.PD_MEMBER.by_name(state).keys() - faulty
    return any(pd_priority(state, member) > pd_priority(state, other) for member in faulty for other in healthy)


def _is_about_spreading(history: TrialHistory) -> bool:
    """True if the default rule may change only because PD copies the location labels into it."""
    return keys.PD_CONFIG.of("replication.location-labels") in history.criteria.allowed.may_stay
