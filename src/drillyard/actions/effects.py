"""The vocabulary in which actions declare what they change. The grader judges effects, never action names.

An effect is a verb with an optional subject, such as "stop tikv1". An action declares each effect either as a
template that is filled in with its arguments, such as "evict {member}", or as a function of the `ActionCall`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

# Effects that need a drill's permission. See `drills.grading.changes`.
STOP, EVICT, MOVE_PD_LEADER, SHUFFLE = "stop", "evict", "move-pd-leader", "shuffle"
REMOVE, END_TRANSACTIONS, LOWER_REDUNDANCY, ADMINISTER = "remove", "end-transactions", "lower-redundancy", "administer"
SPLIT, MERGE, STOP_JOB, DELETE_DATA = "split", "merge", "stop-job", "delete-data"
RUN_GC, DELETE_SAFE_POINT = "run-gc", "delete-safe-point"
RECOVER_PD, UNSAFE_RECOVERY, REMOVE_REPLICA = "recover-pd", "unsafe-recovery", "remove-replica"

# Effects that are judged only by their consequences.
ADD_STORE = "add-store"
START = "start"  # starts a member's process, which then reads its files
EDIT_FILES = "edit-files"  # changes what a member reads when it starts
SET = "set"  # the subject is a pattern for the keys of the cluster state that the action sets
MOVE_REGION = "move-region"  # moves one region's replicas, or its leader to the store that is the subject
MAINTAIN = "maintain"  # housekeeping that takes nothing away from clients, such as a compaction


@dataclass(frozen=True, slots=True)
class ActionCall:
    """A call as recorded on a tape. Rejected calls are recorded too, so the arguments may be invalid."""

    arguments: Mapping[str, Any]
    taken_down: Sequence[str]  # the working members that the call takes down
    initial_state: Mapping[str, str]

    def text(self, name: str) -> str:
        """Return an argument as a string, or "" if it was omitted."""
        return str(self.arguments.get(name) or "")


Declaration = str | Callable[[ActionCall], Iterable[str]]


def resolve_effects(declarations: Iterable[Declaration], call: ActionCall) -> Iterator[str]:
    for declaration in declarations:
        if isinstance(declaration, str):
            yield declaration.format_map(defaultdict(str, call.arguments))
        else:
            yield from declaration(call)


def sets(key: str) -> str:
    """Return the effect of changing a state key, or the keys that match a glob."""
    return f"{SET} {key}"


def on_members_taken_down(verb: str) -> Declaration:
    return lambda call: [f"{verb} {member}" for member in call.taken_down]


STOPS_MEMBERS = on_members_taken_down(STOP)
