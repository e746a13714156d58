"""The handle on one deployment."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import (
    asynccontextmanager,
)
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from drillyard import released
from drillyard.access import ClusterAccess, Scope
from drillyard.actions.table import action_named
from drillyard.api.action_methods import ActionMethods
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.health.causes.cause import Cause
from drillyard.health.report import Diagnosis, DownReport, MemberRow, Report, ResetReport
from drillyard.inputs.quantities import Duration, timeout, whole_seconds
from drillyard.model.deployment import Operation
from drillyard.operations import operate, status, up
from drillyard.operations.reset import reset
from drillyard.operations.status import Connection, DeploymentStatus, LogLine
from drillyard.runtimes.contract import TIMEOUT_S
from drillyard.runtimes.releases import check_start
from drillyard.runtimes.trials import check_no_trial
from drillyard.system.waiting import to_its_end

if TYPE_CHECKING:  # what few programs ask for is imported when they do: every command pays for imports
    from drillyard.actions.executor import ActionExecutor
    from drillyard.actions.requests import Policy
    from drillyard.faults.fault import InjectedFault
    from drillyard.health.incidents import IncidentEvent
    from drillyard.load import LoadPlan, RunningLoad
    from drillyard.operations.measure_outage import OutageReport
    from drillyard.watch.watcher import Health


P = ParamSpec("P")
T = TypeVar("T")


@released.with_old_attributes
class Cluster(ActionMethods):
    """One deployment. Each action of `drillyard act` is a method, too, and asks for no consent.
    `report` is what its last proof found, None before there was one."""

    def __init__(self, scope: Scope, name: str, report: Report | None = None) -> None:
        self._scope = scope
        self.name = name
        self.report = report

    def _access(self) -> ClusterAccess:
        return self._scope.access(self.name)

    def _check_no_trial(self) -> None:
        check_no_trial(self._scope.runtime.home.directory(self.name))

    async def _run(
        self, flow: Callable[Concatenate[ClusterAccess, P], Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        async with self._access() as cluster:
            return await flow(cluster, *args, **kwargs)

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        """Where clients connect: host:port of every PD."""
        plan = self._scope.runtime.remembered(self.name)
        return plan.topology.pd_endpoints if plan is not None else ()

    async def verify(self, wait_s: Duration | None = None) -> Report:
        """Judge it from outside: once, or for at most `wait_s` seconds until it is ready. The result is in the
        report, also that it is down. Raises `NoSuchDeployment`."""
        self.report = await self._run(up.verify, None if wait_s is None else timeout(wait_s, "wait_s"))
        return self.report

    async def concerns(self) -> tuple[Cause, ...]:
        """Causes that need not close a gate, such as a setting that keeps PD from repairing. See docs/causes.md."""
        from drillyard.operations.survey import concerns

        return await self._run(concerns)

    async def diagnose(self) -> Diagnosis:
        """Observe everything once and keep it as evidence, with a page to read, whatever is found."""
        diagnosis = await self._run(up.diagnose)
        self.report = diagnosis.report
        return diagnosis

    async def status(self) -> DeploymentStatus:
        """Each member's state, and how many failures the cluster still tolerates, with a second for each answer.
        Raises `NoSuchDeployment`."""
        return await self._run(status.status)

    async def connection(self) -> Connection:
        """Where clients connect, and what of that works from this machine."""
        return await self._run(status.connection)

    @asynccontextmanager
    async def forward(self) -> AsyncIterator[Connection]:
        """For a block, clients on this machine reach members that are pods, by the names of `write_hosts`."""
        async with self._access() as cluster, status.forwarding(cluster) as connection:
            yield connection

    async def write_hosts(self, path: str | os.PathLike[str]) -> None:
        """Write the names of members that are containers into a hosts file, such as /etc/hosts, in place of those of an
        earlier deployment. `down` removes them."""
        from drillyard.operations import hosts_file

        await self._run(hosts_file.write, Path(path))

    async def scrape_config(self, interval_s: Duration = 5, watch_port: int | None = None, rules: str = "") -> str:
        """A configuration with which Prometheus scrapes every member, and `drillyard watch --metrics` if its port is
        given. `rules` is the path of a rule file for it."""
        from drillyard.monitoring.scraping import PURPOSE, scrape_config

        members = (await self._run(status.standing)).members
        targets = {
            role: {one.name: one.addresses[purpose.value] for one in members if one.role == role.value}
            for role, purpose in PURPOSE.items()
        }
        secured = status.scrape_tls(targets)
        return scrape_config(self.name, targets, whole_seconds(interval_s, "interval_s"), watch_port, rules, secured)

    async def operate(self, operation: Operation, member: str) -> MemberRow:
        """Start, stop, restart, kill, pause or resume; the member as it is afterwards."""
        return await self._run(operate.operate, operation, member)

    async def act(self, /, action: str, member: str = "", **arguments: Any) -> Any:
        """Any action by its name, such as "kill" or "evict-leaders". Raises `Misuse` when it cannot be done now, and
        `RuntimeRefusal` when it failed."""
        wanted = action_named(action)
        if member or any(one.name == "member" and one.is_required for one in wanted.parameters):
            arguments["member"] = member
        if wanted.command is None:
            return await self._execute(action, arguments)
        if not wanted.parameters:
            arguments.pop("member", None)
        arguments |= {name: timeout(value, name) for name, value in arguments.items() if name.endswith("_s")}
        done = await self._run(wanted.run, **arguments)  # the runtime's journal records it
        if isinstance(done, Report):
            self.report = done
        return done

    async def _execute(self, action: str, arguments: dict[str, Any]) -> Any:
        from drillyard.actions.requests import Outcome

        async with self.executor("all") as executor:
            answer = await executor.call(action, arguments)
        if answer.outcome is not Outcome.DONE:
            raise (Misuse if answer.outcome is Outcome.REFUSED else RuntimeRefusal)(answer.why)
        return answer.value

    async def act_on_each(self, action: str, members: Iterable[str]) -> AsyncIterator[MemberRow | Report]:
        """`act` on several members, one after the other. Raises `NoSuchMember` before anything is done."""
        names = tuple(dict.fromkeys(members))
        deployment = await self._scope.runtime.deployment(self.name)
        for name in names:
            deployment.member(name)
        if action in (Operation.START, Operation.RESTART):
            check_start(deployment, *names)
        for name in names:
            yield await self.act(action, name)

    async def measure(
        self, operation: Operation | str, member: str, *, timeout_s: Duration = TIMEOUT_S, watch_s: Duration = 0.0
    ) -> OutageReport:
        """Do it, and measure what clients lose by it: kill, stop, pause or restart. `timeout_s` is how long the service
        may be away, `watch_s` how long after it is back PD is given to notice."""
        from drillyard.operations.measure_outage import OutageRequest, measure

        times = timeout(timeout_s, "timeout_s"), timeout(watch_s, "watch_s")
        return await self._run(measure, OutageRequest(self.name, Operation(operation), member, *times))

    async def get(self, key: bytes) -> bytes | None:
        """The value of a key (RawKV), or None if there is no such key. Raises `NotServed`, as `put` and `scan` do."""
        from drillyard.operations import keys

        return await self._run(keys.get, key)

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a key (RawKV)."""
        from drillyard.operations import keys

        await self._run(keys.put, key, value)

    async def scan(self, start: bytes = b"", end: bytes = b"", limit: int = 100) -> tuple[tuple[bytes, bytes], ...]:
        """The first keys from `start` up to `end` (empty: no end), with their values (RawKV)."""
        from drillyard.operations import keys

        return await self._run(keys.scan, start, end, limit)

    @asynccontextmanager
    async def fault(
        self,
        kind: str,
        target: str,
        *,
        for_s: Duration | None = None,
        force: bool = False,
        **options: str | float | bool,
    ) -> AsyncIterator[InjectedFault]:
        """Bring a fault about for a block, and undo it at its end, also when this program is killed. Which kinds there
        are, and their options, is in docs/faults.md. `force` allows what would take a quorum."""
        from drillyard.faults.fault import Fault
        from drillyard.faults.inject import during

        self._check_no_trial()
        wanted = Fault(kind, target, options, None if for_s is None else timeout(for_s, "for_s"))
        async with self._access() as cluster, during(cluster, wanted, force=force) as injected:
            yield injected

    async def add_fault(
        self,
        /,
        kind: str,
        target: str,
        *,
        for_s: Duration | None = None,
        force: bool = False,
        **options: str | float | bool,
    ) -> InjectedFault:
        """Bring a fault about that stays after this program, until its time is over or it is healed."""
        from drillyard.faults.fault import Fault
        from drillyard.faults.inject import add

        self._check_no_trial()
        wanted = Fault(kind, target, options, None if for_s is None else timeout(for_s, "for_s"))
        return await self._run(add, wanted, is_kept=True, force=force)

    async def faults(self) -> tuple[InjectedFault, ...]:
        """Every fault that is not undone."""
        from drillyard.faults.inject import active

        self._check_no_trial()
        return await active(self._scope, self.name)

    async def heal(self, fault_id: int | None = None) -> tuple[InjectedFault, ...]:
        """Undo one fault, or all, and return once nothing of them is left."""
        from drillyard.faults.inject import heal, heal_all

        self._check_no_trial()
        if fault_id is None:
            return await self._run(heal_all)
        return (await self._run(heal, fault_id),)

    @asynccontextmanager
    async def load(self, plan: LoadPlan | None = None) -> AsyncIterator[RunningLoad]:
        """Put load on it for a block, from a process of its own; `stop` ends it and gives the verdict on its data. See
        docs/drills.md."""
        from drillyard.load import LoadPlan
        from drillyard.operations.loading import loading

        async with self._access() as cluster, loading(cluster, plan or LoadPlan()) as running:
            yield running

    async def watch(self) -> AsyncIterator[IncidentEvent | Health]:
        """Incidents as they open and close, and the cluster's health after each observation, without end."""
        from drillyard.watch.watcher import watching

        async with self._access() as cluster, watching(cluster) as watcher:
            async for change in watcher.changes():
                yield change

    @asynccontextmanager
    async def executor(self, policy: Policy | str = "safe") -> AsyncIterator[ActionExecutor]:
        """The actions of an operator, each checked, allowed by the policy, and recorded: what `drillyard act` uses. The
        block ends when every change that has begun is finished."""
        from drillyard.actions.audit import record_for
        from drillyard.actions.executor import ActionExecutor
        from drillyard.actions.requests import Policy

        async with self._access() as cluster:
            await cluster.refresh()
            executor = ActionExecutor(cluster, Policy(policy), record=record_for(cluster.home, self.name))
            try:
                yield executor
            finally:
                await to_its_end(executor.finish())

    async def logs(
        self, member: str | None = None, lines: int = 100, since: float | None = None
    ) -> tuple[LogLine, ...]:
        """The last lines of each log, of one member or of all; also of a deployment that is down. `since` leaves out
        what was written before that time (seconds since the epoch)."""
        return await self._run(status.logs, member, lines, since)

    def follow(self, member: str | None = None) -> AsyncIterator[LogLine]:
        """Every line that is written from now on, without end."""
        return status.follow(self._access(), member)

    async def reset(self, timeout_s: Duration = TIMEOUT_S) -> ResetReport:
        """Bring every member back and delete ALL keys: as it was when it was new, proven by all gates and a scan."""
        done = await self._run(reset, timeout(timeout_s, "timeout_s"))
        self.report = done.report
        return done

    async def save_evidence(self, reason: str) -> Path:
        """Write an evidence bundle now, and return its directory. `reason` is a part of its name. Raises
        `EvidenceLost`."""
        return await self._run(operate.save_evidence, reason)

    async def down(self, *, delete_data: bool = False) -> DownReport:
        """Stop all members and prove that nothing is left. Data and logs go only if they are to be deleted and the
        evidence of an unexpected exit could be saved before; evidence stays in any case."""
        return await self._run(operate.down, delete_data=delete_data)
