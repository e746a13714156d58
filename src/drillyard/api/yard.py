"""The deployments of one home."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import (
    AbstractContextManager,
)
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.access import Scope
from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterOptions, new_name
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.health.report import DownReport, ProgressListener, ProofReport, Report
from drillyard.inputs.quantities import Duration, timeout
from drillyard.model.deployment import DEFAULT_NAME
from drillyard.model.topology import TLS_KEYS, Role, Topology
from drillyard.operations import operate, status
from drillyard.operations.prove import prove
from drillyard.operations.scale import up_to_size
from drillyard.operations.status import DeploymentList, DeploymentStatus
from drillyard.runtimes.contract import AttachRequest
from drillyard.runtimes.trials import is_in_trial

if TYPE_CHECKING:  # what few programs ask for is imported when they do: every command pays for imports
    from drillyard.conformance.results import ConformanceReport
    from drillyard.drills.replay import Replay
    from drillyard.drills.run import GradedTrial
    from drillyard.faults.fault import InjectedFault
    from drillyard.model.tape import TapeEvent
    from drillyard.operators.registry import Operate, Operator, OperatorOptions


class Yard:
    """Every deployment under one home (DRILLYARD_HOME, or this user's state directory)."""

    def __init__(self, home: str | os.PathLike[str] | None = None, listener: ProgressListener | None = None) -> None:
        self._scope = Scope.of(Path(home) if home is not None else None, listener)

    async def up(self, wanted: ClusterOptions | None = None, name: str = DEFAULT_NAME) -> Report:
        """Bring up, or take as it runs, and wait for all six gates. The report says how that ended; what cannot
        be started at all is raised (`RuntimeRefusal`, `TopologyError`)."""
        async with self._scope.access(name) as cluster:
            report = await up_to_size(cluster, (wanted or ClusterOptions()).request(name))
        await self.recover()  # a fault in the data of a cluster that was down can be undone now
        return report

    async def recover(self) -> tuple[InjectedFault, ...]:
        """Undo the faults of killed programs that no guard undoes."""
        home = self._scope.runtime.home
        if not home.has_faults:
            return ()
        from drillyard.faults.inject import recover

        try:
            undone = await recover(self._scope)
        except RuntimeRefusal:  # it stays in the ledger, and the next call tries again
            return ()
        return tuple(one for one in undone if not is_in_trial(home.directory(one.deployment)))

    async def prove(self, wanted: ClusterOptions | None = None, name: str | None = None) -> ProofReport:
        """The whole procedure: a new deployment up, proven, and down with nothing left. Raises refusals before anything
        is started, `Misuse` for a name that is there already; the report has what happens afterwards."""
        request = (wanted or ClusterOptions()).request(name or new_name("prove"))
        async with self._scope.access(request.name) as cluster:
            return await prove(cluster, request)

    async def adopt(
        self, project: str, name: str, *, context: str | None = None, namespace: str | None = None
    ) -> DeploymentStatus:
        """Take a Compose project that was started without drillyard as the deployment `name`; with a `context` or
        `namespace` of Kubernetes, a cluster of TiDB Operator. Raises `Misuse` when there is no such project, or a
        deployment of this name."""
        return await operate.adopt(self._scope.access(name), project, context, namespace)

    async def attach(
        self,
        name: str,
        pd: str | Sequence[str] = (),
        *,
        cacert: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        allow_writes: bool = False,
        allow_actions: bool = False,
    ) -> DeploymentStatus:
        """Take a cluster that runs elsewhere as the deployment `name`. `pd` is HOST:PORT of one PD or more; without
        it, only the permissions of an attached cluster are set. Raises `Misuse`, and `NotServed` when no PD answers."""
        paths = [str(Path.cwd() / path) for path in (cacert, cert, key) if path is not None]
        if 0 < len(paths) < len(TLS_KEYS[Role.PD]):
            raise Misuse("TLS needs three files", "give --cacert, --cert and --key")
        addresses = tuple(one.strip() for one in (pd.split(",") if isinstance(pd, str) else pd))
        tls_paths = (paths[0], paths[1], paths[2]) if paths else None
        request = AttachRequest(name, addresses, tls_paths, allow_writes, allow_actions)
        return await operate.attach(self._scope.access(name), request)

    @property
    def home(self) -> Path:
        """Where its deployments, tapes and ledger are."""
        return self._scope.home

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
        topology: Topology | str | os.PathLike[str] | None = None,
        pd_binary: str | None = None,
        tikv_binary: str | None = None,
        grade: str = "full",
        time_limit_s: Duration | None = None,
        calls: int | None = None,
        operator_options: OperatorOptions | None = None,
    ) -> GradedTrial:
        """Test an operator on a cluster made for it, and grade it. `drill` is a name of the catalogue or a file;
        `operator` one of the command line's, or a function of yours that is called with its `OperatorSession`.
        `hear` is called with each event of the tape, which is written to the folder `tapes`. A `topology` has the
        drill's members, with settings of your own. `grade="outcome"` leaves the diagnosis out. `time_limit_s` and
        `calls` replace the operator's time and budget. `operator_options` are for `exec:COMMAND` and `mcp`."""
        from drillyard.drills.run import TrialOrder, fresh_seed, run_drill
        from drillyard.drills.trial.options import TrialOptions
        from drillyard.operators.registry import NO_OPTIONS, Operator, operator_of

        options = TrialOptions.of(grade, time_limit_s, calls)
        seed = fresh_seed() if seed is None else seed
        given = operator_options or NO_OPTIONS
        given.check(operator if isinstance(operator, str) else "")
        if isinstance(operator, str):
            operator = operator_of(operator, seed, self.home, print, name, given)
        elif not isinstance(operator, Operator):
            operator = Operator(getattr(operator, "__name__", "function"), operator)
        wanted = ClusterOptions(topology=topology, pd_binary=pd_binary, tikv_binary=tikv_binary, runtime=runtime)
        return await run_drill(
            self._scope, TrialOrder(drill, operator, seed, wanted.request(name), tapes, options), hear
        )

    async def replay(
        self,
        tape: str | os.PathLike[str],
        *,
        drill: str | None = None,
        topology: Topology | str | os.PathLike[str] | None = None,
    ) -> Replay:
        """Run the operator's calls of a trial on virtual time again, to confirm its grade. `drill` is its file if it
        is not in the catalogue, `topology` the one that the trial had."""
        from drillyard.drills.replay import replay

        return await replay(self._scope, Path(tape), drill, ClusterOptions(topology=topology).request("drill").topology)

    async def conformance(
        self,
        report: str | os.PathLike[str] | None = None,
        *,
        programs: Sequence[str] = (),
        duration_s: Duration = 180.0,
    ) -> ConformanceReport:
        """Run third-party programs on clusters made for it: official clients, JuiceFS, pd-ctl and a real PD, or only
        the `programs` that are named. Those that run while members fail do so for `duration_s`. `report` is where the
        table is written as a page."""
        from drillyard.conformance.results import markdown
        from drillyard.conformance.suite import SuiteOptions, conformance

        wanted = SuiteOptions(tuple(programs), timeout(duration_s, "duration_s"))
        wanted.names()  # refuses unknown ones before the page is touched
        page = Path(report) if report is not None else None
        if page is not None:
            await asyncio.to_thread(page.touch)  # a long run must not end with a path that cannot be written
        found = await conformance(self._scope, wanted)
        if page is not None:
            await asyncio.to_thread(page.write_text, markdown(found), "utf-8")
        return found

    def conformance_programs(self, programs: Sequence[str] = (), duration_s: Duration = 180.0) -> tuple[str, ...]:
        """The programs that `conformance` with these arguments would run."""
        from drillyard.conformance.suite import SuiteOptions

        return SuiteOptions(tuple(programs), timeout(duration_s, "duration_s")).names()

    async def down_orphans(self) -> tuple[DownReport, ...]:
        """Take down what `cluster` made for programs that were killed meanwhile."""
        return await operate.down_orphans(self._scope)

    async def down_all(self, *, delete_data: bool = False) -> tuple[DownReport, ...]:
        """Take down every deployment, one after the other."""
        return await operate.down_all(self._scope, delete_data=delete_data)

    def remove_hosts(self, path: str | os.PathLike[str]) -> None:
        """Remove what `write_hosts` wrote into the file, for whichever deployment."""
        from drillyard.operations import hosts_file

        hosts_file.remove(Path(path))

    def own(self, name: str) -> AbstractContextManager[None]:
        """A deployment that is made under this name in the block ends with this process."""
        return self._scope.runtime.own(name, may_exist=True)

    async def list(self) -> DeploymentList:
        """Every deployment, with the state of its members."""
        return await status.listing(self._scope)

    def cluster(self, name: str = DEFAULT_NAME) -> Cluster:
        """A handle on a deployment, which need not exist until it is used."""
        return Cluster(self._scope, name)

    def exists(self, name: str) -> bool:
        """Whether there is a deployment of this name, up or down."""
        return self._scope.runtime.remembered(name) is not None
