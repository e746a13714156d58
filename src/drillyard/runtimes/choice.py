"""Every runtime under one home, as one: a deployment is found by its name, whichever runtime runs it.

Rules: nothing is decided here but which runtime is meant; a name belongs to one. What only one runtime takes (an
executable, an image) is refused where the other was chosen.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.errors import Misuse, PlanDiffers, RuntimeRefusal
from drillyard.model.deployment import DEFAULT_NAME, Deployment, LogTail, MemberEvent, Operation, StopReport, removal_of
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Topology
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.plans import ComposePlan, Images
from drillyard.runtimes.contract import Reach, Resizing
from drillyard.runtimes.home import Home
from drillyard.runtimes.local.plans import Executable, Executables, Plan
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.runtimes.owners import Orphan

if TYPE_CHECKING:
    from drillyard.runtimes.compose.runtime import ComposeRuntime

LOCAL, COMPOSE = "local", "compose"
NAMES = (LOCAL, COMPOSE)
TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class UpRequest:
    """A request to bring up a cluster. A field that is left out keeps its remembered value, or has the default."""

    name: str = DEFAULT_NAME
    topology: Topology | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    timeout_s: float = TIMEOUT_S
    runtime: str | None = None
    images: Images | None = None
    port: int | None = None  # of the first PD, for clients

    @property
    def executables(self) -> Executables | None:
        """Raises ExecutableUnusable."""
        if self.pd_binary is None and self.tikv_binary is None:
            return None
        binaries = (self.pd_binary, self.tikv_binary)
        return Executables(*(Executable() if one is None else Executable.real(one) for one in binaries))


class Runtimes:
    def __init__(self, home: Path | None = None, compose: ComposeRuntime | None = None) -> None:
        self.home = Home(home)
        self._local = LocalRuntime(self.home)
        if compose is not None:
            self._compose = compose

    @cached_property
    def _compose(self) -> ComposeRuntime:
        from drillyard.runtimes.compose.runtime import ComposeRuntime  # late: most commands are about local members

        return ComposeRuntime(self.home)

    def _of(self, name: str) -> LocalRuntime | ComposeRuntime:
        return self._compose if (self.home.directory(name) / compose_plans.FILE).exists() else self._local

    def remembered(self, name: str) -> Plan | ComposePlan | None:
        return self._of(name).remembered(name)

    def names(self) -> tuple[str, ...]:
        return self.home.names()

    def own(self, name: str, *, may_exist: bool = False) -> AbstractContextManager[None]:
        return self.home.own(name, may_exist=may_exist)

    def orphans(self) -> tuple[Orphan, ...]:
        return self.home.orphans()

    async def plan(self, request: UpRequest) -> Plan | ComposePlan:
        """The plan of an existing deployment, or a new one. Raises Misuse, PortTaken."""
        if request.runtime is not None and request.runtime not in NAMES:
            raise Misuse(f"{request.runtime!r} is not a runtime", f"use {' or '.join(NAMES)}")
        exists = request.name in self.names()
        there = self._of(request.name).name
        chosen = request.runtime or (there if exists else LOCAL)
        if exists and chosen != there:
            fix = f"use another name, or take it down with its data first ({removal_of(request.name)})"
            raise PlanDiffers(f"deployment {request.name!r} exists on the {there} runtime", fix)
        topology = self._with_port(request, chosen)
        if chosen == LOCAL:
            if request.images is not None:
                raise Misuse("an image is for containers", "add `--runtime compose`, or name an executable instead")
            return await self._local.plan(topology, request.name, request.executables)
        if request.pd_binary is not None or request.tikv_binary is not None:
            raise Misuse("an executable is for local members", "name an image instead (`--pd-image`, `--tikv-image`)")
        return await self._compose.plan(topology, request.name, request.images)

    def _with_port(self, request: UpRequest, runtime: str) -> Topology | None:
        """The topology that is asked for, or that there is, on the port that is asked for."""
        if request.port is None:
            return request.topology
        before = self.remembered(request.name)
        topology = request.topology or (before.asked if before is not None else None)
        if runtime == LOCAL:
            return (topology or Topology.of()).with_pd_ports(request.port)
        from drillyard.runtimes.compose.compose_file import default_topology

        return (topology or default_topology()).with_pd_ports(request.port, count=1)  # the others are not published

    async def start(self, plan: Plan | ComposePlan, notify: Callable[[str], None] = lambda _: None) -> Deployment:
        """Start what can be started at once; `notify` hears what takes long or should be known."""
        self.home.keep(plan.name)
        if isinstance(plan, ComposePlan):
            return await self._compose.start(plan, notify)
        return await self._local.start(plan)

    async def adopt(self, project: str, name: str) -> Deployment:
        return await self._compose.adopt(project, name)

    async def list(self) -> tuple[Deployment, ...]:
        """Every deployment that can be looked at; `names` also tells the others."""
        found = []
        for name in self.names():
            with contextlib.suppress(RuntimeRefusal):
                found.append(await self.deployment(name))
        return tuple(found)

    # --- one deployment, on its own runtime --------------------------------------------------------------------------

    async def deployment(self, name: str) -> Deployment:
        return await self._of(name).deployment(name)

    async def start_rest(self, name: str) -> None:
        await self._of(name).start_rest(name)

    async def act(self, name: str, member: str, operation: Operation) -> DeployedMember:
        return await self._of(name).act(name, member, operation)

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport:
        return await self._of(name).stop(name, delete_data=delete_data)

    def watch(self, name: str) -> AsyncIterator[MemberEvent]:
        return self._of(name).watch(name)

    async def tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        return await self._of(name).tails(name, member, lines, ended_at)

    def follow(self, name: str, member: str | None) -> AsyncIterator[tuple[str, str]]:
        return self._of(name).follow(name, member)

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        return await self._of(name).diagnostics(name)

    def resizing(self, name: str) -> Resizing:
        return self._of(name).resizing(name)

    async def has_data(self, name: str) -> bool:
        return await self._of(name).has_data(name)

    def reach(self, deployment: Deployment) -> AbstractAsyncContextManager[Reach]:
        return self._of(deployment.name).reach(deployment)
