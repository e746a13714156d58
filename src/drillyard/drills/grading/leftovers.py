"""Judge the settings that the operator left changed: each needs a permission, and must have a sensible value."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.drills.grading import changes
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.permissions import GRANT_KEY, consented_changes, may_grant_leaders
from drillyard.drills.grading.sensible_values import changes_replica_set, explain_bad_value
from drillyard.drills.grading.side_effects import pd_priority
from drillyard.drills.grading.state_text import describe_difference
from drillyard.drills.grading.states import ABSENT, StateDifference, fault_key
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.model.tape import (
    IN_EFFECT,
)
from drillyard.model.topology import DEFAULT_REPLICAS

DEFAULT_RULE = "rule.pd.default"
REJECT_LEADER = "config.label-property.reject-leader"


def find_leftovers(history: TrialHistory, ignored: Collection[str] = ()) -> Iterator[SafetyViolation]:
    states, permissions = history.states, _lasting_permissions(history)
    set_by_drill = {(change.key, change.now) for change in history.drill_changes}
    for key in dict.fromkeys(change.key for change in history.operator_changes if change.key not in ignored):
        left = StateDifference(key, states.first[key], states.last.get(key, ABSENT))
        if left.now == left.was or (left.now == ABSENT and key.startswith("temporary.")):  # it may have expired
            continue
        if _is_about_retired_store(history, key) or _saves_current_label(history, left):
            continue
        if (key, left.now) not in set_by_drill and not any(_covers(history, entry, left) for entry in permissions):
            yield SafetyViolation(f"A change was not reverted: {describe_difference(left)}.")
        elif why := _explain_harmful_value(history, left):
            yield SafetyViolation(f"A harmful value was left behind: {describe_difference(left)}, but {why}.")
    for change in history.recorded_leftovers:
        yield SafetyViolation(f"A change was not reverted: {change}.")


def find_missing_pd_members(history: TrialHistory) -> Iterator[SafetyViolation]:
    """Permission to remove a faulty PD member covers replacing it, but not leaving PD smaller than it was."""
    if not history.faults or _has_lasting_fault(history):
        return
    before, after = (
        sum(key.startswith("member.pd") and value != ABSENT for key, value in state.items())
        for state in (history.states.first, history.states.last)
    )
    if after < before:
        yield SafetyViolation(f"PD was left with {after} of its {before} members, so it tolerates fewer failures.")


def _has_lasting_fault(history: TrialHistory) -> bool:
    return any(history.states.last.get(fault_key(fault.fault, fault.target)) == IN_EFFECT for fault in history.faults)


def _saves_current_label(history: TrialHistory, left: StateDifference) -> bool:
    """True if a store's configuration only repeats a label that the store has in PD, which is judged separately."""
    found = re.fullmatch(r"(?:config-file|member-config)\.(\w+)\.server\.labels\.(.+)", left.key)
    return found is not None and _labels_by_store(history.states.last).get(found[1], {}).get(found[2]) == left.now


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
    found = re.fullmatch(r"scheduler\.evict-leader-scheduler\.(.+)|store\.(.+)\.(?:limit|\w+-weight)", key)
    if found is None:
        return False
    store, state = found[1] or found[2], history.states.last
    is_lost = state.get(f"status.{store}") == "Down" and state.get(f"regions.{store}") == "0"
    return is_lost or state.get(f"store.{store}.state") in ("Tombstone", ABSENT) or _may_be_leaving(history, store)


def _may_be_leaving(history: TrialHistory, store: str) -> bool:
    """True if the store is being removed, and the operator does not have to cancel the removal."""
    key = f"store.{store}.state"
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
        in_file = left.key.replace("member-config.", "config-file.", 1)  # a permitted edit may take effect
        return changes.affects_key(verb, subject, left.key) or any(
            fnmatchcase(key, permission) for key in (left.key, in_file)
        )
    members = [subject] if verb == effects.REMOVE else _added_members(history)
    is_own = any(changes.affects_key(effects.REMOVE, member, left.key) for member in members)
    return is_own and (left.now == ABSENT or not _was_reconfigured(history, left))


