"""Implementation of `contract.Runtime` in virtual time.

It works only inside the `world.VirtualWorld` that creates it.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace

from drillyard.errors import Misuse, NoSuchDeployment, WrongState
from drillyard.model.deployment import Deployment, LogTail, MemberEvent, Operation, StopReport
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Topology
from drillyard.runtimes import journal, logs
from drillyard.runtimes.contract import MemberRoute, Notify, UpRequest
from drillyard.runtimes.home import Home, remove_data
from drillyard.runtimes.local.controls import LocalClockControl
from drillyard.runtimes.local.links import LocalLinkControl
from drillyard.runtimes.local.plans import Executables, Plan
from drillyard.runtimes.local.records import build_deployment, parse_events
from drillyard.runtimes.registry import VIRTUAL
from drillyard.runtimes.virtual import plans
from drillyard.runtimes.virtual.controls import (
    VirtualDiskControl,
    VirtualProcessControl,
    VirtualResizer,
    VirtualStrayProcesses,
)
from drillyard.runtimes.virtual.keeper import VirtualKeeper
from drillyard.runtimes.virtual.network import VirtualHost


def create(home: Home) -> VirtualRuntime:
    raise Misuse(
        "a virtual cluster exists only during a trial and has no real sockets",
        "use it with `drillyard drill run`, or use --runtime local",
    )


class _VirtualRoute(MemberRoute):
    def __init__(self, keepers: dict[str, VirtualKeeper], name: str) -> None:
        self._keepers = keepers
        self._name = name

    def intact_network_version(self) -> int | None:
        """A virtual link changes only through a network fault, or when a member starts, exits, pauses or resumes."""
        keeper = self._keepers.get(self._name)
        if keeper is None or any(run.links.has_rules or run.host.is_paused for run in keeper.runs.values()):
            return None
        return len(keeper.records)


class VirtualRuntime:
    def __init__(self, home: Home, new_host: Callable[[str], VirtualHost]) -> None:
        self.home = home
        self.keepers: dict[str, VirtualKeeper] = {}
        self._new_host = new_host
        self._links: dict[str, LocalLinkControl] = defaultdict(LocalLinkControl)
        self._disks: dict[str, VirtualDiskControl] = {}
        # name -> (cache key, cached state)
        self._deployment_cache: dict[str, tuple[tuple[Plan, int, bool], Deployment]] = {}

    def _keeper(self, name: str) -> VirtualKeeper:
        if name not in self.keepers:
            raise NoSuchDeployment(name, tuple(self.keepers))
        return self.keepers[name]

    def load_plan(self, name: str) -> Plan | None:
        return self.keepers[name].plan if name in self.keepers else None

    def require_plan(self, name: str) -> Plan:
        return self._keeper(name).plan

    async def prepare(self, request: UpRequest) -> Plan:
        if request.name not in self.keepers:
            asked, directory = request.topology or Topology.of(), self.home.directory(request.name)
            plan = Plan(request.name, directory, asked, plans.assign_addresses(asked), Executables())
            plans.save(plan)
            self.keepers[request.name] = VirtualKeeper(plan, self._new_host)
        return self.require_plan(request.name)

    async def start(self, plan: Plan, notify: Notify) -> Deployment:
        if not (keeper := self._keeper(plan.name)).runs:
            keeper.start_all()
        return await self.deployment(plan.name)

    async def start_remaining(self, name: str) -> None:
        """Do nothing: all virtual members start together."""

    async def deployment(self, name: str) -> Deployment:
        keeper = self._keeper(name)
        source = keeper.plan, len(keeper.records), keeper.state.is_closing
        if name not in self._deployment_cache or self._deployment_cache[name][0] != source:
            self._deployment_cache[name] = source, build_deployment(VIRTUAL, keeper.plan, keeper.state)
        return self._deployment_cache[name][1]

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        deployment = await self.deployment(name)
        deployment.member(member)
        if not deployment.can_start_members:
            raise WrongState(f"cluster {name!r} is down")
        await self._keeper(name).act(member, operation)
        return (await self.deployment(name)).member(member)

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport:
        keeper = self._keeper(name)
        stopped = await keeper.stop_all()
        killed = tuple(one for one in stopped if keeper.state.runs[one]["exit"]["forced"])
        report = StopReport(name, stopped, killed)
        if not delete_data:
            return replace(report, kept=(keeper.plan.directory,))
        del self.keepers[name]
        self._disks.pop(name, None)
        return remove_data(keeper.plan.directory, report)

    async def watch(self, name: str) -> AsyncGenerator[MemberEvent, None]:
        keeper, seen = self._keeper(name), journal.JournalState()
        if keeper.state.keeper is None:
            return
        with keeper.subscription() as records:
            record: journal.Record = {"runs": {member: dict(run) for member, run in keeper.state.runs.items()}}
            while record.get("what") != journal.KEEPER_STOPPED:
                for event in list(parse_events(name, seen, record)):
                    yield event
                record = await records.get()

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """Return the last lines of the member's log file and output file.

        The output file holds only the errors that made the server exit.
        """
        found = (await self.deployment(name)).member(member)
        has_failed = found.is_down and found.exit is not None and bool(found.exit.code)
        paths = (found.log_path, found.out_path) if has_failed else (found.out_path, found.log_path)
        return tuple(LogTail(str(path), logs.tail_lines(path, lines)) for path in paths)

    async def follow_logs(self, name: str, member: str | None) -> AsyncGenerator[tuple[str, str], None]:
        deployment = await self.deployment(name)
        chosen = deployment.members if member is None else (deployment.member(member),)
        async for line in logs.follow([(one.name, one.log_path) for one in chosen], poll_s=1.0):
            yield line

    async def diagnostics(self, name: str) -> dict[str, bytes]:
        keeper = self._keeper(name)
        found = {f"logs/{path.name}": logs.head_and_tail(path) for path in sorted(keeper.plan.directory.glob("logs/*"))}
        return found | {
            "deployment/journal.jsonl": "".join(f"{json.dumps(record)}\n" for record in keeper.records).encode()
        }

    @asynccontextmanager
    async def open_route(self, deployment: Deployment) -> AsyncIterator[MemberRoute]:
        yield _VirtualRoute(self.keepers, deployment.name)

    async def direct_route(self, deployment: Deployment) -> MemberRoute:
        return MemberRoute()

    async def prepare_faults(self) -> None:
        """Do nothing: virtual faults need no downloads."""

    def process_control(self, name: str) -> VirtualProcessControl:
        return VirtualProcessControl(self._keeper(name))

    def link_control(self, name: str) -> LocalLinkControl:
        return self._links[name]

    def disk_control(self, name: str) -> VirtualDiskControl:
        if name not in self._disks:
            self._disks[name] = VirtualDiskControl(self._keeper(name))
        return self._disks[name]

    def stray_processes(self, name: str) -> VirtualStrayProcesses:
        return VirtualStrayProcesses(self._keeper(name))

    def clock_control(self, name: str) -> LocalClockControl:
        return LocalClockControl(self.home.directory(name))

    async def has_data(self, name: str) -> bool:
        return any(self.home.directory(name).glob("data/*"))

    def resizer(self, name: str) -> VirtualResizer:
        return VirtualResizer(self, self._keeper(name))
