"""Check, before injecting a fault, that the cluster would keep its quorum."""

from __future__ import annotations

from drillyard.access import ANSWER_S, ClusterAccess
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, open_faults
from drillyard.faults.kinds import KINDS
from drillyard.health.survivability import survivability_of
from drillyard.model.topology import Role

FORCE = "repair the cluster first, or use `--force` to inject the fault anyway"


async def check_quorum(cluster: ClusterAccess, kind: FaultKind, fault: Fault) -> None:
    """Raise FaultRefused if the fault would break a quorum, a quorum is already lost, or the effect is unknown."""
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
            lack = "PD has" if margin.role is Role.PD else "some regions have"
            raise FaultRefused(f"{lack} already lost quorum ({because})", FORCE)
        loss = next((one for one in margin.critical if one.member == name), None)
        if loss is not None:
            raise FaultRefused(
                f"{fault.kind} on {name} would cause {whose} to lose quorum: {loss.breaks.because}", FORCE
            )
        if len(lost) > max(1, margin.spare or 0):
            raise FaultRefused(
                f"{fault.kind} would cause {whose} to lose quorum", "use `--force` to inject the fault anyway"
            )
        if not found.is_known(margin.role):
            why = "; ".join(margin.unknown) or "no information from PD"
            raise FaultRefused(f"cannot determine whether {whose} would keep quorum without {name}: {why}", FORCE)
