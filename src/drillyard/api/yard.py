"""`Yard`, which manages all clusters in a Drillyard home directory and runs drills."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import (
    AbstractContextManager,
)
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.access import OperationContext
from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterOptions, unique_name
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.health.report import DownReport, ProgressListener, ProofReport, Report
from drillyard.inputs.quantities import Duration, parse_timeout
from drillyard.model.deployment import DEFAULT_NAME
from drillyard.model.topology import TLS_KEYS, Role, Topology
from drillyard.operations import operate, status
from drillyard.operations.attach import attach
from drillyard.operations.prove import prove
from drillyard.operations.scale import start_and_resize
from drillyard.operations.status import DeploymentList, DeploymentStatus
from drillyard.runtimes.contract import AttachRequest
from drillyard.runtimes.trial_lock import is_in_trial

if TYPE_CHECKING:  # imported lazily at run time, to keep start-up fast
    from drillyard.campaigns.records import TrialResult
    from drillyard.campaigns.summary import CampaignSummary
    from drillyard.conformance.results import ConformanceReport
    from drillyard.drills.replay import Replay
    from drillyard.drills.run import GradedTrial
    from drillyard.faults.fault import InjectedFault
    from drillyard.model.tape import TapeEvent
    from drillyard.operators.registry import Operate, Operator, OperatorOptions


class Yard:
    """Manages the clusters in one Drillyard home directory, and runs drills.

    The directory defaults to `DRILLYARD_HOME` or, if that is unset, to a folder in the user's state directory.
    """

    def __init__(self, home: str | os.PathLike[str] | None = None, listener: ProgressListener | None = None) -> None:
        self._scope = OperationContext.for_home(Path(home) if home is not None else None, listener)

    async def up(self, wanted: ClusterOptions | None = None, name: str = DEFAULT_NAME) -> Report:
        """Start a cluster, unless it is already running, and wait until the health checks pass.

        The returned report says whether they did. Raises `RuntimeRefusal` or `TopologyError` if the cluster cannot be
        started at all.
        """
        async with self._scope.open_cluster(name) as cluster:
            report = await start_and_resize(cluster, (wanted or ClusterOptions()).request(name))
        await self.recover()  # faults in a cluster's data can only be healed while it is running
        return report

    async def recover(self) -> tuple[InjectedFault, ...]:
        """Heal faults that a killed program left behind.

        The fault guard process normally does this, so such faults remain only if the guard was killed too.
        """
        home = self._scope.runtime.home
        if not home.has_faults:
            return ()
        from drillyard.faults.inject import heal_overdue_faults

        try:
            undone = await heal_overdue_faults(self._scope)
        except RuntimeRefusal:  # the fault stays in the ledger, so the next call retries
            return ()
        return tuple(injected for injected in undone if not is_in_trial(home.directory(injected.deployment)))

    async def prove(self, wanted: ClusterOptions | None = None, name: str | None = None) -> ProofReport:
        """Run an end-to-end test: start a new cluster, verify it, remove it, and check that nothing is left behind.

        Raises `Misuse` if a cluster called `name` already exists. Failures after the start are described in the
        report.
        """
        request = (wanted or ClusterOptions()).request(name or unique_name("prove"))
        async with self._scope.open_cluster(request.name) as cluster:
            return await prove(cluster, request)

    async def adopt(
        self,
        project: str,
        name: str,
        *,
        context: str | None = None,
        namespace: str | None = None,
        cacert: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
    ) -> DeploymentStatus:
        """Manage an existing Compose project as the cluster `name`.

        With a Kubernetes `context` or `namespace`, `project` is instead a cluster from TiDB Operator or from
        `drillyard render kubernetes`, and `cacert`, `cert` and `key` are its TLS files. Raises `Misuse` if the project
        does not exist or `name` is taken.
        """
        return await operate.adopt(
            self._scope.open_cluster(name), project, context, namespace, _tls_paths(cacert, cert, key)
        )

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
        address_map: Mapping[str, str] | None = None,
    ) -> DeploymentStatus:
        """Attach to a cluster that runs elsewhere, and call it `name`. Access is read-only by default.

        `pd` is the `host:port` of one or more PD members. Omit `pd` to change the permissions of a cluster that is
        already attached. `address_map` maps advertised addresses or hosts to ones that this machine can reach.
        Raises `Misuse` for invalid arguments, and `NotServed` if no PD responds.
        """
        addresses = tuple(one.strip() for one in (pd.split(",") if isinstance(pd, str) else pd))
        tls_paths = _tls_paths(cacert, cert, key)
        request = AttachRequest(
            name, addresses, tls_paths, allow_writes, allow_actions, tuple((address_map or {}).items())
        )
        return await attach(self._scope.open_cluster(name), request)

    @property
    def home(self) -> Path:
        """The directory that contains the clusters, tapes and fault ledger."""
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
        version: str | None = None,
        grade: str = "full",
        time_limit_s: Duration | None = None,
        calls: int | None = None,
        operator_options: OperatorOptions | None = None,
    ) -> GradedTrial:
        """Run one trial of a drill on a new cluster, and return its grade and tape.

        `drill` is the name of a built-in drill or the path of a drill file. `operator` is any value that `drill run
        --operator` accepts, or an async function that takes an `OperatorSession`. The tape is written to the folder
        `tapes`, and the callback `hear` receives each event as it is recorded.

        `topology` lets you change settings, but must have the same members as the drill. `grade="outcome"` skips
        grading the diagnosis. `time_limit_s` and `calls` override the operator's time limit and call budget.
        `operator_options` applies to the operators `exec:COMMAND` and `mcp`.
        """
        from drillyard.drills.run import TrialRequest, random_seed, run_drill
        from drillyard.drills.trial.options import TrialOptions
        from drillyard.drills.trial.virtual_time import reject_if_sockets_needed
        from drillyard.operators.registry import NO_OPTIONS, Operator, create_operator, option_needing_sockets

        options = TrialOptions.from_user_input(grade, time_limit_s, calls)
        seed = random_seed() if seed is None else seed
        given = operator_options or NO_OPTIONS
        reject_if_sockets_needed(runtime, option_needing_sockets(given))  # before the operator starts its sandbox
        given.check(operator if isinstance(operator, str) else "")
        if isinstance(operator, str):
            operator = create_operator(operator, seed, self.home, print, name, given)
        elif not isinstance(operator, Operator):
            operator = Operator(getattr(operator, "__name__", "function"), operator)
        wanted = ClusterOptions(
            topology=topology, pd_binary=pd_binary, tikv_binary=tikv_binary, version=version, runtime=runtime
        )
        return await run_drill(
            self._scope, TrialRequest(drill, operator, seed, wanted.request(name), tapes, options), hear
        )

    async def campaign(
        self,
        file: str | os.PathLike[str],
        output: str | os.PathLike[str],
        *,
        jobs: int | None = None,
        shard: tuple[int, int] = (1, 1),
        on_result: Callable[[TrialResult], None] = lambda result: None,
        rerun_void: bool = False,
        max_errors: int | None = None,
    ) -> CampaignSummary:
        """Run or resume the campaign in a campaign file on this machine, as `campaign run` does.

        The results and an HTML report are written to the folder `output`. `jobs` is the number of parallel trials, by
        default one per core. `shard=(2, 4)` runs only the second of four shards. `on_result` receives the result of
        each attempt. `rerun_void` and `max_errors` are the command's options of the same names. Raises `Misuse` if the
        file is invalid or the folder holds incompatible results, and `RuntimeRefusal` if the campaign has to stop.
        """
        from drillyard.api.campaigns import run_campaign

        return await run_campaign(
            self.home, Path(file), Path(output), jobs, shard, on_result, rerun_void=rerun_void, max_errors=max_errors
        )

    async def replay(
        self,
        tape: str | os.PathLike[str],
        *,
        drill: str | None = None,
        topology: Topology | str | os.PathLike[str] | None = None,
    ) -> Replay:
        """Replay the operator's calls from the tape of a virtual-time trial, to confirm its grade.

        If the trial used your own drill, pass its file or folder as `drill`. Pass `topology` if it used a custom one.
        """
        from drillyard.drills.replay import replay

        return await replay(self._scope, Path(tape), drill, ClusterOptions(topology=topology).request("drill").topology)

    async def conformance(
        self,
        report: str | os.PathLike[str] | None = None,
        *,
        programs: Sequence[str] = (),
        duration_s: Duration = 180.0,
    ) -> ConformanceReport:
        """Test the emulator with third-party programs: the official clients, JuiceFS, pd-ctl and a real PD.

        `programs` selects a subset. Tests that inject faults run for `duration_s` seconds. If `report` is given, the
        results are also written to that Markdown file.
        """
        from drillyard.conformance.results import render_markdown
        from drillyard.conformance.suite import SuiteOptions, run_conformance_suite

        wanted = SuiteOptions(tuple(programs), parse_timeout(duration_s, "duration_s"))
        wanted.selected_programs()  # rejects unknown programs before the report file is created
        page = Path(report) if report is not None else None
        if page is not None:
            # fail now, rather than after a long run, if the path is not writable
            await asyncio.to_thread(page.touch)
        found = await run_conformance_suite(self._scope, wanted)
        if page is not None:
            await asyncio.to_thread(page.write_text, render_markdown(found), "utf-8")
        return found

    def conformance_programs(self, programs: Sequence[str] = (), duration_s: Duration = 180.0) -> tuple[str, ...]:
        """Return the names of the programs that `conformance` would run with these arguments."""
        from drillyard.conformance.suite import SuiteOptions

        return SuiteOptions(tuple(programs), parse_timeout(duration_s, "duration_s")).selected_programs()

    async def down_orphans(self) -> tuple[DownReport, ...]:
        """Remove temporary clusters whose owning program was killed."""
        return await operate.down_orphans(self._scope)

    async def down_all(self, *, delete_data: bool = False) -> tuple[DownReport, ...]:
        """Stop all clusters, one at a time."""
        return await operate.down_all(self._scope, delete_data=delete_data)

    def remove_hosts(self, path: str | os.PathLike[str]) -> None:
        """Remove all entries that `Cluster.write_hosts` added to a hosts file."""
        from drillyard.operations import hosts_file

        hosts_file.remove(Path(path))

    def own(self, name: str) -> AbstractContextManager[None]:
        """Tie the lifetime of the cluster `name` to this process.

        If the cluster is started inside the `with` block, it stops when this process exits.
        """
        return self._scope.runtime.own_cluster(name, may_exist=True)

    async def list(self) -> DeploymentList:
        """Return all clusters with the state of their members."""
        return await status.list_deployments(self._scope)

    def cluster(self, name: str = DEFAULT_NAME) -> Cluster:
        """Return a handle for the cluster `name`. The cluster does not have to exist yet."""
        return Cluster(self._scope, name)

    def exists(self, name: str) -> bool:
        """True if a cluster called `name` exists, whether it is running or stopped."""
        return self._scope.runtime.load_plan(name) is not None


def _tls_paths(*files: str | os.PathLike[str] | None) -> tuple[str, str, str] | None:
    paths = [str(Path.cwd() / path) for path in files if path is not None]
    if 0 < len(paths) < len(TLS_KEYS[Role.PD]):
        raise Misuse("TLS needs three files", "give --cacert, --cert and --key")
    return (paths[0], paths[1], paths[2]) if paths else None
