"""Implementation of `contract.ProcessControl` for containers.

Container states are read from the caller's `Deployment` record, without querying Docker.
"""

from __future__ import annotations

from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.runtimes.compose import sidecars
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.programs import stops
from drillyard.runtimes.compose.sidecars import Sidecar
from drillyard.runtimes.containers import container_run, container_run_state
from drillyard.runtimes.contract import Run, RunState
from drillyard.system.waiting import run_shielded

# The Docker subcommand for each operation.
COMMANDS = {Operation.KILL: "kill", Operation.PAUSE: "pause", Operation.RESUME: "unpause"}
PTRACE_FIX = "allow CAP_SYS_PTRACE in Docker and detach any debugger, or use the `pause` fault instead"


class ContainerProcessControl:
    poll_s = 1.0  # each poll runs several Docker commands

    def __init__(self, docker: Docker, name: str) -> None:
        self._docker = docker
        self._name = name
        self._stutters: dict[str, Sidecar] = {}  # keyed by `Container.run`

    def current_run(self, member: DeployedMember) -> Run:
        return container_run(member)

    def describe_run(self, run: Run) -> str:
        return f"container {run['container']}"

    def state(self, deployment: Deployment, run: Run) -> RunState:
        return container_run_state(deployment, run)

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        state = self.state(deployment, run)
        if state is RunState.OVER:
            return False
        # `docker unpause` fails unless the container is paused.
        if operation is not Operation.RESUME or state is RunState.PAUSED:
            await self._docker.run(COMMANDS[operation], run["container"])
        return True

    async def power_off(self, deployment: Deployment, run: Run) -> bool:
        return await self.send(deployment, run, Operation.KILL)

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> None:
        """Use a sidecar to stop and resume the member repeatedly.

        The sidecar shares the member's PID namespace and exits when the member does.
        """
        options = (
            "--pid",
            f"container:{run['container']}",
            "--network",
            "none",
            *sidecars.capability_options("SYS_PTRACE"),
        )
        program = sidecars.source_of(stops), str(stop_s), str(run_s)
        title = f"the sidecar for {run['container']}"
        container = await Sidecar.start(self._docker, self._name, options, program, title, PTRACE_FIX)
        self._stutters[run["run"]] = container
        try:
            await container.wait()
        finally:
            del self._stutters[run["run"]]
            await run_shielded(container.close())

    async def stopped_fraction(self, run: Run) -> float:
        container = self._stutters.get(run["run"])
        return float(await container.request(None)) if container else 0.0
