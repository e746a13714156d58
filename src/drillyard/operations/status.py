"""Inspect without gates: how deployments and members are, what may still fail, what the logs say, where to connect.

Rules: how members are is the runtime's word alone, so these answer at once, also about a deployment that hangs. Only
`status` asks members something, for what may still fail: one observation with a second for each answer. The rest is
reported as not known. `connection` tries whether an address can be reached, and asks nothing there. Following a log
ends with the caller.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path

from drillyard.access import ClusterAccess, Scope
from drillyard.errors import NotSupported, PlanUnreadable, RuntimeRefusal
from drillyard.health.log_lines import logged_at
from drillyard.health.report import MemberRow, member_rows
from drillyard.health.survivability import Survivability, survivability_of
from drillyard.model.deployment import Deployment, Network, TidbPresence, TiFlashStore
from drillyard.model.member import DeployedMember
from drillyard.monitoring.scraping import ScrapeTls, Targets, server_name
from drillyard.operations.hosts import check_host

MOST_LINES = 100_000  # of one log
_ESCAPE_CODE = re.compile(r"\x1b\[[0-9;?]*[ -/]*[@-~]")


@dataclass(frozen=True, slots=True)
class DeploymentStatus:
    """How one deployment stands."""

    name: str
    runtime: str
    is_up: bool
    directory: Path
    members: tuple[MemberRow, ...]
    pd_endpoints: tuple[str, ...]
    network: Network | None = None  # None: the members listen on this machine itself
    survivability: Survivability | None = None  # None: no member was asked
    tiflash: tuple[TiFlashStore, ...] = ()
    tidb: TidbPresence = TidbPresence.ABSENT

    @property
    def running(self) -> int:
        return sum(1 for member in self.members if member.state == "running")


@dataclass(frozen=True, slots=True)
class DeploymentList:
    """Every deployment; of those in `unreadable` only the name is known, because their plan is damaged, of those in
    `unreachable` the name and why their runtime cannot be asked."""

    standings: tuple[DeploymentStatus, ...]
    unreadable: tuple[str, ...] = ()
    unreachable: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class LogLine:
    """One line of a member's log or output, as it was written."""

    member: str
    text: str


async def standing(cluster: ClusterAccess) -> DeploymentStatus:
    """By the runtime's word alone."""
    return _standing(await cluster.refresh())


async def status(cluster: ClusterAccess) -> DeploymentStatus:
    """By the runtime's word, and what may still fail; of a deployment that is down nobody is asked."""
    deployment = await cluster.refresh()
    if not deployment.is_up:
        return _standing(deployment)
    seen = await cluster.observe_directly()
    return replace(_standing(deployment), survivability=survivability_of(seen))


@dataclass(frozen=True, slots=True)
class Connection:
    """Where clients connect: the PD endpoints, and for members in a network what works from this machine."""

    standing: DeploymentStatus
    is_reachable: bool  # whether the addresses (in a network: the containers') answer from here


async def connection(cluster: ClusterAccess) -> Connection:
    deployment = await cluster.refresh()
    reachable = await cluster.runtime.direct_reach(deployment) is not None
    return Connection(_standing(deployment), reachable)


@contextlib.asynccontextmanager
async def forwarding(cluster: ClusterAccess) -> AsyncIterator[Connection]:
    """For the block, clients on this machine reach members that are pods."""
    deployment = await cluster.running()
    if deployment.network is None or not deployment.network.is_forwarded:
        raise NotSupported(f"the members of {cluster.name!r} are no pods", "leave --forward out")
    async with cluster.runtime.forward(deployment):
        yield Connection(_standing(deployment), is_reachable=True)


def scrape_tls(targets: Targets) -> dict[str, ScrapeTls]:
    """What Prometheus needs for each address that speaks TLS."""
    from drillyard.wire import tls

    return {
        address: ScrapeTls(files.authority, files.certificate, files.key, server_name(address, tls.names_in(files)))
        for addresses in targets.values()
        for address in addresses.values()
        if (files := tls.files_of(address)) is not None
    }


async def listing(scope: Scope) -> DeploymentList:
    found = tuple(_standing(deployment) for deployment in await scope.runtime.list())
    read = {standing.name for standing in found}
    unreadable, unreachable = [], []
    for name in scope.runtime.names():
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
    """The last lines of one member's logs, or of every member's; of a member's logs the one that was written to last is
    printed last, because lines of an output carry no time. `since` leaves out what was written before that time."""
    deployment = await cluster.refresh()
    found: list[LogLine] = []
    for one in _chosen(deployment, member):
        if one.is_attached and one.container is None:
            check_host(cluster, one.name)
        for tail in await cluster.runtime.tails(cluster.name, one.name, lines if since is None else MOST_LINES):
            recent = tail.lines if since is None else _written_since(tail.lines, since)
            found.extend(
                LogLine(one.name, without_escape_codes(text)) for text in recent[max(0, len(recent) - lines) :]
            )
    return tuple(found)


def _written_since(lines: tuple[str, ...], at: float) -> tuple[str, ...]:
    """From the first line on that has such a time. A log in which no line has a time stays whole."""
    times = [logged_at(line, 0.0) for line in lines]
    first = next((number for number, time in enumerate(times) if time >= at), len(lines))
    return lines[first:] if any(times) else lines


async def follow(cluster: ClusterAccess, member: str | None) -> AsyncIterator[LogLine]:
    """Every line that is written from now on, until the caller has enough."""
    async with contextlib.aclosing(cluster.runtime.follow(cluster.name, member)) as lines:  # type: ignore[type-var]
        async for one, text in lines:
            yield LogLine(one, without_escape_codes(text))


def without_escape_codes(text: str) -> str:
    """A line without the colours that some servers write, which mean nothing outside a terminal."""
    return _ESCAPE_CODE.sub("", text)


def _chosen(deployment: Deployment, member: str | None) -> tuple[DeployedMember, ...]:
    return deployment.members if member is None else (deployment.member(member),)


def _standing(deployment: Deployment) -> DeploymentStatus:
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
