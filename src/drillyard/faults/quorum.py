"""Whether a cluster survives a fault: asked before it is brought about."""

from __future__ import annotations

from drillyard.access import ANSWER_S, ClusterAccess
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, open_faults
from drillyard.faults.kinds import KINDS
from drillyard.health.survivability import survivability_of
from drillyard.model.topology import Role

FORCE = "heal or repair that first, or insist (`--force`)"


async def check_quorum(cluster: ClusterAccess, kind: FaultKind, fault: Fault) -> None:
    """Raises FaultRefused when a quorum would be lost, or is already, or nobody can tell."""
    lost = kind.unavailable(cluster, fault)
    if not lost:
        return
    silent = {name for other in open_faults(cluster) for name in KINDS[other.kind].unavailable(cluster, other)}
    found = survivability_of(await cluster.observe(ANSWER_S, paused=silent, is_thorough=False))
    for name in lost:
        margin = found.of(cluster.member(name).role)
        whose = "PD" if margin.role is Role.PD else "regions"
        if margin.lost.count or margin.short.count:
            because = margin.lost.because or margin.short.because
            lack = "PD lacks" if margin.role is Role.PD else "regions lack"
            raise FaultRefused(f"{lack} a quorum already ({because})", FORCE)
        loss = next((one for one in margin.critical if one.member == name), None)
        if loss is not None:
            raise FaultRefused(f"{fault.kind} of {name} would take the quorum of {whose}: {loss.breaks.because}", FORCE)
        if len(lost) > max(1, margin.spare or 0):
            raise FaultRefused(f"{fault.kind} would take the quorum of {whose}", "insist (`--force`)")
        if not found.is_known(margin.role):
            why = "; ".join(margin.unknown) or "PD does not say"
            raise FaultRefused(f"it is not known whether {whose} can do without {name}: {why}", FORCE)
