"""Sample dashboard data for a healthy six-member cluster and for a cluster in which tikv1 was killed."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

from drillyard.health.causes.cause import Cause
from drillyard.health.checks import evaluate_health
from drillyard.health.incidents import Finding, Incident, Symptom
from drillyard.health.outage import ServiceGap
from drillyard.health.report import ClusterStatus, Problem, ReportOutcome
from drillyard.model.deployment import Deployment
from drillyard.model.member import Exit
from drillyard.model.observation import Observation, ObservedPeer, ObservedRegion, ObservedRegions, PeerRole, Probe
from drillyard.model.topology import Topology
from drillyard.web.state import DashboardData, DiagnosedIncident
from tests.support.readiness_scenes import NOW, STARTED, TIKVS, healthy_observation, make_reading

KILLED = {"running": False, "pid": None, "exit": Exit(None, 9, asked=False, at=NOW - 3)}
CAUSE = Cause(
    "killed", "tikv1 was terminated by an external signal (SIGKILL)", "kept", "`drillyard start tikv1`", ("tikv1",)
)
TROUBLE = Problem(ReportOutcome.NOT_READY, "x is not ready", cause=CAUSE)
DOWN = DiagnosedIncident(
    Incident(Finding(Symptom.STORE_DOWN, "tikv1 does not serve", "tikv1"), NOW - 3, NOW, True), CAUSE
)
GAP = ServiceGap(NOW - 3.1, NOW - 1.8, 1.3, 4, "tikv1", "tikv0")


def regions(count: int = 1) -> ObservedRegions:
    """Return `count` regions with leaders assigned round-robin. The second region's last peer is down."""
    found = []
    for number in range(count):
        peers = tuple(ObservedPeer(10 * number + store, store, PeerRole.VOTER) for store in (1, 2, 3))
        down = (peers[2].peer_id,) if number == 1 else ()
        found.append(ObservedRegion(number + 2, peers, number % 3 + 1, down=down))
    return ObservedRegions(tuple(found))


def picture(count: int = 1, **changes: dict[str, Any]) -> ClusterStatus:
    """Return a cluster status with `count` regions. `changes` maps member names to field overrides."""
    members = []
    for member in STARTED.members:
        usual: dict[str, Any] = {"running": True, "pid": 100, "started_at": NOW - 60}
        members.append(replace(member, **(usual | changes.get(member.name, {}))))
    readings = [one for one in healthy_observation().readings if one.probe is not Probe.PROCESS]
    readings += [make_reading(member.name, Probe.PROCESS, member) for member in members]
    readings.append(make_reading("pd0", Probe.REGIONS, regions(count)))
    seen = Observation(1, NOW, STARTED, tuple(readings))
    there = Deployment("x", "local", frozenset(), Path("/x"), Topology.of(3, 3), tuple(members), 1, NOW - 60)
    return ClusterStatus(there, seen, evaluate_health(seen), 1.0)


def killed(**more: Any) -> DashboardData:
    """Return dashboard data in which tikv1 was killed 3 s ago, causing a 1.3 s write outage in one region."""
    wanted: dict[str, Any] = {"picture": picture(tikv1=KILLED), "trouble": TROUBLE, "episodes": (DOWN,), "gaps": (GAP,)}
    return DashboardData("x", **(wanted | more))


__all__ = ["CAUSE", "DOWN", "GAP", "KILLED", "NOW", "TIKVS", "TROUBLE", "killed", "picture", "regions"]
