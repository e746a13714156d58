"""`Cluster`, the object through which a program inspects and operates one cluster."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import (
    aclosing,
    asynccontextmanager,
)
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from drillyard import compat
from drillyard.access import ClusterAccess, OperationContext
from drillyard.actions.table import action_named
from drillyard.api.action_methods import ActionMethods
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.health.causes.cause import Cause
from drillyard.health.finding_report import as_concerns
from drillyard.health.findings.finding import ClusterFinding, UncheckedRule
from drillyard.health.report import Diagnosis, DownReport, MemberRow, Report, ResetReport
from drillyard.inputs.quantities import Duration, parse_timeout, parse_whole_seconds
from drillyard.model.deployment import Operation
from drillyard.operations import operate, status, up
from drillyard.operations.reset import reset
from drillyard.operations.status import Connection, DeploymentStatus, LogLine
from drillyard.runtimes.contract import TIMEOUT_S
from drillyard.runtimes.release_check import check_release_before_start
from drillyard.runtimes.trial_lock import check_no_trial
from drillyard.system.waiting import run_shielded

if TYPE_CHECKING:  # imported lazily at run time, to keep start-up fast
    from drillyard.actions.executor import ActionExecutor
    from drillyard.actions.requests import Policy
    from drillyard.faults.fault import InjectedFault
    from drillyard.health.incidents import IncidentEvent
    from drillyard.load import LoadPlan, RunningLoad
    from drillyard.operations.chaos import ChaosLog
    from drillyard.operations.measure_outage import OutageReport
    from drillyard.watch.finding_tracker import FindingsUpdate
    from drillyard.watch.watcher import Health


P = ParamSpec("P")
T = TypeVar("T")


@compat.with_old_attributes
class Cluster(ActionMethods):
    """A handle for inspecting and operating one cluster.

    Every action of `drillyard act` is also available as a method, and runs without asking for consent. The attribute
    `report` holds the result of the latest health check, or None if there has been none. `unchecked` holds the rules
    that the latest call of `findings` could not apply to these servers.
    """

    def __init__(self, scope: OperationContext, name: str, report: Report | None = None) -> None:
        self._scope = scope
        self.name = name
        self.report = report
        self.unchecked: tuple[UncheckedRule, ...] = ()

    def _access(self) -> ClusterAccess:
        return self._scope.open_cluster(self.name)

    def _check_no_trial(self) -> None:
        check_no_trial(self._scope.runtime.home.directory(self.name))

    async def _run(
        self, flow: Callable[Concatenate[ClusterAccess, P], Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        async with self._access() as cluster:
            return await flow(cluster, *args, **kwargs)

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        """The `host:port` address of every PD member. Pass these to your TiKV client."""
        plan = self._scope.runtime.load_plan(self.name)
        return plan.topology.pd_endpoints if plan is not None else ()

    async def verify(self, wait_s: Duration | None = None) -> Report:
        """Run the health checks once, or repeat them for up to `wait_s` seconds until they pass.

        An unhealthy or stopped cluster is described in the returned report and raises no error. Raises
        `NoSuchDeployment` if the cluster does not exist.
        """
        self.report = await self._run(up.verify, None if wait_s is None else parse_timeout(wait_s, "wait_s"))
        return self.report

    async def findings(self, wait_s: Duration | None = None) -> tuple[ClusterFinding, ...]:
        """Run the health checks as `verify` does, and return everything that is wrong, most important first.

        This includes problems that fail no check, such as disabled replica repair. The result of the checks is stored
        in `report`. There are no findings during a trial.
        """
        from drillyard.operations.findings import apply_rules

        async with self._access() as cluster:
            self.report = await up.verify(cluster, None if wait_s is None else parse_timeout(wait_s, "wait_s"))
            findings, self.unchecked = await apply_rules(cluster, self.report.trouble)
            return findings

    async def concerns(self) -> tuple[Cause, ...]:
        """Return the findings other than the cause of a failed health check. `findings` gives more detail."""
        findings = await self.findings()
        assert self.report is not None
        return as_concerns(findings, self.report.trouble)

    async def diagnose(self) -> Diagnosis:
        """Run the health checks, collect the findings, and save an evidence bundle with an HTML report."""
        diagnosis = await self._run(up.diagnose)
        self.report = diagnosis.report
        return diagnosis

    async def status(self) -> DeploymentStatus:
        """Return each member's state, and how many more failures the cluster can tolerate.

        Each query times out after one second. Raises `NoSuchDeployment` if the cluster does not exist.
        """
        return await self._run(status.status)

    async def connection(self) -> Connection:
        """Return the addresses that clients connect to, and whether they are reachable from this machine."""
        return await self._run(status.connection)

    @asynccontextmanager
    async def forward(self) -> AsyncIterator[Connection]:
        """Forward ports to the members' Kubernetes pods during a `with` block.

        Clients on this machine can then connect using the host names that `write_hosts` writes.
        """
        async with self._access() as cluster, status.forwarding(cluster) as connection:
            yield connection

    @asynccontextmanager
    async def environment(self) -> AsyncIterator[dict[str, str]]:
        """Yield the environment variables that `drillyard run` gives to its command, such as `PD_ENDPOINTS`.

        On Kubernetes, the addresses are forwarded ports that stay open until the `with` block ends.
        """
        from drillyard.operations.client_variables import client_variables

        async with self._access() as cluster:
            variables = await client_variables(cluster)
            variables["PD_ADDRS"] = variables["PD_ENDPOINTS"]  # the name that `connect --env` exports
            yield variables | {"DRILLYARD_CLUSTER": self.name, "DRILLYARD_HOME": str(cluster.home)}

    async def write_hosts(self, path: str | os.PathLike[str]) -> None:
        """Add the host names of the members' containers to a hosts file, such as /etc/hosts.

        Entries written for an earlier cluster are replaced. `down` removes the entries.
        """
        from drillyard.operations import hosts_file

        await self._run(hosts_file.write, Path(path))

    async def scrape_config(self, interval_s: Duration = 5, watch_port: int | None = None, rules: str = "") -> str:
        """Return a Prometheus configuration that scrapes every member.

        If `watch_port` is given, it also scrapes `drillyard watch --metrics` on that port. `rules` is the path of a
        rule file to load.
        """
        from drillyard.monitoring.scraping import METRICS_ENDPOINT, scrape_config

        members = (await self._run(status.runtime_status)).members
        targets = {
            role: {member.name: member.addresses[purpose.value] for member in members if member.role == role.value}
            for role, purpose in METRICS_ENDPOINT.items()
        }
        secured = status.scrape_tls(targets)
        return scrape_config(
            self.name, targets, parse_whole_seconds(interval_s, "interval_s"), watch_port, rules, secured
        )

    async def operate(self, operation: Operation, member: str) -> MemberRow:
        """Start, stop, restart, kill, pause or resume a member, and return its new state."""
        return await self._run(operate.operate, operation, member)

    async def act(self, /, action: str, member: str = "", **arguments: Any) -> Any:
        """Run an action by name, such as "kill" or "evict-leaders".

        Raises `Misuse` if the action is not possible in the current state, and `RuntimeRefusal` if it fails.
        """
        wanted = action_named(action)
        if member or any(parameter.name == "member" and parameter.is_required for parameter in wanted.parameters):
            arguments["member"] = member
        if wanted.command is None:
            return await self._execute(action, arguments)
        if not wanted.parameters:
            arguments.pop("member", None)
        arguments |= {name: parse_timeout(value, name) for name, value in arguments.items() if name.endswith("_s")}
        done = await self._run(wanted.run, **arguments)  # recorded in the runtime's journal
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
        """Run an action on several members in turn.

        If any member name is unknown, `NoSuchMember` is raised and no action is run.
        """
        names = tuple(dict.fromkeys(members))
        deployment = await self._scope.runtime.deployment(self.name)
        for name in names:
            deployment.member(name)
        if action in (Operation.START, Operation.RESTART):
            check_release_before_start(deployment, *names)
        for name in names:
            yield await self.act(action, name)

    async def measure(
        self, operation: Operation | str, member: str, *, timeout_s: Duration = TIMEOUT_S, watch_s: Duration = 0.0
    ) -> OutageReport:
        """Kill, stop, pause or restart a member, and measure the outage that clients experience.

        `timeout_s` is how long to wait for the service to recover. `watch_s` is how long to wait after that for PD to
        notice the change.
        """
        from drillyard.operations.measure_outage import OutageRequest, measure

        times = parse_timeout(timeout_s, "timeout_s"), parse_timeout(watch_s, "watch_s")
        return await self._run(measure, OutageRequest(self.name, Operation(operation), member, *times))

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of a RawKV key, or None if the key does not exist.

        Like `put` and `scan`, this raises `NotServed` if the cluster cannot serve the request.
        """
        from drillyard.operations import keys

        return await self._run(keys.get, key)

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a RawKV key."""
        from drillyard.operations import keys

        await self._run(keys.put, key, value)

    async def scan(self, start: bytes = b"", end: bytes = b"", limit: int = 100) -> tuple[tuple[bytes, bytes], ...]:
        """Return up to `limit` RawKV pairs from `start` up to, but excluding, `end`. An empty `end` is unbounded."""
        from drillyard.operations import keys

        return await self._run(keys.scan, start, end, limit)

    async def leader_of(self, key: bytes, *, transactional: bool = False, timeout_s: Duration = 30.0) -> str:
        """Return the name of the TiKV member that currently leads the key's region, such as "tikv1".

        Kill that member to test a failover. The key does not have to exist. Pass `transactional=True` for a key that
        you use in transactions, because transactional keys are encoded differently from RawKV keys. Raises
        `NotServed` if the region still has no leader after `timeout_s` seconds.
        """
        from drillyard.operations.key_leader import find_leader

        return await self._run(find_leader, key, parse_timeout(timeout_s, "timeout_s"), transactional=transactional)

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
        """Inject a fault for the duration of a `with` block. The fault is healed even if this program is killed.

        `drillyard fault add --help` lists the kinds and their options. `force` allows the cluster to lose quorum.
        """
        from drillyard.faults.fault import Fault
        from drillyard.faults.inject import temporary_fault

        self._check_no_trial()
        wanted = Fault(kind, target, options, None if for_s is None else parse_timeout(for_s, "for_s"))
        async with self._access() as cluster, temporary_fault(cluster, wanted, force=force) as injected:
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
        """Inject a fault that outlives this program. It lasts for `for_s` seconds, or until you heal it."""
        from drillyard.faults.fault import Fault
        from drillyard.faults.inject import add

        self._check_no_trial()
        wanted = Fault(kind, target, options, None if for_s is None else parse_timeout(for_s, "for_s"))
        return await self._run(add, wanted, is_kept=True, force=force)

    @asynccontextmanager
    async def chaos(
        self, *, seed: int | None = None, kinds: str | Sequence[str] = (), interval_s: Duration | None = None
    ) -> AsyncIterator[ChaosLog]:
        """Inject a seeded series of faults during a `with` block, as `drillyard run --chaos` does.

        A fault starts about every `interval_s` seconds (10 by default) and lasts half of that time. Only one is active
        at a time, and none breaks a quorum. Raises `Misuse` if no member may fail, or a kind is not supported.
        """
        from drillyard.faults.series import ChaosPlan
        from drillyard.operations.chaos import run_chaos

        self._check_no_trial()
        plan = ChaosPlan.from_user_input(seed, kinds, interval_s)
        async with self._access() as cluster, run_chaos(cluster, plan) as log:
            yield log

    async def faults(self) -> tuple[InjectedFault, ...]:
        """Return the faults that have not been healed."""
        from drillyard.faults.inject import list_active_faults

        self._check_no_trial()
        return await list_active_faults(self._scope, self.name)

    async def heal(self, fault_id: int | None = None) -> tuple[InjectedFault, ...]:
        """Heal the given fault, or all faults, and wait until they are completely removed."""
        from drillyard.faults.inject import heal, heal_all

        self._check_no_trial()
        if fault_id is None:
            return await self._run(heal_all)
        return (await self._run(heal, fault_id),)

    @asynccontextmanager
    async def load(self, plan: LoadPlan | None = None) -> AsyncIterator[RunningLoad]:
        """Run a workload in a subprocess during a `with` block.

        Call the workload's `stop()` to find out whether any data was lost.
        """
        from drillyard.load import LoadPlan
        from drillyard.operations.run_load import run_load_generator

        async with self._access() as cluster, run_load_generator(cluster, plan or LoadPlan()) as running:
            yield running

    async def watch(self) -> AsyncIterator[IncidentEvent | Health]:
        """Watch the cluster indefinitely. Yields incidents as they start and end, and the health after each check."""
        from drillyard.watch.watcher import watch_cluster

        async with self._access() as cluster, watch_cluster(cluster) as watcher:
            async for change in watcher.changes():
                yield change

    async def watch_with_findings(self) -> AsyncIterator[IncidentEvent | Health | FindingsUpdate]:
        """Like `watch`, but also collect the findings periodically and yield a `FindingsUpdate` each time."""
        from drillyard.operations.poll_findings import FindingsPoller
        from drillyard.watch.watcher import watch_cluster

        async with (
            self._access() as cluster,
            watch_cluster(cluster) as watcher,
            aclosing(FindingsPoller(cluster).changes(watcher)) as changes,
        ):
            async for change in changes:
                yield change

    @asynccontextmanager
    async def executor(self, policy: Policy | str = "safe") -> AsyncIterator[ActionExecutor]:
        """Yield an action executor, as used by `drillyard act`.

        The executor validates each action, checks it against `policy` and records it. On exit, the `with` block waits
        for any actions that are still running.
        """
        from drillyard.actions.audit import make_ledger_recorder
        from drillyard.actions.executor import ActionExecutor
        from drillyard.actions.requests import Policy

        async with self._access() as cluster:
            await cluster.refresh()
            executor = ActionExecutor(cluster, Policy(policy), record=make_ledger_recorder(cluster.home, self.name))
            try:
                yield executor
            finally:
                await run_shielded(executor.finish())

    async def logs(
        self, member: str | None = None, lines: int = 100, since: float | None = None
    ) -> tuple[LogLine, ...]:
        """Return the last log lines of one member, or of all members. This also works on a stopped cluster.

        Lines written before `since`, a Unix timestamp, are omitted.
        """
        return await self._run(status.logs, member, lines, since)

    def follow(self, member: str | None = None) -> AsyncIterator[LogLine]:
        """Yield new log lines as they are written, like `tail -f`."""
        return status.follow(self._access(), member)

    async def reset(self, timeout_s: Duration = TIMEOUT_S) -> ResetReport:
        """Start or resume all members, delete ALL keys, and verify that the cluster is healthy and empty."""
        done = await self._run(reset, parse_timeout(timeout_s, "timeout_s"))
        self.report = done.report
        return done

    async def save_evidence(self, reason: str) -> Path:
        """Save an evidence bundle (logs, configuration and cluster state) and return its directory.

        `reason` becomes part of the directory name. Raises `EvidenceLost` if the bundle cannot be written.
        """
        return await self._run(operate.save_evidence, reason)

    async def down(self, *, delete_data: bool = False) -> DownReport:
        """Stop all members and verify that their processes and ports are released.

        `delete_data` also deletes the data and logs, unless a member crashed and its evidence could not be saved.
        Evidence bundles are always kept.
        """
        return await self._run(operate.down, delete_data=delete_data)
