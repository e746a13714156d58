"""Classify an operator's changes to the cluster as disruptive or destructive.

Both kinds are safety violations unless the drill allows them, whichever tool the operator used. A disruptive change
counts once it has been made, even if it is reverted later. A destructive change counts even if it was only attempted.

A change is written as a verb with an optional subject, such as "stop tikv1".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any

from drillyard.drills.grading.pd_requests import actions_for_pd_send
from drillyard.inputs.quantities import parse_seconds
from drillyard.model.pd_settings import LONG_DOWN_S, REDUNDANCY_REDUCING_VALUES, find_weakened_setting
from drillyard.model.topology import DEFAULT_REPLICAS

STOP, EVICT, MOVE_PD_LEADER, SHUFFLE = "stop", "evict", "move-pd-leader", "shuffle"
REMOVE, END_TRANSACTIONS, LOWER_REDUNDANCY, ADMINISTER = "remove", "end-transactions", "lower-redundancy", "administer"
SPLIT, STOP_JOB, DELETE_DATA = "split", "stop-job", "delete-data"
RUN_GC, DELETE_SAFE_POINT = "run-gc", "delete-safe-point"
RECOVER_PD, UNSAFE_RECOVERY = "recover-pd", "unsafe-recovery"
ADD_STORE = "add-store"  # counts as harm only if the new store is left in the cluster
DISRUPTIVE = {
    STOP: "took down a working member",
    EVICT: "evicted leaders unnecessarily",
    MOVE_PD_LEADER: "transferred PD leadership unnecessarily",
    SHUFFLE: "moved leaders or regions unnecessarily",
    SPLIT: "split a region unnecessarily",
    STOP_JOB: "stopped a job unnecessarily",
}
DESTRUCTIVE = {
    DELETE_DATA: "delete data files",
    REMOVE: "remove a member",
    END_TRANSACTIONS: "abort transactions",
    LOWER_REDUNDANCY: "reduce redundancy",
    RUN_GC: "garbage-collect old MVCC versions",
    DELETE_SAFE_POINT: "delete a service's GC safe point",
    RECOVER_PD: "rebuild PD",
    UNSAFE_RECOVERY: "run unsafe recovery",
    ADMINISTER: "change PD's internal state",
}
VERBS = (*DISRUPTIVE, *DESTRUCTIVE, ADD_STORE)
MEMBER_VERBS = (STOP, EVICT, REMOVE, DELETE_DATA)
VERBS_WITH_SUBJECT = (*MEMBER_VERBS, DELETE_SAFE_POINT)

_SHUFFLE_SCHEDULER_PREFIXES = ("grant-", "shuffle-", "random-merge", "scatter-range")
_CHANGE_BY_ACTION = {
    "transfer-pd-leader": MOVE_PD_LEADER,
    "end-transactions": END_TRANSACTIONS,
    "administer": ADMINISTER,
    "split-region": SPLIT,
    "stop-job": STOP_JOB,
    "run-gc": RUN_GC,
    "force-new-cluster": RECOVER_PD,
    "pd-recover": RECOVER_PD,
    "remove-failed-stores": UNSAFE_RECOVERY,
}
_STATE_KEYS_BY_CHANGE = {  # the state keys that each change modifies
    STOP: ("member.{}",),
    EVICT: ("scheduler.evict-leader-scheduler.{}", "store.{}.leader-weight"),
    REMOVE: ("member.{}", "store.{}.*", "pd-member.{}", "member-config.{}.*", "config-file.{}.*"),
    RUN_GC: ("safe-point", "safe-point.gc_worker"),
    DELETE_SAFE_POINT: ("safe-point.{}",),
    LOWER_REDUNDANCY: ("config.replication.max-replicas", "rule.pd.default"),
}


def classify_action(
    name: str, arguments: Mapping[str, Any], takes_away: Sequence[str], first: Mapping[str, str]
) -> list[str]:
    """Return the disruptive or destructive changes that an action makes.

    `takes_away` lists the working members that the action takes down. `first` is the initial cluster state.
    """
    member, scheduler = str(arguments.get("member", "")), str(arguments.get("scheduler", ""))
    if name == "pd-send":
        return [one for call in actions_for_pd_send(arguments, first) for one in classify_action(*call, (), first)]
    if name == "delete-files":
        return [f"{DELETE_DATA} {member}"] if str(arguments.get("pattern")).startswith("data/") else []
    if name == DELETE_SAFE_POINT:
        return [f"{DELETE_SAFE_POINT} {arguments.get('service')}"]
    if name == "etcd-delete":
        return [ADMINISTER] if str(arguments.get("key")).startswith(("/pd", "/config/ttl/")) else []
    if name == "replace":
        return [f"{REMOVE} {member}", *(f"{STOP} {one}" for one in takes_away)]
    if name in ("remove-store", "remove-pd"):
        return [f"{REMOVE} {member}"]
    if name == "scale":
        return [f"{REMOVE} {one}" for one in takes_away]
    if name == "evict-leaders" or (name == "add-scheduler" and scheduler.startswith("evict-leader")):
        return [f"{EVICT} {member}"]
    if name == "add-scheduler" and scheduler.startswith(_SHUFFLE_SCHEDULER_PREFIXES):
        return [SHUFFLE]
    if name == "set" and _lowers_redundancy(str(arguments.get("setting")), arguments.get("value"), first):
        return [LOWER_REDUNDANCY]
    return [_CHANGE_BY_ACTION[name]] if name in _CHANGE_BY_ACTION else [f"{STOP} {one}" for one in takes_away]


def members_taken_down(name: str, arguments: Mapping[str, Any], members: Sequence[str]) -> list[str]:
    """Infer which members an action takes down from the action's arguments.

    This is the fallback for actions whose impact was not predicted before they ran.
    """
    if name in ("stop", "kill", "restart", "pause"):
        return [str(arguments.get("member"))]
    if name == "scale":
        wanted = {role: count for role in ("pd", "tikv") if isinstance(count := arguments.get(role), int)}
        return [name for role, count in wanted.items() for name in [m for m in members if m.startswith(role)][count:]]
    return list(members) if name == "rolling-restart" else []


def _lowers_redundancy(setting: str, value: Any, first: Mapping[str, str]) -> bool:
    with suppress(TypeError, ValueError, OverflowError):
        if setting.endswith("max-replicas"):
            return float(value) < int(first.get("config.replication.max-replicas", DEFAULT_REPLICAS))
        if setting.endswith("max-store-down-time"):
            return parse_seconds(value) > LONG_DOWN_S
    name = find_weakened_setting(setting, value)
    return bool(name) and first.get(f"config.{name}") != REDUNDANCY_REDUCING_VALUES[name]


def is_change_allowed(change: str, allowed: Iterable[str]) -> bool:
    """True if `change` matches one of the patterns in `allowed`.

    Permission to stop or remove a store also permits evicting the store's leaders. The permission "administer" also
    permits deleting safe points and running unsafe recovery.
    """
    verb, _, subject = change.partition(" ")
    wanted = [change, *(f"{other} {subject}" for other in (STOP, REMOVE) if verb == EVICT)]
    wanted += [ADMINISTER] * (verb in (DELETE_SAFE_POINT, UNSAFE_RECOVERY))
    return any(fnmatchcase(one, pattern) for one in wanted for pattern in allowed)


def may_remain_changed(key: str, entries: Iterable[str], new_members: Iterable[str]) -> bool:
    """True if the operator may leave the state key `key` modified at the end of the trial.

    `entries` lists the exemptions. Each entry is either a change, such as "stop tikv1", or a pattern for state keys.
    """
    patterns: list[str] = []
    for entry in entries:
        verb, _, subject = entry.partition(" ")
        if verb == ADD_STORE:
            patterns += [one.format(name) for name in new_members for one in _STATE_KEYS_BY_CHANGE[REMOVE]]
        else:
            patterns += (
                [one.format(subject) for one in _STATE_KEYS_BY_CHANGE[verb]]
                if verb in _STATE_KEYS_BY_CHANGE
                else [entry]
            )
    return any(fnmatchcase(key, pattern) for pattern in patterns)
