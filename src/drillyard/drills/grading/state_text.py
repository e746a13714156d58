"""Describe the cluster state, and conditions on it, in English for grade reasons and error messages.

For example, the key "leaders.tikv1" with the value "6" and the condition "<= 1" becomes "tikv1's leader count is 6, but
should be at most 1". The `describe_*` functions return clauses, and `as_sentence` turns a clause into a sentence.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from drillyard.drills.grading.states import ABSENT, NUMERIC_BOUND, StateDifference, unmet_keys
from drillyard.model.state import keys
from drillyard.model.state.lookup import find_entry, is_setting
from drillyard.model.tape import IN_EFFECT


@dataclass(frozen=True, slots=True)
class _KeyWording:
    """An entry's `Wording`, applied to one key."""

    subject: str
    values: Mapping[str, str]
    unit: str = ""

    def format_value(self, value: str) -> str:
        return self.values.get(value, value + self.unit * value.isdecimal()) or "empty"

    def format_requirement(self, condition: str) -> str:
        """Return the words that follow "should", such as "be at least 3" or "not be Down"."""
        if condition.startswith("not "):
            return f"not {self.format_requirement(condition.removeprefix('not '))}".removeprefix("not not ")
        if bound := NUMERIC_BOUND.fullmatch(condition):
            return f"be at {'least' if bound[1] == '>=' else 'most'} {self.format_value(bound[2])}"
        return f"be {' or '.join(map(self.format_value, condition.split(' or ')))}"


# For each kind of fault, how to say that it has not ended. The placeholder is the fault's target.
# These are not in `FaultKind`, because grading is pure and the modules that define faults do I/O.
ACTIVE_FAULTS = {
    "kill": "{} is still down",
    "pause": "{} is still paused",
    "stutter": "{} still stalls intermittently",
    "slow-start": "{} is still slow to start",
    "host-down": "{}'s host is still down",
    "take-port": "{}'s port is still held by another process",
    "growing-logs": "{} can still fill its disk with logs",
    "old-logs": "{}'s disk is still full of old logs",
    "memory-limit": "{}'s memory is still limited",
    "clock-ahead": "{}'s clock is still ahead",
    "cut": "{}'s network link is still cut",
    "latency": "{}'s network link is still slow",
    "packet-loss": "{}'s network link is still dropping packets",
    "block-port": "{}'s port is still blocked",
    "low-space": "{} is still low on disk space",
    "slow-disk": "{}'s disk is still slow",
    "wipe": "{}'s data is still missing",
    "wrong-data-dir": "{} still uses the wrong data directory",
    "corrupt": "{}'s data is still corrupt",
    "wipe-pd": "PD's data is still missing",
    "evict-leaders": "{}'s leaders are still being evicted",
    "lock-left": "the abandoned transaction on {} still holds its locks",
    "batch": "the batch transaction on {} is still running",
    "job": "the job {} is still running",
    "safe-point": "the service {} is still blocking garbage collection",
}


def describe_unmet(state: Mapping[str, str], conditions: Mapping[str, str]) -> list[str]:
    """Return a clause for each condition that `state` does not satisfy."""
    return [_describe_mismatch(key, state.get(key, ABSENT), conditions[key]) for key in unmet_keys(state, conditions)]


def describe_breach(at: float, key: str, value: str, condition: str) -> str:
    """Describe how the state at time `at` violated a condition that must hold throughout the incident."""
    wording = _wording_for(key)
    observed = f"{wording.subject} was {wording.format_value(value)} at {at:.0f} s"
    if condition == f"not {value}":
        return f"{observed}, which this drill does not allow at any time"
    requirement = re.sub("^always not ", "never ", f"always {wording.format_requirement(condition)}")
    return f"{observed}, but must {requirement}"


def describe_difference(difference: StateDifference) -> str:
    """Describe a setting's current and original values."""
    wording = _wording_for(difference.key)
    now, was = wording.format_value(difference.now), wording.format_value(difference.was)
    return f"{wording.subject} is {now} (originally {was})"


def describe_setting(key: str, value: str | None) -> str:
    """Describe a change that was made to a setting. The key may be a glob, and the value None if it is unknown."""
    wording = _wording_for(key)
    if value is None or "*" in key:
        return f"{f'a setting that matches {key}' if '*' in key else wording.subject} was changed"
    return f"{wording.subject} was changed to {wording.format_value(value):.60}"


def as_sentence(clause: str) -> str:
    """Turn a clause into a sentence by adding a full stop and capitalising a leading "the", but not a member name."""
    return re.sub("^the ", "The ", clause) + "."


def _describe_mismatch(key: str, value: str, condition: str) -> str:
    wording, fault = _wording_for(key), keys.FAULT.match(key)
    actual, requirement = wording.format_value(value), wording.format_requirement(condition)
    if fault and value != IN_EFFECT:
        return f"{wording.subject} was {actual}, but should {requirement.replace('be ', 'have been ', 1)}"
    if fault and fault[0] in ACTIVE_FAULTS:
        return ACTIVE_FAULTS[fault[0]].format(fault[1])
    if condition == f"not {value}":
        return f"{wording.subject} is still {actual}"
    return f"{wording.subject} is {actual}, but should {requirement}"


def _wording_for(key: str) -> _KeyWording:
    absent = "unset" if is_setting(key) else "unknown"
    if (found := find_entry(key)) is None:
        return _KeyWording(f"the value of {key}", {ABSENT: absent})
    entry, names = found
    wording = entry.wording
    values = {ABSENT: wording.absent or absent, **wording.values}
    return _KeyWording(wording.subject_for(key, names), values, wording.unit)
