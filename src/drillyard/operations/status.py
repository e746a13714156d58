"""Report member states, failure tolerance, logs and connection details without running the health checks.

Member states come from the runtime, so these functions return promptly even if the cluster hangs. Only `status`
queries the members, to compute failure tolerance. It allows one second per response and reports anything missing as
unknown. `connection` tests whether an address is reachable but sends no request.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path

from drillyard.access import ClusterAccess, OperationContext
from drillyard.errors import NotSupported, PlanUnreadable, RuntimeRefusal
from drillyard.health.findings.finding import ClusterFinding
from drillyard.health.log_lines import parse_log_time
from drillyard.health.report import MemberRow, member_rows
from drillyard.health.survivability import Survivability, compute_survivability
from drillyard.model.deployment import ContainerNetwork, Deployment, TidbPresence, TiFlashStore
from drillyard.model.member import DeployedMember
from drillyard.monitoring.scraping import ScrapeTls, Targets, server_name
from drillyard.operations.operator_view.logs import SPARE_LINES, mask_log
from drillyard.runtimes.trial_lock import is_in_trial

MAX_LOG_LINES = 100_000  # maximum number of lines to read from one log
_ESCAPE_CODE = re.compile(r"\x1b\[[0-9;?]*[ -/]*[@-~]")


@dataclass(frozen=True, slots=True)
class DeploymentStatus:
    """The current state of a deployment and its members."""

    name: str
    runtime: str
    is_up: bool
    directory: Path
    members: tuple[MemberRow, ...]
    pd_endpoints: tuple[str, ...]
    network: ContainerNetwork | None = None  # None if the members run directly on this machine
    survivability: Survivability | None = None  # None if the members were not queried
    tiflash: tuple[TiFlashStore, ...] = ()
    tidb: TidbPresence = TidbPresence.ABSENT
    used_by: tuple[str, ...] = ()  # other users of the cluster, such as "TiDB"; only `attach` looks for them
    findings: tuple[ClusterFinding, ...] = ()  # problems that `attach` found

    @property
    def running(self) -> int:
        return sum(1 for member in self.members if member.state == "running")


@dataclass(frozen=True, slots=True)
class DeploymentList:
    """The status of all deployments.

    `unreadable` names the deployments whose stored plan is corrupt. `unreachable` has a (name, error) pair for each
    deployment whose runtime could not be queried.
    """

    standings: tuple[DeploymentStatus, ...]
    unreadable: tuple[str, ...] = ()
    unreachable: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class LogLine:
    """One line of a member's log or console output."""

    member: str
    text: str


async def runtime_status(cluster: ClusterAccess) -> DeploymentStatus:
    """Return the status that the runtime reports, without querying the members."""
    return _build_status(await cluster.refresh())


async def status(cluster: ClusterAccess) -> DeploymentStatus:
    """Return the cluster's status, including its failure tolerance if it is running."""
    deployment = await cluster.refresh()
    if not deployment.is_up:
        return _build_status(deployment)
    seen = await cluster.observe_directly()
    return replace(_build_status(deployment), survivability=compute_survivability(seen))


@dataclass(frozen=True, slots=True)
class Connection:
    """Connection details for clients: the PD endpoints and whether this machine can reach them."""

    standing: DeploymentStatus
    is_reachable: bool  # whether this machine can connect directly to the member or container addresses


async def connection(cluster: ClusterAccess) -> Connection:
    deployment = await cluster.refresh()
    reachable = await cluster.runtime.direct_route(deployment) is not None
    return Connection(_build_status(deployment), reachable)


@contextlib.asynccontextmanager
async def forwarding(cluster: ClusterAccess) -> AsyncIterator[Connection]:
    """Forward local ports to the cluster's Kubernetes pods for the duration of the block."""
    deployment = await cluster.require_running()
    if deployment.network is None or not deployment.network.is_forwarded:
        raise NotSupported(f"the members of {cluster.name!r} are not Kubernetes pods", "omit --forward")
    async with cluster.runtime.forward(deployment):
        yield Connection(_build_status(deployment), is_reachable=True)