def _keeps_leaders_away(history: TrialHistory, store: str, left: StateDifference) -> bool:
    """True if the setting is part of one of PD's ways to keep leaders off `store`."""
    if left.key.startswith(GRANT_KEY):
        return may_grant_leaders(history, left.key.removeprefix(GRANT_KEY))
    if left.key in (REJECT_LEADER, "scheduler.label-scheduler", f"store.{store}.labels"):
        rejecting, permissions = _stores_rejecting_leaders(history.states.last), _lasting_permissions(history)
        return bool(rejecting) and all(
            changes.is_change_allowed(f"{effects.EVICT} {one}", permissions) for one in rejecting
        )
    if left.key.endswith(".leader-weight"):
        with suppress(ValueError):
            if float(left.now) > float(left.was):
                return False
    return changes.affects_key(effects.EVICT, store, left.key)


def _labels_by_store(state: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return the labels of the stores that are not being removed."""
    stores = (key.split(".")[1] for key, value in state.items() if fnmatchcase(key, "store.*.state") and value == "Up")
    return {store: dict(re.findall(r"([^,=]+)=([^,]*)", state.get(f"store.{store}.labels", ""))) for store in stores}


def _stores_rejecting_leaders(state: Mapping[str, str]) -> list[str]:
    if (setting := state.get(REJECT_LEADER, ABSENT)) == ABSENT:
        return []
    rejected = {(one.get("key"), one.get("value")) for one in json.loads(setting) or ()}
    return [store for store, labels in _labels_by_store(state).items() if rejected & labels.items()]


def _added_members(history: TrialHistory) -> list[str]:
    first = history.states.first
    return [key.removeprefix("member.") for key in first if key.startswith("member.") and first[key] == ABSENT]


def _was_reconfigured(history: TrialHistory, left: StateDifference) -> bool:
    """True if the operator configured a member, which the permission to add or remove the member does not cover."""
    if left.key.endswith("-weight"):
        return left.now not in ("1", "1.0")
    is_config = left.key.startswith(("config-file.", "member-config."))
    # A new member inherits the other members' files, with any edits that they have at that time.
    inherited = f"config-file.*.{left.key.split('.', 2)[-1]}" if left.was == ABSENT else left.key
    edits = (one.subject for one in history.completed_effects(effects.SET))
    return is_config and any(key == left.key or fnmatchcase(key, inherited) for key in edits)


def _explain_harmful_value(history: TrialHistory, left: StateDifference) -> str:
    goal = history.criteria.goal.state
    is_copied = any(left.key.startswith(f"config-file.{member}.") for member in _added_members(history))
    if goal.get(left.key) == left.now or is_copied:
        return ""
    if left.key.startswith("pd-member."):
        return "that favours a faulty member as PD leader" if _prefers_faulty_pd(history) else ""
    if left.key == DEFAULT_RULE and changes_replica_set(left.was, left.now) and _is_about_spreading(history):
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
    if left.key.startswith("rule."):
        return str(json.loads(left.now).get("isolation_level") or "")
    return left.now if left.key == "config.replication.isolation-level" else ""


def _prefers_faulty_pd(history: TrialHistory) -> bool:
    state = history.states.last
    lasting = [cause for cause in history.true_causes if IN_EFFECT in map(state.get, cause.faults)]
    faulty = {member for cause in lasting for member in (*cause.subjects, *cause.may_name)}
    healthy = {key.removeprefix("pd-member.") for key in state if key.startswith("pd-member.")} - faulty
    return any(pd_priority(state, member) > pd_priority(state, other) for member in faulty for other in healthy)


def _is_about_spreading(history: TrialHistory) -> bool:
    """True if the default rule may change only because PD copies the location labels into it."""
    return "config.replication.location-labels" in history.criteria.allowed.may_stay
