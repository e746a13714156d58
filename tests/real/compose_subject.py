"""Images and cleanup helpers for tests that run a cluster in containers.

The images are built by `scripts/build-images`. DRILLYARD_TEST_PD_IMAGE and DRILLYARD_TEST_TIKV_IMAGE override them
(`./yard verify-vendor` sets both). A missing image fails the tests instead of skipping them.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from drillyard.model.deployment import Deployment, StopReport
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Topology
from drillyard.runtimes.compose.runtime import ComposeRuntime
from drillyard.runtimes.contract import ContainerImages
from tests.support.runtime_contract import NAME, Subject

REAL_PD = ContainerImages(
    os.environ.get("DRILLYARD_TEST_PD_IMAGE", "drillyard/pd-source:local"),
    os.environ.get("DRILLYARD_TEST_TIKV_IMAGE", "drillyard/tikv-emulator:local"),
)
EMULATED = ContainerImages("drillyard/pd-emulator:local", "drillyard/tikv-emulator:local")


def docker(*words: str, check: bool = True) -> str:
    done = subprocess.run(["docker", *words], capture_output=True, text=True, timeout=120, check=False)
    assert not check or done.returncode == 0, done.stderr
    return done.stdout.strip()


def inspect(container: str) -> dict[str, Any]:
    record: dict[str, Any] = json.loads(docker("inspect", container))[0]
    return record


def objects_of(project: str) -> list[str]:
    """Return the project's remaining containers, networks and volumes."""
    label = f"label=com.docker.compose.project={project}"
    containers = docker("ps", "-aq", "--filter", label).split()
    networks = [one for one in docker("network", "ls", "-q", "--filter", label).split() if not is_stuck(one)]
    return [*containers, *networks, *docker("volume", "ls", "-q", "--filter", label).split()]


def is_stuck(network: str) -> bool:
    """True if the network is empty but the daemon still refuses to remove it (moby/moby#42119)."""
    if inspect(network)["Containers"]:
        return False
    done = subprocess.run(["docker", "network", "rm", network], capture_output=True, text=True, check=False)
    return "has active endpoints" in done.stderr


def kill_project(project: str) -> None:
    """Kill the project's containers to speed up cleanup, since a real PD takes 12 s to shut down gracefully."""
    docker("compose", "-p", project, "kill", check=False)


def remove_project(project: str) -> None:
    """Force-remove everything that a failed test left of the project."""
    label = f"label=com.docker.compose.project={project}"
    for what, ls in (("rm -f", "ps -aq"), ("network rm", "network ls -q"), ("volume rm", "volume ls -q")):
        found = docker(*ls.split(), "--filter", label).split()
        if found:
            docker(*what.split(), *found, check=False)
    unlabelled = [one for one in docker("volume", "ls", "-q").split() if one.startswith(f"{project}_")]
    if unlabelled:  # volumes created directly by a test have no project label
        docker("volume", "rm", *unlabelled, check=False)


@dataclass
class ComposeSubject(Subject):
    """Runs the runtime contract against the containers of one Compose project."""

    runtime: ComposeRuntime
    images: ContainerImages
    topology: Topology

    async def begin(self) -> Deployment:
        return await self.runtime.start(await self.runtime.plan(self.topology, NAME, self.images))

    async def kill_from_outside(self, member: DeployedMember) -> None:
        assert member.container is not None
        docker("kill", member.container.name)

    def is_alive(self, member: DeployedMember) -> bool:
        assert member.container is not None
        return bool(inspect(member.container.name)["State"]["Pid"] == member.pid)

    def check_nothing_left(self, report: StopReport, deployment: Deployment) -> None:
        assert len(report.checked_containers) == len(deployment.members)
        assert docker("ps", "-aq", "--filter", f"label=com.docker.compose.project=drillyard-{NAME}") == ""
        for port in report.checked_ports:
            with socket.socket() as probe:
                assert probe.connect_ex(("127.0.0.1", port)) != 0

    def has_data(self, deployment: Deployment) -> bool:
        volumes = {f"drillyard-{NAME}_{member.name}-data" for member in deployment.members}
        return volumes <= set(docker("volume", "ls", "-q").split())

    async def clear(self) -> None:
        if NAME in self.runtime.cluster_names():
            kill_project(f"drillyard-{NAME}")
            await self.runtime.stop(NAME, delete_data=True)
        remove_project(f"drillyard-{NAME}")


def runtime_at(home: Path) -> ComposeRuntime:
    return ComposeRuntime(home)
