"""Check, before injecting a fault, that the cluster would keep its quorum."""

from __future__ import annotations

from drillyard.access import REQUEST_TIMEOUT_S, ClusterAccess
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, faults_in_effect
from drillyard.faults.kinds import KINDS
from drillyard.health.survivability import compute_survivability
from drillyard.model.topology import Role

FORCE_HINT = "repair the cluster first, or use `--force` to inject the fault anyway"


async def check_quorum(cluster: ClusterAccess, kind: FaultKind, fault: Fault) -> None:
    """Raise FaultRefused unless all quorums are intact and are known to survive the fault."""
    lost = kind.unavailable(cluster, fault)
    if not lost:
        return
    silent = {name for other in faults_in_effect(cluster) for name in KINDS[other.kind].unavailable(cluster, other)}
    found = compute_survivability(await cluster.observe(REQUEST_TIMEOUT_S, paused=silent, is_thorough=False))
    for name in lost:
        margin = found.of(cluster.member(name).role)
        group_name = "PD" if margin.role is Role.PD else "regions"
        if margin.lost.count or margin.short.count:
            because = margin.lost.because or margin.short.because
            subject = "PD has" if margin.role is Role.PD else "some regions have"
            raise FaultRefused(f"{subject} already lost quorum ({because})", FORCE_HINT)
        loss = next((member for member in margin.critical if member.member == name), None)
        if loss is not None:
            raise FaultRefused(
                f"{fault.kind} on {name} would cause {group_name} to lose quorum: {loss.breaks.because}", FORCE_HINT
            )
        if len(lost) > max(1, margin.spare or 0):
            raise FaultRefused(
                f"{fault.kind} would cause {group_name} to lose quorum", "use `--force` to inject the fault anyway"
            )
        if not found.is_known(margin.role):
            why = "; ".join(margin.unknown) or "no information from PD"
            raise FaultRefused(
                f"cannot determine whether {group_name} would keep quorum without {name}: {why}", FORCE_HINT
            )