def scrape_tls(targets: Targets) -> dict[str, ScrapeTls]:
    """Return the Prometheus TLS settings for each scrape target that uses TLS."""
    from drillyard.wire import tls

    return {
        address: ScrapeTls(
            files.authority, files.certificate, files.key, server_name(address, tls.certificate_names(files))
        )
        for addresses in targets.values()
        for address in addresses.values()
        if (files := tls.files_for_address(address)) is not None
    }


async def list_deployments(scope: OperationContext) -> DeploymentList:
    found = tuple(_build_status(deployment) for deployment in await scope.runtime.list())
    read = {standing.name for standing in found}
    unreadable, unreachable = [], []
    for name in scope.runtime.cluster_names():
        if name not in read:
            try:
                await scope.runtime.deployment(name)
            except PlanUnreadable:
                unreadable.append(name)
            except RuntimeRefusal as refused:
                unreachable.append((name, str(refused)))
    return DeploymentList(found, tuple(unreadable), tuple(unreachable))


async def logs(
    cluster: ClusterAccess, member: str | None, lines: int, since: float | None = None
) -> tuple[LogLine, ...]:
    """Return the last log lines of one member or of all members, omitting lines written before the time `since`.

    A member's log file and console output cannot be merged by time, because console output has no timestamps. They
    are returned one after the other, with the more recently written one last.
    """
    deployment = await cluster.refresh()
    members = _select_members(deployment, member)
    if all(one.serves_its_log for one in members):
        from drillyard.operations.served_logs import read_logs  # lazy, to avoid loading the RPC library

        served = zip(members, await read_logs(cluster, members, min(lines, MAX_LOG_LINES), since), strict=True)
        return tuple(LogLine(one.name, without_escape_codes(text)) for one, log in served for text in log)
    found: list[LogLine] = []
    is_masked = cluster.has_operator_view
    count = MAX_LOG_LINES if since is not None else lines + SPARE_LINES if is_masked else lines
    for one in members:
        for tail in await cluster.runtime.log_tails(cluster.name, one.name, count):
            shown = mask_log(tail.lines, one, deployment.directory) if is_masked else tail.lines
            recent = shown if since is None else _lines_since(shown, since)
            found.extend(
                LogLine(one.name, without_escape_codes(text)) for text in recent[max(0, len(recent) - lines) :]
            )
    return tuple(found)


def _lines_since(lines: tuple[str, ...], at: float) -> tuple[str, ...]:
    """Return the part of the log from the time `at` onwards. A log without timestamps is returned unchanged."""
    times = [parse_log_time(line, 0.0) for line in lines]
    first = next((number for number, time in enumerate(times) if time >= at), len(lines))
    return lines[first:] if any(times) else lines


async def follow(cluster: ClusterAccess, member: str | None) -> AsyncIterator[LogLine]:
    """Yield new log lines as they are written, like `tail -f`."""
    directory = cluster.runtime.home.directory(cluster.name)
    members = _select_members(await cluster.refresh(), member)
    source: AsyncIterator[tuple[str, str]]
    if all(one.serves_its_log for one in members):
        from drillyard.operations.served_logs import follow_logs

        source = follow_logs(cluster, members)
    else:
        source = cluster.runtime.follow_logs(cluster.name, member)
    async with contextlib.aclosing(source) as lines:  # type: ignore[type-var]
        async for one, text in lines:
            shown: tuple[str, ...] = (text,)
            if is_in_trial(directory):
                shown = mask_log(shown, (await cluster.refresh()).member(one), directory)
            for line in shown:
                yield LogLine(one, without_escape_codes(line))


def without_escape_codes(text: str) -> str:
    """Strip ANSI escape codes, which some servers use to colour their output."""
    return _ESCAPE_CODE.sub("", text)


def _select_members(deployment: Deployment, member: str | None) -> tuple[DeployedMember, ...]:
    return deployment.members if member is None else (deployment.member(member),)


def _build_status(deployment: Deployment) -> DeploymentStatus:
    return DeploymentStatus(
        name=deployment.name,
        runtime=deployment.runtime,
        is_up=deployment.is_up,
        directory=deployment.directory,
        members=member_rows(deployment),
        pd_endpoints=deployment.pd_endpoints,
        network=deployment.network,
        tiflash=deployment.tiflash,
        tidb=deployment.tidb,
    )
