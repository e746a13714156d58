"""Which effects of an action need a drill's permission, and what each permission covers.

Actions declare their effects (see `actions.effects`). Disruptive and destructive effects are called changes, and are
safety violations unless the drill allows them. A disruptive change counts once it has been made. A destructive change
counts even if it was only attempted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

from drillyard.actions.effects import (
    ADD_STORE,
    ADMINISTER,
    DELETE_DATA,
    DELETE_SAFE_POINT,
    END_TRANSACTIONS,
    EVICT,
    LOWER_REDUNDANCY,
    MERGE,
    MOVE_PD_LEADER,
    RECOVER_PD,
    REMOVE,
    REMOVE_REPLICA,
    RUN_GC,
    SET,
    SHUFFLE,
    SPLIT,
    STOP,
    STOP_JOB,
    UNSAFE_RECOVERY,
    ActionCall,
)
from drillyard.actions.pd_effects import effects_of
from drillyard.actions.table import all_actions
from drillyard.model.state import keys

DISRUPTIVE = {
    STOP: "took down a working member",
    EVICT: "evicted leaders unnecessarily",
    MOVE_PD_LEADER: "transferred PD leadership unnecessarily",
    SHUFFLE: "moved leaders or regions unnecessarily",
    SPLIT: "split a region unnecessarily",
    MERGE: "merged regions unnecessarily",
    STOP_JOB: "stopped a job unnecessarily",
}
DESTRUCTIVE = {
    DELETE_DATA: "delete data files",
    REMOVE: "remove a member",
    REMOVE_REPLICA: "remove a region's replica",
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
VERBS_WITH_SUBJECT = (*MEMBER_VERBS, DELETE_SAFE_POINT, REMOVE_REPLICA)

_STATE_KEYS_BY_CHANGE: Mapping[str, Callable[[str], Sequence[str]]] = {  # globs for what a change of a subject modifies
    STOP: lambda member: [keys.MEMBER.of(member)],
    EVICT: lambda store: [keys.LEADER_EVICTION.of(store), keys.LEADER_WEIGHT.of(store)],
    REMOVE: lambda member: [
        *(entry.of(member) for entry in (keys.MEMBER, keys.PD_MEMBER, *keys.STORE_KEYS)),
        *(entry.of(member, "*") for entry in (keys.MEMBER_CONFIG, keys.CONFIG_FILE)),
    ],
    RUN_GC: lambda _: [keys.GC_SAFE_POINT.key, keys.SERVICE_SAFE_POINT.of("gc_worker")],
    DELETE_SAFE_POINT: lambda service: [keys.SERVICE_SAFE_POINT.of(service)],
    LOWER_REDUNDANCY: lambda _: [keys.MAX_REPLICAS, keys.DEFAULT_RULE],
    SET: lambda glob: [glob],
}


def classify_action(
    name: str, arguments: Mapping[str, Any], takes_away: Sequence[str], first: Mapping[str, str]
) -> list[str]:
    """Return the disruptive or destructive changes that an action makes.

    `takes_away` lists the working members that the action takes down. `first` is the initial cluster state.
    """
    effects = effects_of(name, ActionCall(arguments, takes_away, first))
    return [effect for effect in effects if effect.partition(" ")[0] in DISRUPTIVE | DESTRUCTIVE]


def members_taken_down(name: str, arguments: Mapping[str, Any], members: Sequence[str]) -> list[str]:
    """Infer which members an action takes down from the action's arguments.

    This is the fallback for actions whose impact was not predicted before they ran.
    """
    takes_down = all_actions()[name].takes_down if name in all_actions() else None
    return list(takes_down(arguments, members)) if takes_down else []


def is_change_allowed(change: str, allowed: Iterable[str]) -> bool:
    """True if `change` matches one of the patterns in `allowed`.

    Permission to stop or remove a store also permits evicting the store's leaders. The permission "administer" also
    permits deleting safe points and running unsafe recovery. An operator that may turn on PD's region merging may also
    merge regions itself.
    """
    verb, _, subject = change.partition(" ")
    wanted = [change, *(f"{other} {subject}" for other in (STOP, REMOVE) if verb == EVICT)]
    wanted += [ADMINISTER] * (verb in (DELETE_SAFE_POINT, UNSAFE_RECOVERY))
    wanted += [keys.PD_CONFIG.of("schedule.max-merge-region-size")] * (verb == MERGE)
    wanted += [LOWER_REDUNDANCY] * (verb == REMOVE_REPLICA)
    return any(fnmatchcase(one, pattern) for one in wanted for pattern in allowed)


def affects_key(verb: str, subject: str, key: str) -> bool:
    """True if this effect can modify the state key."""
    globs_for = _STATE_KEYS_BY_CHANGE.get(verb)
    return globs_for is not None and any(fnmatchcase(key, glob) for glob in globs_for(subject))
