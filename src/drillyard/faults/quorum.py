"""Whether a cluster survives a fault: asked before it is brought about."""

from __future__ import annotations

from drillyard.faults.fault import Fault, FaultKind, FaultRefused
from drillyard.faults.kinds import KINDS
from drillyard.faults.site import Site
from drillyard.judge.survivability import survivability_of
from drillyard.model.topology import Role

FORCE = "heal or repair that first, or insist (`--force`)"


async def check_quorum(site: Site, kind: FaultKind, fault: Fault) -> None:
    """Raises FaultRefused when a quorum would be lost, or is already, or nobody can tell."""
    lost = kind.silences(site, fault)
    if not lost:
        return
    silent = {name for other in site.open_faults() for name in KINDS[other.kind].silences(site, other)}
    found = survivability_of(await site.look(silent))
    for name in lost:
        margin = found.pd if site.member(name).role is Role.PD else found.tikv
        whose = "PD" if margin.role is Role.PD else "regions"
        if margin.lost.count or margin.short.count:
            because = margin.lost.because or margin.short.because
            raise FaultRefused(f"{whose} lack a quorum already ({because})".replace("PD lack", "PD lacks"), FORCE)
        loss = next((one for one in margin.critical if one.member == name), None)
        if loss is not None:
            raise FaultRefused(f"{fault.kind} of {name} would take the quorum of {whose}: {loss.breaks.because}", FORCE)
        if margin.may_fail is None or (margin.unknown and not found.is_complete):
            why = "; ".join(margin.unknown) or "PD does not say"
            raise FaultRefused(f"it is not known whether {whose} can do without {name}: {why}", FORCE)
