"""Describe the cluster state, and conditions on it, in English for grade reasons and error messages.

For example, the key "leaders.tikv1" with the value "6" and the condition "<= 1" becomes "tikv1's leader count is 6, but
should be at most 1". The `describe_*` functions return clauses, and `as_sentence` turns a clause into a sentence.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from drillyard.drills.grading.states import ABSENT, NUMERIC_BOUND, StateDifference, is_setting, unmet_keys
from drillyard.model.tape import BY_HEALING, BY_REPAIR, BY_TIME, CLOSED, IN_EFFECT, OPENED


@dataclass(frozen=True, slots=True)
class _Wording:
    """How to refer to a state key and its values."""

    subject: str
    values: Mapping[str, str] = field(default_factory=dict)  # readable wording for raw values that would be unclear
    unit: str = ""  # appended to numbers

    def format_value(self, value: str) -> str:
        return self.values.get(value, value + self.unit * value.isdecimal()) or "empty"

    def format_requirement(self, condition: str) -> str:
        """Return the words that follow "should", such as "be at least 3" or "not be Down"."""
        if condition.startswith("not "):
            return f"not {self.format_requirement(condition.removeprefix('not '))}".removeprefix("not not ")
        if bound := NUMERIC_BOUND.fullmatch(condition):
            return f"be at {'least' if bound[1] == '>=' else 'most'} {self.format_value(bound[2])}"
        return f"be {' or '.join(map(self.format_value, condition.split(' or ')))}"


_UNLISTED = {ABSENT: "unlisted"}
_OFF = {ABSENT: "off"}
_FAULT_STATES = {
    IN_EFFECT: "active",
    ABSENT: "not injected",
    f"ended by {BY_TIME}": "left to end on its own",
    f"ended by {BY_REPAIR}": "ended by the operator",
    f"ended by {BY_HEALING}": "turned off with `fault heal`",
}

# The first matching pattern applies. The text matched by each * fills a placeholder in the subject.
_WORDINGS = {
    "member.*": _Wording("{}", {ABSENT: "absent from the cluster", "exited": "down after a crash"}),
    "store.*.state": _Wording("{}'s store", _UNLISTED),
    "store.*.id": _Wording("{}'s store ID"),
    "store.*.labels": _Wording("{}'s label set", {"none": "empty"}),
    "store.*.*-weight": _Wording("{}'s {} weight"),
    "store.*.limit": _Wording("{}'s store limit"),
    "pd-member.*": _Wording("the PD member {}", _UNLISTED),
    "member-config.*.*": _Wording("the running value of {1} on {0}"),
    "config-file.*.*": _Wording("the setting {1} in {0}'s config file"),
    "config.*": _Wording("the PD setting {}"),
    "temporary.*": _Wording("the temporary PD setting {}"),
    "scheduler.evict-leader-scheduler.*": _Wording("the leader eviction from {}", _OFF),
    "scheduler.*.*": _Wording("PD's {} for {}", _OFF),
    "scheduler.*": _Wording("PD's {}", _OFF),
    "scheduler-config.*.*": _Wording("the {1} setting of PD's {0}"),
    "checker.*": _Wording("PD's {} checker"),
    "rule.*.*": _Wording("the placement rule {}/{}"),
    "rule-group.*": _Wording("the placement rule group {}"),
    "region-label.*": _Wording("the region label rule {}"),
    "safe-point": _Wording("the GC safe point"),
    "safe-point.*": _Wording("the GC safe point of the service {}"),
    "resource-group.*.*": _Wording("the {1} setting of the resource group {0}"),
    "resource-controller.*": _Wording("the resource controller setting {}"),
    "keyspace.*.config.*": _Wording("the {1} setting of the keyspace {0}"),
    "keyspace.*.state": _Wording("the keyspace {}", _UNLISTED),
    "service-middleware.*": _Wording("the PD middleware setting {}"),
    "pd-leader": _Wording("the PD leader"),
    "status.*": _Wording("{}'s status in PD", _UNLISTED),
    "leaders.*": _Wording("{}'s leader count", _UNLISTED),
    "regions.*": _Wording("{}'s region count", _UNLISTED),
    "stores-up": _Wording("the number of stores in the Up state"),
    "starts": _Wording("the total number of member starts"),
    "ready": _Wording("the cluster", {"yes": "healthy", "no": "unhealthy", ABSENT: "unchecked"}),
    "fault.batch.*": _Wording("the batch transaction on {}", _FAULT_STATES),
    "fault.lock-left.*": _Wording("the abandoned transaction on {}", _FAULT_STATES),
    "fault.job.*": _Wording("the job {}", _FAULT_STATES),
    "fault.*.*": _Wording("the {} fault on {}", _FAULT_STATES),
    "page.*": _Wording('the alert "{}"', {OPENED: "firing", CLOSED: "cleared", ABSENT: "inactive"}),
    "check.miss-peer": _Wording("the number of regions with a missing replica"),
    "check.*-peer": _Wording("the number of regions with {} replicas"),
    "check.*": _Wording("the number of regions flagged by PD's {} check"),
    "region-count": _Wording("the number of regions"),
    "majority.*": _Wording("the number of regions whose replica majority shares one {}"),
    "spread-by.*": _Wording("PD's spreading of replicas by {}", {"yes": "on", "no": "off"}),
    "region-of.*": _Wording("the ID of the region that holds the key {}"),
    "free.*": _Wording("{}'s free disk space", unit=" %"),
    "size-gap": _Wording("the size gap between the fullest and the emptiest store", unit=" MiB"),
    "gc-age-min": _Wording("the age of the GC safe point", unit=" min"),
    "pd-id.*": _Wording("{}'s member ID"),
    "cluster-id": _Wording("the cluster ID"),
    "new-ids": _Wording(
        "PD's next ID", {"used": "within the range already in use", "unused": "above the range already in use"}
    ),
}

# For each kind of fault, how to say that it has not ended. The placeholder is the fault's target.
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


def as_sentence(clause: str) -> str:
    """Turn a clause into a sentence by adding a full stop and capitalising a leading "the", but not a member name."""
    return re.sub("^the ", "The ", clause) + "."


def _describe_mismatch(key: str, value: str, condition: str) -> str:
    wording, fault = _wording_for(key), _match_key("fault.*.*", key)
    actual, requirement = wording.format_value(value), wording.format_requirement(condition)
    if fault and value != IN_EFFECT:
        return f"{wording.subject} was {actual}, but should {requirement.replace('be ', 'have been ', 1)}"
    if fault and fault[1] in ACTIVE_FAULTS:
        return ACTIVE_FAULTS[fault[1]].format(fault[2])
    if condition == f"not {value}":
        return f"{wording.subject} is still {actual}"
    return f"{wording.subject} is {actual}, but should {requirement}"


def _wording_for(key: str) -> _Wording:
    defaults = {ABSENT: "unset" if is_setting(key) else "unknown"}
    for pattern, wording in _WORDINGS.items():
        if match := _match_key(pattern, key):
            return replace(
                wording, subject=wording.subject.format(*match.groups()), values={**defaults, **wording.values}
            )
    return _Wording(f"the value of {key}", defaults)  # a misspelt key, or a key from a newer version


def _match_key(pattern: str, key: str) -> re.Match[str] | None:
    """Match a key against a pattern. A trailing * matches the rest of the key, and any other * stops at a dot."""
    regex = re.escape(pattern.removesuffix("*")).replace(r"\*", "([^.]+)") + "(.+)" * pattern.endswith("*")
    return re.fullmatch(regex, key)
