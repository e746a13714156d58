"""Defaults and helpers shared by the Compose and Kubernetes runtimes."""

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
PORTS: Mapping[tuple[Role, Purpose], int] = {  # inside containers, all members use the standard ports
    (Role.PD, Purpose.CLIENT): 2379,
    (Role.PD, Purpose.PEER): 2380,
    (Role.TIKV, Purpose.CLIENT): 20160,
    (Role.TIKV, Purpose.STATUS): 20180,
}
# Real PDs that are stopped together usually exit within 14 s. However, a PD can win the election during shutdown and
# then lose quorum while loading the cluster. It then waits 10 s for each of up to four etcd requests.
REAL_PD_GRACE_S = 50
GRACE_S = {Role.PD: REAL_PD_GRACE_S, Role.TIKV: 20}


def container_settings(topology: Topology, member: Member, store_memory: int = 0) -> Config:
    """Return the settings for a container's configuration file. If there are none, no file is mounted.

    `store_memory` is a store's memory limit in bytes, or 0 if it has none.
    """
    if member.role is not Role.TIKV:
        return topology.overrides_of(member)
    sizes = store_settings.memory_settings(store_memory)
    return {**store_settings.SMALL_MACHINE, **sizes, **topology.overrides_of(member)}


def container_run(member: DeployedMember) -> Run:
    name, run = (member.container.name, member.container.run) if member.container else ("", "")
    return {"member": member.name, "container": name, "run": run}


def container_run_state(deployment: Deployment, run: Run) -> RunState:
    member = deployment.member(run["member"])
    is_same_run = container_run(member).items() <= run.items()  # a fault may have added keys of its own
    if not member.running or member.pending or not is_same_run:
        return RunState.OVER
    return RunState.PAUSED if member.paused else RunState.RUNNING
