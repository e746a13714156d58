"""What members have in containers of any runtime: images, ports, limits, settings and runs. PURE."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.model.deployment import Deployment
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Config, Member, Purpose, Role, Topology
from drillyard.runtimes import store_settings
from drillyard.runtimes.contract import Run, RunState

VERSION = "v8.5.5"
IMAGES: Mapping[Role, str] = {role: f"pingcap/{role.value}:{VERSION}" for role in Role}
MEMORY: Mapping[Role, str] = {Role.PD: "512m", Role.TIKV: "1536m"}
PORTS: Mapping[tuple[Role, Purpose], int] = {  # inside a container everybody has the servers' own ports
    (Role.PD, Purpose.CLIENT): 2379,
    (Role.PD, Purpose.PEER): 2380,
    (Role.TIKV, Purpose.CLIENT): 20160,
    (Role.TIKV, Purpose.STATUS): 20180,
}
# Real PDs that are stopped together mostly take up to 14 s. But one can win the election while it ends, and lose its
# quorum while it loads the cluster. It then waits 10 s for each of up to four requests to etcd.
REAL_PD_GRACE_S = 50
GRACE_S = {Role.PD: REAL_PD_GRACE_S, Role.TIKV: 20}


def settings_of(topology: Topology, member: Member) -> Config:
    """The content of a container's configuration file. Without any it has no file."""
    return {**(store_settings.SMALL_MACHINE if member.role is Role.TIKV else {}), **topology.overrides_of(member)}


def run_of(member: DeployedMember) -> Run:
    name, run = (member.container.name, member.container.run) if member.container else ("", "")
    return {"member": member.name, "container": name, "run": run}


def state_of_run(deployment: Deployment, run: Run) -> RunState:
    member = deployment.member(run["member"])
    if not member.running or member.pending or run_of(member) != run:
        return RunState.OVER
    return RunState.PAUSED if member.paused else RunState.RUNNING
