"""The Python API: clusters as contexts, and the yard of deployments on this machine. The CLI is its first user.

    async with drillyard.cluster() as c:           # six members, proven healthy, gone when the block ends
        print(c.pd_endpoints)
        await c.kill("tikv1")
        report = await c.verify()

    with drillyard.cluster_sync(name="mine", keep=True) as c: ...

Rules: nothing is decided here, only put together. A cluster without a name is made for the block and removed with its
data after it, also when the program is killed; one that was there before is left as it was found; `keep` leaves what
was made. What cannot be made ready raises `NotReady` with the whole report. Before anything is removed after a failure,
also one of the block, its evidence is saved.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from dataclasses import dataclass
from functools import update_wrapper
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypedDict, TypeVar, Unpack

from drillyard.access import Scope
from drillyard.errors import DrillyardError, EvidenceLost, Misuse, NotServed, RuntimeRefusal
from drillyard.flows import inspect, operate, up
from drillyard.flows.actions import actions
from drillyard.flows.inspect import Connection, Listing, LogLine, Standing
from drillyard.flows.prove import prove
from drillyard.flows.reset import reset
from drillyard.flows.up import TIMEOUT_S, UpRequest
from drillyard.judge.report import Diagnosis, DownReport, Ending, Listener, MemberRow, ProofReport, Report, ResetReport
from drillyard.judge.survivability import Survivability
from drillyard.model.deployment import DEFAULT_NAME, Operation
from drillyard.model.topology import Problem, Profile, Role, Topology, TopologyError
from drillyard.runtimes.changes import check_start
from drillyard.runtimes.choice import COMPOSE
from drillyard.runtimes.compose.plans import Images
from drillyard.system.waiting import to_its_end

if TYPE_CHECKING:  # what few programs ask for is imported when they do: every command pays for imports
    from drillyard.drills.run import GradedTrial
    from drillyard.drills.tape import TapeEvent
    from drillyard.faults.fault import Injected
    from drillyard.flows.conformance.table import ConformanceReport
    from drillyard.flows.measure import OutageReport
    from drillyard.judge.incidents import IncidentEvent
    from drillyard.load import Line, LoadEnd, LoadPlan, Running
    from drillyard.operators.door import Door, Policy
    from drillyard.operators.table import Operate, Operator
    from drillyard.watch.watcher import Health

P = ParamSpec("P")
T = TypeVar("T")

__all__ = [
    "DEFAULT_NAME",
    "Cluster",
    "Diagnosis",
    "DownReport",
    "DrillyardError",
    "Ending",
    "EvidenceLost",
    "Listener",
    "Listing",
    "LogLine",
    "MemberRow",
    "NotReady",
    "NotServed",
    "Operation",
    "ProofReport",
    "Report",
    "ResetReport",
    "RuntimeRefusal",
    "Standing",
    "Survivability",
    "SyncCluster",
    "Wanted",
    "Yard",
    "cluster",
    "cluster_sync",
]


class NotReady(DrillyardError):
    """A requested cluster did not become ready. `report` has all that is known."""

    def __init__(self, report: Report) -> None:
        trouble = report.trouble
        super().__init__(f"{trouble.text}; evidence: {trouble.evidence}" if trouble else report.ending.value)
        self.fix = f"`{trouble.next_command}`" if trouble else ""
        self.report = report


@dataclass(frozen=True, slots=True)
class Wanted:
    """A request for a cluster. Counts, profile and file are left open to take an existing deployment as it is."""

    pd: int | None = None
    tikv: int | None = None
    profile: str | None = None
    topology: Topology | str | os.PathLike[str] | None = None
    pd_binary: str | None = None
    tikv_binary: str | None = None
    timeout_s: float = TIMEOUT_S
    runtime: str | None = None
    version: str | None = None
    pd_image: str | None = None
    tikv_image: str | None = None
    port: int | None = None

    def request(self, name: str) -> UpRequest:
        if not self.timeout_s > 0:
            wrong = f"must be above 0, not {self.timeout_s:g}"
            raise TopologyError([Problem("timeout", wrong, "give a number of seconds")])
        return UpRequest(
            name=name,
            topology=self._topology(),
            pd_binary=self.pd_binary,
            tikv_binary=self.tikv_binary,
            timeout_s=self.timeout_s,
            runtime=self.runtime,
            images=self._images(),
            port=self.port,
        )

    def _images(self) -> Images | None:
        if self.version is None and self.pd_image is None and self.tikv_image is None:
            return None
        tagged = {role: f"pingcap/{role.value}:{self.version}" if self.version else None for role in Role}
        return Images(self.pd_image or tagged[Role.PD], self.tikv_image or tagged[Role.TIKV])

    def _topology(self) -> Topology | None:
        counts = (self.pd, self.tikv, self.profile)
        if self.topology is not None and any(value is not None for value in counts):
            problem = Problem("topology", "a topology and counts or a profile were given", "give one or the other")
            raise TopologyError([problem])
        if isinstance(self.topology, Topology):
            return self.topology
        if self.topology is not None:
            return _read_topology(Path(self.topology), usual_profile(self.runtime))
        if all(value is None for value in counts):
            return None
        pd, tikv = (3 if count is None else count for count in (self.pd, self.tikv))
        if tikv == 0:
            raise TopologyError([Problem("tikv", "0 TiKV members", "give a number from 1 to 50")])
        return Topology.of(pd, tikv, _profile(self.profile or usual_profile(self.runtime).value))


class WantedOptions(TypedDict, total=False):
    """The fields of `Wanted` as options of `cluster`."""

    pd: int | None
    tikv: int | None
    profile: str | None
    topology: Topology | str | os.PathLike[str] | None
    port: int | None
    pd_binary: str | None
    tikv_binary: str | None
    timeout_s: float
    runtime: str | None
    version: str | None
    pd_image: str | None
    tikv_image: str | None


class ClusterOptions(WantedOptions, total=False):
    """The options of `cluster_sync`: those of `cluster`."""

    keep: bool
    home: str | os.PathLike[str] | None
    listener: Listener | None


class Yard:
    """Every deployment under one home (DRILLYARD_HOME, or this user's state directory)."""

    def __init__(self, home: str | os.PathLike[str] | None = None, listener: Listener | None = None) -> None:
        self._scope = Scope.of(Path(home) if home is not None else None, listener)

    async def up(self, wanted: Wanted | None = None, name: str = DEFAULT_NAME) -> Report:
        """Bring up, or take as it runs, and wait for all six gates. The report says how that ended; what cannot
        be started at all is raised (`RuntimeRefusal`, `TopologyError`)."""
        report = await up.up(self._scope, (wanted or Wanted()).request(name))
        await self.recover()  # a fault in the data of a cluster that was down can be undone now
        return report

    async def recover(self) -> tuple[Injected, ...]:
        """Undo the faults of killed programs that no guard undoes."""
        if not self._scope.runtime.home.has_faults:
            return ()
        from drillyard.faults.inject import recover

        try:
            return await recover(self._scope.runtime)
        except RuntimeRefusal:  # it stays in the ledger, and the next call tries again
            return ()

    async def prove(self, wanted: Wanted | None = None, name: str | None = None) -> ProofReport:
        """The whole procedure: a new deployment up, proven, and down with nothing left. Raises refusals before anything
        is started, `Misuse` for a name that is there already; the report has what happens afterwards."""
        return await prove(self._scope, (wanted or Wanted()).request(name or new_name("prove")))

    async def adopt(self, project: str, name: str) -> Standing:
        """Take a Compose project that was started without drillyard as the deployment `name`. Raises `Misuse` when
        there is no such project, or a deployment of this name."""
        return await operate.adopt(self._scope, project, name)

    @property
    def home(self) -> Path:
        """Where its deployments, tapes and ledger are."""
        return self._scope.runtime.home.root

    async def drill(
        self,
        drill: str,
        operator: str | Operator | Operate = "rules",
        *,
        seed: int | None = None,
        name: str = "drill",
        runtime: str | None = None,
        hear: Callable[[TapeEvent], None] | None = None,
        tapes: Path | None = None,
    ) -> GradedTrial:
        """Test an operator on a cluster made for it, and grade it. `drill` is a name of the catalogue or a file;
        `operator` one of the command line's, or a function of yours that is called with its `Desk`. `hear` is called
        with each event of the tape, which is written to the folder `tapes`."""
        from drillyard.drills.run import TrialOrder, fresh_seed, run_drill
        from drillyard.operators.table import Operator, operator_of

        seed = fresh_seed() if seed is None else seed
        if isinstance(operator, str):
            operator = operator_of(operator, seed, self.home, print, name)
        elif not isinstance(operator, Operator):
            operator = Operator(getattr(operator, "__name__", "function"), operator)
        return await run_drill(self._scope, TrialOrder(drill, operator, seed, name, runtime, tapes), hear)

    async def conformance(
        self,
        report: str | os.PathLike[str] | None = None,
        *,
        programs: Sequence[str] = (),
        duration_s: float = 180.0,
    ) -> ConformanceReport:
        """Run third-party programs on clusters made for it: official clients, JuiceFS, pd-ctl and a real PD, or only
        the `programs` that are named. Those that run while members fail do so for `duration_s`. `report` is where the
        table is written as a page."""
        from drillyard.flows.conformance.suite import SuiteOptions, conformance
        from drillyard.flows.conformance.table import markdown

        wanted = SuiteOptions(tuple(programs), duration_s)
        wanted.names()  # refuses unknown ones before the page is touched
        page = Path(report) if report is not None else None
        if page is not None:
            await asyncio.to_thread(page.touch)  # a long run must not end with a path that cannot be written
        found = await conformance(self._scope, wanted)
        if page is not None:
            await asyncio.to_thread(page.write_text, markdown(found), "utf-8")
        return found

    def conformance_programs(self, programs: Sequence[str] = (), duration_s: float = 180.0) -> tuple[str, ...]:
        """The programs that `conformance` with these arguments would run."""
        from drillyard.flows.conformance.suite import SuiteOptions

        return SuiteOptions(tuple(programs), duration_s).names()

    async def down_orphans(self) -> tuple[DownReport, ...]:
        """Take down what `cluster` made for programs that were killed meanwhile."""
        return await operate.down_orphans(self._scope)

    async def down_all(self, *, delete_data: bool = False) -> tuple[DownReport, ...]:
        """Take down every deployment, one after the other."""
        return await operate.down_all(self._scope, delete_data=delete_data)

    def remove_hosts(self, path: str | os.PathLike[str]) -> None:
        """Remove what `write_hosts` wrote into the file, for whichever deployment."""
        from drillyard.flows import hosts_file

        hosts_file.remove(Path(path))

    def own(self, name: str) -> AbstractContextManager[None]:
        """A deployment that is made under this name in the block ends with this process."""
        return self._scope.runtime.own(name, may_exist=True)

    async def list(self) -> Listing:
        """Every deployment, with the state of its members."""
        return await inspect.listing(self._scope)

    def cluster(self, name: str = DEFAULT_NAME) -> Cluster:
        """A handle on a deployment, which need not exist until it is used."""
        return Cluster(self._scope, name)

    def exists(self, name: str) -> bool:
        """Whether there is a deployment of this name, up or down."""
        return self._scope.runtime.remembered(name) is not None


class Cluster:
    """One deployment. `report` is what its last proof found, None before there was one."""

    def __init__(self, scope: Scope, name: str, report: Report | None = None) -> None:
        self._scope = scope
        self.name = name
        self.report = report

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        """Where clients connect: host:port of every PD."""
        plan = self._scope.runtime.remembered(self.name)
        return plan.topology.pd_endpoints if plan is not None else ()

    async def verify(self, wait_s: float | None = None) -> Report:
        """Judge it from outside: once, or for at most `wait_s` seconds until it is ready. The result is in the
        report, also that it is down. Raises `NoSuchDeployment`."""
        self.report = await up.verify(self._scope, self.name, wait_s)
        return self.report

    async def diagnose(self) -> Diagnosis:
        """Look at everything once and keep it as evidence, with a page to read, whatever is found."""
        diagnosis = await up.diagnose(self._scope, self.name)
        self.report = diagnosis.report
        return diagnosis

    async def status(self) -> Standing:
        """Each member's state, and how many failures the cluster still tolerates, with a second for each answer.
        Raises `NoSuchDeployment`."""
        return await inspect.status(self._scope, self.name)

    async def connection(self) -> Connection:
        """Where clients connect, and what of that works from this machine."""
        return await inspect.connection(self._scope, self.name)

    async def write_hosts(self, path: str | os.PathLike[str]) -> None:
        """Write the names of members that are containers into a hosts file, such as /etc/hosts, in place of those of an
        earlier deployment. `down` removes them."""
        from drillyard.flows import hosts_file

        await hosts_file.write(self._scope, self.name, Path(path))

    async def scrape_config(self, interval_s: int = 5, watch_port: int | None = None, rules: str = "") -> str:
        """A configuration with which Prometheus scrapes every member, and `drillyard watch --metrics` if its port is
        given. `rules` is the path of a rule file for it."""
        from drillyard.monitoring.scraping import PURPOSE, ScrapeTls, scrape_config, server_name
        from drillyard.wire import tls

        members = (await inspect.standing(self._scope, self.name)).members
        targets = {
            role: {one.name: one.addresses[purpose.value] for one in members if one.role == role.value}
            for role, purpose in PURPOSE.items()
        }
        secured = {
            address: ScrapeTls(files.authority, files.certificate, files.key, server_name(address, tls.names_in(files)))
            for addresses in targets.values()
            for address in addresses.values()
            if (files := tls.files_of(address)) is not None
        }
        return scrape_config(self.name, targets, interval_s, watch_port, rules, secured)

    async def start(self, member: str) -> MemberRow:
        """Start a member that does not run; it is not waited for until it serves. Raises `WrongState` when it runs, as
        all of these do when the deployment is down, and `NoSuchMember`."""
        return await self.operate(Operation.START, member)

    async def stop(self, member: str) -> MemberRow:
        """Stop a member in good order (SIGTERM) and wait for its end."""
        return await self.operate(Operation.STOP, member)

    async def restart(self, member: str) -> MemberRow:
        """Stop a member and start it again."""
        return await self.operate(Operation.RESTART, member)

    async def kill(self, member: str) -> MemberRow:
        """End a member at once (SIGKILL)."""
        return await self.operate(Operation.KILL, member)

    async def pause(self, member: str) -> MemberRow:
        """Freeze a member (SIGSTOP): it keeps its connections and answers nothing."""
        return await self.operate(Operation.PAUSE, member)

    async def resume(self, member: str) -> MemberRow:
        """Let a paused member go on (SIGCONT)."""
        return await self.operate(Operation.RESUME, member)

    async def operate(self, operation: Operation, member: str) -> MemberRow:
        """Any of the six above by its name; the member as it is afterwards."""
        return await operate.operate(self._scope, self.name, operation, member)

    async def act(self, action: str, member: str = "") -> MemberRow | Report:
        """Any action of the command line by its name, such as "kill" or "rolling-restart": the member as it is
        afterwards, or a report where the action is about all members."""
        known = actions()
        if action not in known:
            raise Misuse(f"unknown action {action!r}", f"there are: {', '.join(known)}")
        return await known[action].run(self._scope, self.name, member)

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
        self, operation: Operation | str, member: str, *, timeout_s: float = TIMEOUT_S, watch_s: float = 0.0
    ) -> OutageReport:
        """Do it, and measure what clients lose by it: kill, stop, pause or restart. `timeout_s` is how long the service
        may be away, `watch_s` how long after it is back PD is given to notice."""
        from drillyard.flows.measure import Order, measure

        return await measure(self._scope, Order(self.name, Operation(operation), member, timeout_s, watch_s))

    async def get(self, key: bytes) -> bytes | None:
        """The value of a key (RawKV), or None if there is no such key. Raises `NotServed`, as `put` and `scan` do."""
        from drillyard.flows import keys

        return await keys.get(self._scope, self.name, key)

    async def put(self, key: bytes, value: bytes) -> None:
        """Write a key (RawKV)."""
        from drillyard.flows import keys

        await keys.put(self._scope, self.name, key, value)

    async def scan(self, start: bytes = b"", end: bytes = b"", limit: int = 100) -> tuple[tuple[bytes, bytes], ...]:
        """The first keys from `start` up to `end` (empty: no end), with their values (RawKV)."""
        from drillyard.flows import keys

        return await keys.scan(self._scope, self.name, start, end, limit)

    def fault(
        self, kind: str, target: str, *, for_s: float | None = None, force: bool = False, **options: str | float | bool
    ) -> AbstractAsyncContextManager[Injected]:
        """Bring a fault about for a block, and undo it at its end, also when this program is killed. Which kinds there
        are, and their options, is in docs/faults.md. `force` allows what would take a quorum."""
        from drillyard.faults.fault import Fault
        from drillyard.faults.inject import during

        return during(self._scope.runtime, self.name, Fault(kind, target, options, for_s), force=force)

    async def add_fault(
        self,
        /,
        kind: str,
        target: str,
        *,
        for_s: float | None = None,
        force: bool = False,
        **options: str | float | bool,
    ) -> Injected:
        """Bring a fault about that stays after this program, until its time is over or it is healed."""
        from drillyard.faults.fault import Fault
        from drillyard.faults.inject import add

        wanted = Fault(kind, target, options, for_s)
        return await add(self._scope.runtime, self.name, wanted, is_kept=True, force=force)

    async def faults(self) -> tuple[Injected, ...]:
        """Every fault that is not undone."""
        from drillyard.faults.inject import active

        return await active(self._scope.runtime, self.name)

    async def heal(self, fault_id: int | None = None) -> tuple[Injected, ...]:
        """Undo one fault, or all, and return once nothing of them is left."""
        from drillyard.faults.inject import heal, heal_all

        if fault_id is None:
            return await heal_all(self._scope.runtime, self.name)
        return (await heal(self._scope.runtime, self.name, fault_id),)

    def load(self, plan: LoadPlan | None = None) -> AbstractAsyncContextManager[Running]:
        """Put load on it for a block, from a process of its own; `stop` ends it and gives the verdict on its data. See
        docs/drills.md."""
        from drillyard.flows.loading import loading
        from drillyard.load import LoadPlan

        return loading(self._scope, self.name, plan or LoadPlan())

    async def watch(self) -> AsyncIterator[IncidentEvent | Health]:
        """Incidents as they open and close, and the cluster's health after each look, without end."""
        from drillyard.watch.watcher import watching

        async with watching(self._scope, self.name) as watcher:
            async for change in watcher.changes():
                yield change

    @asynccontextmanager
    async def door(self, policy: Policy | str = "safe") -> AsyncIterator[Door]:
        """The actions of operators, each checked, allowed by the policy, and recorded: what `drillyard act` uses."""
        from drillyard.operators.audit import record_for
        from drillyard.operators.cluster import hands_on
        from drillyard.operators.door import Door, Policy

        async with hands_on(self._scope, self.name) as hands:
            yield Door(hands, Policy(policy), record=record_for(self._scope.runtime.home.root, self.name))

    async def logs(
        self, member: str | None = None, lines: int = 100, since: float | None = None
    ) -> tuple[LogLine, ...]:
        """The last lines of each log, of one member or of all; also of a deployment that is down. `since` leaves out
        what was written before that time (seconds since the epoch)."""
        return await inspect.logs(self._scope, self.name, member, lines, since)

    def follow(self, member: str | None = None) -> AsyncIterator[LogLine]:
        """Every line that is written from now on, without end."""
        return inspect.follow(self._scope, self.name, member)

    async def reset(self, timeout_s: float = TIMEOUT_S) -> ResetReport:
        """Bring every member back and delete ALL keys: as it was when it was new, proven by all gates and a scan."""
        done = await reset(self._scope, self.name, timeout_s)
        self.report = done.report
        return done

    async def scale(self, *, pd: int | None = None, tikv: int | None = None, timeout_s: float = 120.0) -> Report:
        """Add members to the running cluster, or remove them; it keeps its data and goes on serving. `timeout_s` is how
        long a step may go on without progress. Raises `WrongState` when the cluster cannot have this size now."""
        from drillyard.flows.scale import scale
        from drillyard.model.resize import Size

        self.report = await scale(self._scope, self.name, Size(pd, tikv), timeout_s)
        return self.report

    async def save_evidence(self, reason: str) -> Path:
        """Write an evidence bundle now, and return its directory. `reason` is a part of its name. Raises
        `EvidenceLost`."""
        return await operate.save_evidence(self._scope, self.name, reason)

    async def down(self, *, delete_data: bool = False) -> DownReport:
        """Stop all members and prove that nothing is left. Data and logs go only if they are to be deleted and the
        evidence of an unexpected exit could be saved before; evidence stays in any case."""
        return await operate.down(self._scope, self.name, delete_data=delete_data)


