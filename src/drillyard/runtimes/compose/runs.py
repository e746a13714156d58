"""Runs of containers, as `contract.Runs` has them. A run's state is that of the last look at its deployment."""

from __future__ import annotations

from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.runtimes.compose import side
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.programs import stops
from drillyard.runtimes.compose.side import SideContainer
from drillyard.runtimes.containers import run_of, state_of_run
from drillyard.runtimes.contract import Run, RunState
from drillyard.system.waiting import to_its_end

COMMANDS = {Operation.KILL: "kill", Operation.PAUSE: "pause", Operation.RESUME: "unpause"}  # of Docker
PTRACE_FIX = "the Docker daemon has to allow CAP_SYS_PTRACE, and no debugger may be attached; or use `pause`"


class ContainerRuns:
    poll_s = 1.0  # each look runs several commands of Docker

    def __init__(self, docker: Docker, name: str) -> None:
        self._docker = docker
        self._name = name
        self._stutters: dict[str, SideContainer] = {}  # by run

    def of(self, member: DeployedMember) -> Run:
        return run_of(member)

    def title(self, run: Run) -> str:
        return f"container {run['container']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        return state_of_run(deployment, run)

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        state = self.state(deployment, run)
        if state is RunState.OVER:
            return False
        if operation is not Operation.RESUME or state is RunState.PAUSED:  # Docker resumes only what is paused
            await self._docker.run(COMMANDS[operation], run["container"])
        return True

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> None:
        """The side container shares the member's pid namespace, so it ends with the run."""
        options = ("--pid", f"container:{run['container']}", "--network", "none", *side.with_only("SYS_PTRACE"))
        program = side.source_of(stops), str(stop_s), str(run_s)
        title = f"the side container of {run['container']}"
        container = await SideContainer.start(self._docker, self._name, options, program, title, PTRACE_FIX)
        self._stutters[run["run"]] = container
        try:
            await container.wait()
        finally:
            del self._stutters[run["run"]]
            await to_its_end(container.close())

    async def stopped_share(self, run: Run) -> float:
        container = self._stutters.get(run["run"])
        return float(await container.ask(None)) if container else 0.0
