"""The steps of `drillyard run`: start a cluster, run the command, save evidence, and remove the cluster."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from drillyard.api import Cluster, ClusterOptions, Yard
from drillyard.api.context import ClusterLease, lease_cluster
from drillyard.cli.run_command.child import base_environment, check_program, run_child
from drillyard.cli.run_command.summary import RunSummary, chaos_lines, chaos_options
from drillyard.cli.run_command.watchdog import watchdog
from drillyard.errors import Busy, EvidenceLost, RuntimeRefusal
from drillyard.health.report import SavedEvidence
from drillyard.output import console
from drillyard.runtimes import owners
from drillyard.runtimes.home import Home
from drillyard.system.locks import is_held

if TYPE_CHECKING:
    from drillyard.faults.series import ChaosPlan
    from drillyard.operations.chaos import ChaosLog


async def run_on_cluster(
    yard: Yard, name: str, options: ClusterOptions, words: Sequence[str], *, chaos: ChaosPlan | None, keep: bool
) -> RunSummary:
    """Run the command `words` on a healthy cluster. Raises `CannotRun`, `NotReady`, and the errors of `up`."""
    environment = base_environment()
    check_program(words[0], environment)
    _check_not_borrowed(yard, name)
    with watchdog(yard.home, name) as before_exec:
        async with lease_cluster(yard, name, options, keep) as lease:
            async with lease.cluster.environment() as variables, _chaos(lease.cluster, chaos) as log:
                _announce(lease.cluster, variables["PD_ENDPOINTS"], log)
                exit_code = await run_child(words, environment | variables, before_exec)
            exists = yard.exists(name)  # the command may have removed the cluster
            evidence = await _save_evidence(lease, log) if exit_code and exists else None
    return RunSummary(name, exit_code, log, evidence, lease.down_report, exists and not lease.stops_cluster)


def _check_not_borrowed(yard: Yard, name: str) -> None:
    """Refuse another program's temporary cluster, which could vanish at any time, unless we run inside that program."""
    if is_held(Home(yard.home).directory(name) / owners.FILE) and name != os.environ.get("DRILLYARD_CLUSTER"):
        raise Busy(f"cluster {name!r} belongs to another program", "use another name, or omit --name")


def _chaos(cluster: Cluster, plan: ChaosPlan | None) -> contextlib.AbstractAsyncContextManager[ChaosLog | None]:
    if plan is None:
        return contextlib.nullcontext()
    return cluster.chaos(seed=plan.seed, kinds=plan.kinds, interval_s=plan.interval_s)


def _announce(cluster: Cluster, endpoints: str, log: ChaosLog | None) -> None:
    console.print_stderr(f"drillyard: cluster {cluster.name} is healthy; PD_ENDPOINTS={endpoints}")
    if cluster.report is not None and cluster.report.network is not None:
        console.print_stderr("drillyard: the members are in containers; `drillyard connect` shows how to reach them")
    if log is not None:  # printed first too, because a killed run prints no summary
        console.print_stderr(f"drillyard: chaos on {', '.join(log.members)} with {chaos_options(log)}")


async def _save_evidence(lease: ClusterLease, log: ChaosLog | None) -> SavedEvidence:
    try:
        bundle = await lease.cluster.save_evidence("command-failed")
    except (EvidenceLost, RuntimeRefusal) as lost:
        lease.keeps_data = True
        return SavedEvidence(f"{lost}; the cluster's data and logs are kept", is_saved=False)
    if log is not None:
        with contextlib.suppress(OSError):  # the faults are printed too
            (bundle / "chaos.txt").write_text("\n".join(chaos_lines(log)) + "\n", encoding="utf-8")
    return SavedEvidence(str(bundle))