@asynccontextmanager
async def cluster(
    name: str | None = None,
    *,
    keep: bool = False,
    home: str | os.PathLike[str] | None = None,
    listener: Listener | None = None,
    **wanted: Unpack[WantedOptions],
) -> AsyncIterator[Cluster]:
    """A cluster for the block; what is wanted is as in `Wanted`. Raises `NotReady`, or a refusal with its fix."""
    yard = Yard(home, listener)
    chosen = name or new_name("cluster")
    handle = yard.cluster(chosen)
    await yard.recover()
    await yard.down_orphans()
    existed = yard.exists(chosen)
    was_up = existed and (await inspect.standing(yard._scope, chosen)).is_up
    is_saved = True
    with nullcontext() if keep or existed else yard._scope.runtime.own(chosen):
        try:
            report = await yard.up(Wanted(**wanted), chosen)
            if report.ending is not Ending.OK:
                is_saved = report.may_be_removed
                raise NotReady(report)
            handle.report = report
            try:
                yield handle
            except BaseException as error:
                if not (keep or was_up):
                    is_saved = await to_its_end(_save_for(handle, error))
                raise
        finally:
            if not (keep or was_up) and yard.exists(chosen):
                await to_its_end(handle.down(delete_data=not existed and is_saved))


async def _save_for(handle: Cluster, error: BaseException) -> bool:
    """Save evidence for a block that failed and note on its error where; whether the data may now be removed."""
    try:
        bundle = await handle.save_evidence("block-failed")
    except (EvidenceLost, RuntimeRefusal) as lost:
        error.add_note(f"drillyard: {lost}")
        return False
    error.add_note(f"drillyard: evidence is in {bundle}")
    return True


