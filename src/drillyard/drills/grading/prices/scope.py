"""The scope of a repair: the changes that it calls for, which are free if they are made in the careful way.

An entry is a kind of change with a pattern for its subjects, such as "evict tikv1", or a pattern for state keys. A
subject such as "$region-of.orders:0" stands for the values of that state key. An entry KEY=VALUE calls for that value
even if it would otherwise be risky.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.drills.grading.prices import classes
from drillyard.drills.grading.prices.calls import ClusterChange
from drillyard.drills.grading.states import StateHistory, key_in_file
from drillyard.model.state import keys

_SHUFFLERS = ("grant-*", "shuffle-*", "scatter-range*", "random-merge*")
_IMPLIED: Mapping[str, tuple[str, ...]] = {  # what else is in scope with a change; by its verb
    classes.KILL: ("stop {subject}",),
    classes.DESTROY: ("remove {subject}",),
    effects.REMOVE: (
        *(
            "stop {subject}",
            "delete-data {subject}",
            "move-replica {subject}",
            "remove-replica {subject}",
            classes.FORGET,
        ),
        keys.STORE_LIMIT.of("{subject}"),
    ),
    effects.STOP: ("evict {subject}",),
    effects.EVICT: (keys.LEADER_WEIGHT.of("{subject}"),),
    effects.SHUFFLE: (classes.MOVE_LEADER, classes.SCATTER, *map(keys.SCHEDULER.of, _SHUFFLERS)),
    effects.MOVE_PD_LEADER: (keys.PD_MEMBER.glob,),
    effects.ADMINISTER: (effects.DELETE_SAFE_POINT, effects.UNSAFE_RECOVERY),
    effects.LOWER_REDUNDANCY: (effects.REMOVE_REPLICA, keys.MAX_REPLICAS, keys.RULE.glob),
    classes.END_ALL_TRANSACTIONS: (effects.END_TRANSACTIONS,),
}
SCOPE_VERBS = (*(kind for kind in classes.KINDS if kind != classes.UNKNOWN), effects.SHUFFLE, effects.LOWER_REDUNDANCY)


class RepairScope:
    def __init__(self, entries: Iterable[str], states: StateHistory) -> None:
        self._entries = {one for entry in entries for one in _expand(entry, states)}

    def covers(self, change: ClusterChange) -> bool:
        if change.kind == effects.SET:
            return any(self._entries_for_key(change.subject))
        return any(fnmatchcase(change.subject, pattern or "*") for pattern in self.subjects_of(change.kind))

    def has_settings_of(self, member: str) -> bool:
        found = (keys.CONFIG_FILE.match(key_in_file(entry)) for entry in self._entries)
        return any(names and fnmatchcase(member, names[0]) for names in found)

    def values_for(self, key: str) -> list[str]:
        """Return the values that the repair calls for."""
        return [entry.partition("=")[2] for entry in self._entries_for_key(key) if "=" in entry]

    def subjects_of(self, kind: str) -> list[str]:
        return [entry.partition(" ")[2] for entry in self._entries if entry.partition(" ")[0] == kind]

    def _entries_for_key(self, key: str) -> Iterator[str]:
        """A setting is the same one in a member's file and in the running member, and for good or for a while."""
        twins = {key, key_in_file(key)}
        if names := keys.CONFIG_FILE.match(key):
            twins.add(keys.MEMBER_CONFIG.of(*names))
        if name := keys.TEMPORARY_CONFIG.match(key):
            twins.add(keys.PD_CONFIG.of(name))
        return (entry for entry in self._entries if any(fnmatchcase(one, entry.partition("=")[0]) for one in twins))


def _expand(entry: str, states: StateHistory) -> Iterator[str]:
    verb, _, subject = entry.partition(" ")
    if subject.startswith("$"):
        yield from (f"{verb} {value}" for value in states.values_of(subject[1:]))
        return
    yield entry
    for implied in _IMPLIED.get(verb, ()):
        yield from _expand(implied.replace("{subject}", subject), states)


def entry_for(change: ClusterChange) -> str:
    """Return the entry that calls for exactly this change."""
    return f"{change.text}={change.value}" if change.kind == effects.SET and change.value is not None else change.text
