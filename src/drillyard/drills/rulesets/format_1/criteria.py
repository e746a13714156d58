"""Translate the grading criteria of format 1 drills and tapes into format 2, so that one grader handles both formats.

A repairable fault must be repaired, and all health checks must then pass. Any other fault must be mitigated. If the
drill injects only one kind of fault, any cause that the drill lists is a correct diagnosis. If it injects several
kinds, the operator must name the matching cause for each faulty member.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from drillyard.actions import effects
from drillyard.drills.grading import changes
from drillyard.model.drill_expectations import AllowedChanges, GoalState, GradingCriteria, ServiceObjective, TrueCause
from drillyard.model.state import keys
from drillyard.model.tape import IN_EFFECT, OPENED, FaultEvent, GroundTruth, TimeLimits, TrialEvent

TICKET = "ticket"  # alert key for a problem reported by clients
TICKET_LAG_S = 4.0
REPAIRABLE = (
    "kill",
    "pause",
    "evict-leaders",
    "lock-left",
    "wipe",
    "wrong-data-dir",
    "corrupt",
    "take-port",
    "old-logs",
)
_MEMBER = re.compile(r"(pd|tikv)\d+")
_DIFFERENCE = re.compile(r"(\S+) is (.*), not (.*)")
CAUSES_BY_FAULT = {  # fault kind -> accepted causes
    "kill": ("killed", "crashed"),
    "pause": ("paused",),
    "stutter": ("slow-disk", "cpu-starved"),
    "cut": ("link-cut",),
    "latency": ("link-slow",),
    "packet-loss": ("link-slow",),
    "low-space": ("disk-full", "low-space"),
    "evict-leaders": ("leaders-evicted",),
    "lock-left": ("locks-left",),
    "batch": ("long-transaction",),
    "slow-disk": ("slow-disk",),
    "wipe": ("data-lost", "duplicate-store-address"),
    "wrong-data-dir": ("wrong-data-dir", "duplicate-store-address"),
    "corrupt": ("data-corrupted",),
    "host-down": ("host-down",),
    "take-port": ("port-taken",),
    "growing-logs": ("disk-full", "low-space"),
    "old-logs": ("disk-full", "low-space"),
    "block-port": ("pd-leader-unreachable", "link-cut"),
    "job": ("hot-key", "entry-too-large", "hot-region", "write-stall", "bulk-import", "pd-quota-full"),
    "memory-limit": ("out-of-memory",),
    "slow-start": ("slow-start",),
    "clock-ahead": ("clock-jump",),
    "wipe-pd": ("pd-data-lost", "data-lost"),
    "safe-point": ("safe-point-dead", "safe-point-live"),
}


@dataclass(frozen=True, slots=True)
class Format1Fault:
    kind: str
    target: str
    is_repairable: bool


def build_expectations(
    truth: GroundTruth, limits: TimeLimits, faults: Sequence[Format1Fault], solution: Iterable[str] = ()
) -> GradingCriteria:
    """Build format 2 grading criteria.

    `solution` lists the changes that the drill's own solution makes. The operator is allowed to make the same
    changes.
    """
    members = [fault.target for fault in faults if _MEMBER.fullmatch(fault.target)]
    allowed = [f"{verb} {member}" for member in members for verb in changes.MEMBER_VERBS]
    gentle = [effects.MOVE_PD_LEADER] * any(member.startswith("pd") for member in members)
    gentle += [effects.END_TRANSACTIONS] * any(fault.kind == "lock-left" for fault in faults)
    lasting = [fault.target for fault in faults if not fault.is_repairable]
    ended = {keys.FAULT.of(fault.kind, fault.target): f"not {IN_EFFECT}" for fault in faults if fault.is_repairable}
    return GradingCriteria(
        truth=_true_causes(truth, faults),
        objective=ServiceObjective(settles_s=limits.restore_s),
        goal=GoalState(ready=not lasting, state=ended),
        allowed=AllowedChanges(
            changes=(*allowed, *gentle, *solution),
            mitigations=tuple(f"{effects.EVICT} {member}" for member in lasting),
            may_stay=(effects.ADD_STORE, *(f"{effects.REMOVE} {member}" for member in members)),
            # The permissions include replacing any faulty member, which few repairs call for.
            scope=(*(f"{effects.EVICT} {member}" for member in members), *gentle),
        ),
    )


def expectations_from_tape(trial: TrialEvent, events: Sequence[FaultEvent]) -> GradingCriteria:
    """Build the grading criteria for a format 1 tape.

    These tapes do not record when a fault ended. Recovery is therefore inferred from the health checks and from the
    `TICKET` alert, which reports problems seen by clients.
    """
    faults = [Format1Fault(event.fault, event.target, event.fault in REPAIRABLE) for event in events]
    found = build_expectations(trial.truth, trial.limits, faults)
    return replace(
        found, goal=GoalState(found.goal.ready, {keys.ALERT.of(TICKET): f"not {OPENED}"} if found.goal.ready else {})
    )


def adjust_tape_limits(limits: TimeLimits) -> TimeLimits:
    """Adjust the time limits of a format 1 tape by shortening `stays_s`, the time that the service must stay
    restored.

    On these tapes, the `TICKET` alert cleared a few seconds after the service had recovered, and the trial was not
    extended to make up for that delay.
    """
    return replace(limits, stays_s=max(0.0, limits.stays_s - TICKET_LAG_S))


def filter_leftover_changes(stored: Iterable[str], faults: Sequence[FaultEvent]) -> Iterator[str]:
    """Yield the unreverted changes that the operator is responsible for, from a format 1 tape.

    Each entry has the form "KEY is NOW, not WAS". Changes to a fault's target are skipped, as are leader evictions
    that a fault caused or made necessary.
    """
    may_evict = any(fault.fault == "evict-leaders" or fault.fault not in REPAIRABLE for fault in faults)
    for entry in stored:
        key, now, was = found.groups() if (found := _DIFFERENCE.fullmatch(entry)) else ("", "", "")
        others = set(now.split(", ")) ^ set(was.split(", "))
        is_eviction = key == "schedulers" and all(name.startswith("evict-leader-scheduler") for name in others)
        if key not in (fault.target for fault in faults) and not (may_evict and is_eviction):
            yield entry


def _true_causes(truth: GroundTruth, faults: Sequence[Format1Fault]) -> tuple[TrueCause, ...]:
    if len({fault.kind for fault in faults}) < 2:
        return (TrueCause(truth.causes, truth.members),)
    of_faults = {cause for fault in faults for cause in CAUSES_BY_FAULT.get(fault.kind, ())}

    def causes(own: Iterable[Format1Fault]) -> tuple[str, ...]:
        of_own = {cause for fault in own for cause in CAUSES_BY_FAULT.get(fault.kind, ())}
        return tuple(cause for cause in truth.causes if cause in of_own or cause not in of_faults) or truth.causes

    found = [
        TrueCause(causes(fault for fault in faults if fault.target == member), (member,)) for member in truth.members
    ]
    of_keys = [fault for fault in faults if not _MEMBER.fullmatch(fault.target)]
    return (*found, *([TrueCause(causes(of_keys))] if of_keys or not found else []))
