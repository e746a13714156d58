"""Registry of fault kinds. To add a kind, extend `KINDS` in a related module, or list a new module here."""

from __future__ import annotations

from drillyard.faults import (
    clock,
    data,
    growing_logs,
    hosts,
    jobs,
    leaders,
    links,
    locks,
    low_space,
    memory,
    pd_data,
    processes,
    safe_points,
    slow_disk,
    slow_start,
)
from drillyard.faults.fault import FaultKind, FaultRefused

_MEMBER_FAULT_MODULES = (
    processes,
    slow_start,
    hosts,
    memory,
    clock,
    links,
    low_space,
    growing_logs,
    slow_disk,
    data,
    pd_data,
)
_CLIENT_FAULT_MODULES = (leaders, locks, jobs, safe_points)
KINDS: dict[str, FaultKind] = {
    kind.name: kind for family in (*_MEMBER_FAULT_MODULES, *_CLIENT_FAULT_MODULES) for kind in family.KINDS
}


def get_fault_kind(name: str) -> FaultKind:
    """Return the fault kind with this name, or raise FaultRefused."""
    if name not in KINDS:
        from drillyard.inputs.records import suggest

        raise FaultRefused(f"unknown fault kind {name!r}", suggest(str(name), KINDS))
    return KINDS[name]
