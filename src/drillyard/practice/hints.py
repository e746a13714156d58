"""A drill's three hints: where to look, what can be found there, and the answer."""

from __future__ import annotations

from drillyard.drills.spec.drill import Drill
from drillyard.practice.selection import group_of

_WHERE_TO_LOOK = {
    "store-down": "Click the store's name. Read the end of its log, and compare it with what its host shows.",
    "store-disconnected": "Check the heartbeats under Stores, then the store's network and disk, and read the Notices.",
    "slow-requests": "Under Clients, see which members answer slowly. Then compare the members under Metrics.",
    "requests-fail": "Under Clients, see which stores fail. Check their hosts and the Notices before giving up data.",
    "transactions-fail": "Under Clients, compare the errors and the old locks with the jobs that are running.",
    "pd-unavailable": "Under PD, see which members run and who leads. Open each member's log, host and etcd status.",
    "low-space": "Find out what is writing (Clients), and whether garbage collection keeps up (PD). Read the Notices.",
    "replicas-missing": "PD needs a suitable store with space (Stores), and must be allowed to schedule (Settings).",
    "uneven-stores": "Compare counts, sizes and weights under Stores, and see whether a scheduler explains them (PD).",
    "request": "Check under Overview how many failures the cluster tolerates, before you start and after every step.",
}
_ANYWHERE = "Look for the member that differs from the others, under Overview and Stores. Then check Clients and PD."


def hints_for(drill: Drill) -> list[str]:
    if not drill.solutions:
        return []
    steps = (
        " ".join((one.action, *map(str, one.arguments.values()))) for one in drill.solutions[0].steps if one.action
    )
    repair = drill.expected.repair or f"Repair: {', then '.join(steps) or 'wait'}."
    causes = (
        f"Cause: {cause.causes[0]} ({', '.join(cause.subjects) or 'the whole cluster'})."
        for cause in drill.expected.truth
        if not cause.is_optional
    )
    resolution = (f"Resolution: {closing}." for closing in drill.expected.closings[:1])
    first = _WHERE_TO_LOOK.get(group_of(drill), _ANYWHERE)
    hints = first, drill.expected.evidence or f"{drill.title}.", " ".join((repair, *causes, *resolution))
    return [" ".join(hint.split()) for hint in hints]
