"""The kinds of faults there are. A new one is a row in its family's file, or a new file here."""

from __future__ import annotations

from drillyard.faults import (
    clock,
    data,
    hosts,
    jobs,
    leaders,
    links,
    locks,
    memory,
    pd_data,
    processes,
    safe_points,
    slow_disk,
    slow_start,
    space,
)
from drillyard.faults.fault import FaultKind, FaultRefused

_OF_MEMBERS = (processes, slow_start, hosts, memory, clock, links, space, slow_disk, data, pd_data)
_OF_CLIENTS = (leaders, locks, jobs, safe_points)
KINDS: dict[str, FaultKind] = {kind.name: kind for family in (*_OF_MEMBERS, *_OF_CLIENTS) for kind in family.KINDS}


def kind_of(name: str) -> FaultKind:
    """Raises FaultRefused."""
    if name not in KINDS:
        raise FaultRefused(f"there is no fault {name!r}", f"there are: {', '.join(KINDS)}")
    return KINDS[name]
