"""Recognise the changes that may be left in place without a permission, for a small price."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.drills.grading import changes
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.prices.values import is_default
from drillyard.drills.grading.states import ABSENT, StateDifference, key_in_file
from drillyard.model.state import keys
from drillyard.model.tape import IN_EFFECT


def is_sensible_leftover(history: TrialHistory, left: StateDifference, permissions: Sequence[str]) -> bool:
    """True for a return to the default, and for a routine mitigation of a store that is still faulty.

    `permissions` are those that outlast the trial. On a tape without prices, no leftover is sensible.
    """
    criteria = history.criteria
    if criteria.prices is None or any(fnmatchcase(left.key, pattern) for pattern in criteria.allowed.must_restore):
        return False
    return _returns_to_default(history, left) or _spares_faulty_store(history, left, permissions)


def _returns_to_default(history: TrialHistory, left: StateDifference) -> bool:
    states, in_file = history.states, key_in_file(left.key)
    if (names := keys.CONFIG_FILE.match(in_file)) is None:
        return is_default(left.key, left.now)
    if ABSENT in (states.first.get(keys.MEMBER.of(names[0])), states.last.get(keys.MEMBER.of(names[0]))):
        return False  # the setting came or went with its member
    was_removed = states.last.get(in_file) == ABSENT != states.first.get(in_file) and is_default(in_file, ABSENT)
    # Once a setting is gone from the file, a restart gives the running member the default.
    has_restarted = was_removed and history.action_behind(left) is None
    return has_restarted or is_default(left.key, left.now)


def _spares_faulty_store(history: TrialHistory, left: StateDifference, permissions: Sequence[str]) -> bool:
    entries = (keys.LEADER_WEIGHT, keys.REGION_WEIGHT, keys.STORE_LIMIT)
    store = next((name for entry in entries if (name := entry.match(left.key))), None)
    faults = (keys.FAULT.of(fault.fault, fault.target) for fault in history.faults if fault.target == store)
    state = history.states.last
    is_faulty = IN_EFFECT in map(state.get, faults) and state.get(keys.STORE_STATE.of(store or "")) == "Up"
    if not is_faulty or not changes.is_change_allowed(f"{effects.EVICT} {store}", permissions):
        return False
    with suppress(ValueError, KeyError, TypeError):
        if keys.STORE_LIMIT.matches(left.key):
            return bool(json.loads(left.now)["add-peer"] <= json.loads(left.was)["add-peer"])
        return float(left.now) < float(left.was)
    return False
