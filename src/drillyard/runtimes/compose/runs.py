"""Runs of containers, as `contract.Runs` has them. A run's state is that of the last look at its deployment."""

from __future__ import annotations

from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.contract import Run, RunState

COMMANDS = {Operation.KILL: "kill", Operation.PAUSE: "pause", Operation.RESUME: "unpause"}  # of Docker


class ContainerRuns:
    poll_s = 1.0  # each look runs several commands of Docker

    def __init__(self, docker: Docker) -> None:
        self._docker = docker

    def of(self, member: DeployedMember) -> Run:
        name, run = (member.container.name, member.container.run) if member.container else ("", "")
        return {"member": member.name, "container": name, "run": run}

    def title(self, run: Run) -> str:
        return f"container {run['container']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        member = deployment.member(run["member"])
        if not member.running or self.of(member) != run:
            return RunState.OVER
        return RunState.PAUSED if member.paused else RunState.RUNNING

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        state = self.state(deployment, run)
        if state is RunState.OVER:
            return False
        if operation is not Operation.RESUME or state is RunState.PAUSED:  # Docker resumes only what is paused
            await self._docker.run(COMMANDS[operation], run["container"])
        return True
