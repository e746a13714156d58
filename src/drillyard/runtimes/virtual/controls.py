"""Fault injection and resizing for virtual clusters.

This module implements `ProcessControl`, `DiskControl`, `StrayProcesses` and `ClusterResizer` from `contract`. As on
the local runtime, link rules, space limits and fsync delays are sent to the servers' control endpoints.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from pathlib import Path

from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Topology
from drillyard.runtimes import journal
from drillyard.runtimes.contract import Run, RunState
from drillyard.runtimes.data_dirs import DirectoryUsage
from drillyard.runtimes.local.disks import LocalDiskControl
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.local.process_control import SAMPLE_S, SAMPLES
from drillyard.runtimes.local.resizing import LocalResizer, ResizableRuntime
from drillyard.runtimes.virtual import plans
from drillyard.runtimes.virtual.keeper import VirtualKeeper
from drillyard.runtimes.virtual.members import VirtualMemberProcess
from drillyard.runtimes.virtual.storage import read_saved_usage


class VirtualProcessControl:
    poll_s = 0.0

    def __init__(self, keeper: VirtualKeeper) -> None:
        self._keeper = keeper

    def current_run(self, member: DeployedMember) -> Run:
        return {"member": member.name, "pid": member.pid}

    def describe_run(self, run: Run) -> str:
        return f"process {run['pid']}"

    def _find_run(self, run: Run) -> VirtualMemberProcess | None:
        found = self._keeper.runs.get(run["member"])
        return found if found is not None and found.host.environment.pid() == run["pid"] else None

    def state(self, deployment: Deployment, run: Run) -> RunState:
        found = self._find_run(run)
        return RunState.OVER if found is None else RunState.PAUSED if found.host.is_paused else RunState.RUNNING

    async def send(self, deployment: Deployment, run: Run, operation: Operation) -> bool:
        if (found := self._find_run(run)) is None:
            return False
        if operation is Operation.KILL:
            found.exit(-signal.SIGKILL)
        else:
            self._keeper.pause(run["member"], is_paused=operation is Operation.PAUSE)
        return True

    async def power_off(self, deployment: Deployment, run: Run) -> bool:
        if (found := self._find_run(run)) is not None:
            found.host.power_off()
        return await self.send(deployment, run, Operation.KILL)

    async def stutter(self, run: Run, stop_s: float, run_s: float) -> None:
        while (found := self._find_run(run)) is not None:
            found.host.is_paused = True
            try:
                await asyncio.sleep(stop_s)
            finally:
                found.host.resume()
            await asyncio.sleep(run_s)

    async def stopped_fraction(self, run: Run) -> float:
        stopped = 0
        for _ in range(SAMPLES):
            stopped += (found := self._find_run(run)) is not None and found.host.is_paused
            await asyncio.sleep(SAMPLE_S)
        return stopped / SAMPLES


class VirtualDiskControl(LocalDiskControl):
    def __init__(self, keeper: VirtualKeeper) -> None:
        super().__init__(keeper.plan.directory)
        self._keeper = keeper

    def directory_usage(self, directory: Path) -> DirectoryUsage:
        opened = (run.storage for run in self._keeper.runs.values())
        use = next(
            (one.usage for one in opened if one is not None and one.path == directory), read_saved_usage(directory)
        )
        return use or DirectoryUsage(0, 0, self._keeper.records[-1]["at"], None)


class VirtualStrayProcesses:
    def __init__(self, keeper: VirtualKeeper) -> None:
        self._keeper = keeper

    async def start(self, member: DeployedMember) -> None:
        if member.name not in self._keeper.strays:
            name, _, port = member.address.rpartition(":")
            host = self._keeper.new_host(name)
            await host.create_server(_CloseOnConnect, name, int(port))
            self._keeper.strays[member.name] = host

    def pid_of(self, member: str) -> int | None:
        return host.environment.pid() if (host := self._keeper.strays.get(member)) else None

    async def stop(self, member: str) -> None:
        if host := self._keeper.strays.pop(member, None):
            host.close()


class _CloseOnConnect(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class VirtualResizer(LocalResizer):
    def __init__(self, runtime: ResizableRuntime, keeper: VirtualKeeper) -> None:
        super().__init__(runtime, keeper.plan.name, guard="")
        self._keeper = keeper

    def check_growth(self, topology: Topology) -> None:
        """Do nothing: virtual members keep their addresses when the cluster grows."""

    def _assign_addresses(self, topology: Topology, before: Topology) -> Topology:
        return plans.assign_addresses(topology, before)

    async def _update_plan(self, change: Callable[[Plan], Plan]) -> None:
        keeper = self._keeper
        keeper.plan = change(keeper.plan)
        plans.save(keeper.plan)
        left = {member.name for member in keeper.plan.topology.members}
        for name in [name for name in keeper.state.runs if name not in left]:
            keeper.record(journal.REMOVED, name)