def _blocking(
    method: Callable[Concatenate[Cluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[SyncCluster, P], T]:
    """The same method for code without an event loop, with the same parameters and result."""

    def call(self: SyncCluster, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._loop.run(method(self._handle, *args, **kwargs))

    update_wrapper(call, method)
    return call


class SyncCluster:
    """The same cluster for code without an event loop: every call blocks until it is done."""

    def __init__(self, loop: _LoopThread, handle: Cluster) -> None:
        self._loop = loop
        self._handle = handle

    def __repr__(self) -> str:
        return f"<SyncCluster {self.name}>"

    @property
    def name(self) -> str:
        return self._handle.name

    @property
    def report(self) -> Report | None:
        return self._handle.report

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        return self._handle.pd_endpoints

    verify = _blocking(Cluster.verify)
    diagnose = _blocking(Cluster.diagnose)
    status = _blocking(Cluster.status)
    connection = _blocking(Cluster.connection)
    start = _blocking(Cluster.start)
    stop = _blocking(Cluster.stop)
    restart = _blocking(Cluster.restart)
    kill = _blocking(Cluster.kill)
    pause = _blocking(Cluster.pause)
    resume = _blocking(Cluster.resume)
    operate = _blocking(Cluster.operate)
    act = _blocking(Cluster.act)
    measure = _blocking(Cluster.measure)
    logs = _blocking(Cluster.logs)
    get = _blocking(Cluster.get)
    put = _blocking(Cluster.put)
    scan = _blocking(Cluster.scan)
    reset = _blocking(Cluster.reset)
    scale = _blocking(Cluster.scale)
    save_evidence = _blocking(Cluster.save_evidence)
    down = _blocking(Cluster.down)
    add_fault = _blocking(Cluster.add_fault)
    faults = _blocking(Cluster.faults)
    heal = _blocking(Cluster.heal)

    @contextmanager
    def fault(
        self, kind: str, target: str, *, for_s: float | None = None, force: bool = False, **options: str | float | bool
    ) -> Iterator[Injected]:
        context = self._handle.fault(kind, target, for_s=for_s, force=force, **options)
        injected = self._loop.run(_entered(context))
        try:
            yield injected
        finally:
            self._loop.run(_left(context))

    @contextmanager
    def load(self, plan: LoadPlan | None = None) -> Iterator[SyncLoad]:
        """Put load on it for a block; `stop` ends it and gives the verdict on its data. See docs/drills.md."""
        context = self._handle.load(plan)
        running = self._loop.run(_entered(context))
        try:
            yield SyncLoad(self._loop, running)
        finally:
            self._loop.run(_left(context))


class SyncLoad:
    """A load that runs beside the block."""

    def __init__(self, loop: _LoopThread, running: Running) -> None:
        self._loop = loop
        self._running = running

    @property
    def latest(self) -> Line | None:
        """The last second: `operations`, `failed`, `p50_ms`, `p95_ms`, `p99_ms`; None before there was one."""
        return self._running.latest

    def ready(self) -> None:
        """Wait until the records are written and the load has begun."""
        self._loop.run(self._running.ready())

    def stop(self) -> LoadEnd:
        """End the load, and take its verdict."""
        return self._loop.run(self._running.stop())


async def _entered(context: AbstractAsyncContextManager[T]) -> T:
    return await context.__aenter__()


async def _left(context: AbstractAsyncContextManager[object]) -> None:
    await context.__aexit__(None, None, None)


@contextmanager
def cluster_sync(name: str | None = None, **options: Unpack[ClusterOptions]) -> Iterator[SyncCluster]:
    """`cluster` for code without an event loop; takes the same options."""
    with _LoopThread() as loop:
        context = cluster(name, **options)
        handle = loop.run(context.__aenter__())
        try:
            yield SyncCluster(loop, handle)
        except BaseException as error:
            if not loop.run(context.__aexit__(type(error), error, error.__traceback__)):
                raise
        else:
            loop.run(context.__aexit__(None, None, None))


def down_orphans_sync() -> tuple[DownReport, ...]:
    """`Yard.down_orphans` for code without an event loop."""
    with _LoopThread() as loop:
        return loop.run(Yard().down_orphans())


class _LoopThread:
    """An event loop in a thread of its own. What interrupts a caller cancels its call and waits for its clean-up."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="drillyard", daemon=True)

    def __enter__(self) -> _LoopThread:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        except BaseException:
            if not future.done():
                future.cancel()
                self._settle()
            raise

    def _settle(self) -> None:
        """Wait until every cancelled call has cleaned up after itself."""

        async def rest() -> None:
            others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
            await asyncio.gather(*others, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(rest(), self._loop).result()


def new_name(stem: str) -> str:
    """A deployment name that nobody else chooses."""
    return f"{stem}-{secrets.token_hex(4)}"


def _read_topology(path: Path, usual: Profile) -> Topology:
    from drillyard.inputs.topology_file import parse_topology

    try:
        text = path.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        why = getattr(error, "strerror", None) or str(error)
        raise TopologyError([Problem("topology", f"{path} cannot be read: {why}", "name a TOML file")]) from error
    return parse_topology(text, str(path), usual)


def usual_profile(runtime: str | None) -> Profile:
    """The timings that are taken when none are asked for: containers are for the real servers' own."""
    return Profile.UPSTREAM if runtime == COMPOSE else Profile.LAPTOP


def render_compose(wanted: Wanted) -> str:
    """The Compose file of the topology that is wanted; the usual one is subjects/tikv/docker-compose.yaml."""
    from drillyard.runtimes.compose import compose_file

    topology = wanted.request(DEFAULT_NAME).topology
    return compose_file.render(topology or compose_file.default_topology())


def _profile(name: str) -> Profile:
    try:
        return Profile(name)
    except ValueError:
        known = " or ".join(profile.value for profile in Profile)
        raise TopologyError([Problem("profile", f"unknown profile {name!r}", f"use {known}")]) from None
