"""Build `Deployment` and `DeployedMember` records from the state of a project's containers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from drillyard.model.deployment import ContainerNetwork, Deployment, Operation
from drillyard.model.member import REAL, DeployedMember, Exit, MemberContainer
from drillyard.model.topology import LOOPBACK, Member
from drillyard.runtimes.compose import exits as compose_exits
from drillyard.runtimes.compose.docker import Container
from drillyard.runtimes.compose.exits import JournalSummary, RecentExit
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.registry import COMPOSE

ABILITIES = frozenset(Operation)


def pair_with_members(plan: ComposePlan, containers: Iterable[Container]) -> list[tuple[Member, Container]]:
    by_service = {container.service: container for container in containers}
    found = ((member, by_service.get(plan.service_of(member.name))) for member in plan.topology.members)
    return [(member, one) for member, one in found if one is not None]


def build_deployment(
    plan: ComposePlan, containers: Mapping[str, Container], book: JournalSummary, ends: Mapping[str, RecentExit]
) -> Deployment:
    topology = plan.topology
    members = []
    hosts: dict[str, str] = {}
    networks: set[str] = set()
    for member in topology.members:
        container = containers.get(plan.service_of(member.name))
        if container is None:
            end = compose_exits.removal_exit(member.name, book, is_adopted=plan.adopted)
        else:
            end = compose_exits.last_exit(member.name, container, book, ends.get(container.id))
        members.append(_build_member(plan, member, container, book, end))
        if container is not None and container.is_running and container.hosts:
            network, hosts[member.name] = next(iter(container.hosts.items()))
            networks.add(network)
    published = {
        topology.member(name).address(purpose): f"{LOOPBACK}:{port}" for (name, purpose), port in plan.published.items()
    }
    started = [member.started_at for member in members if member.started_at is not None]
    return Deployment(
        name=plan.name,
        runtime=COMPOSE.name,
        abilities=ABILITIES,
        directory=plan.directory,
        topology=topology,
        members=tuple(members),
        keeper_pid=None,
        started_at=book.up_at if book.up_at is not None else min(started, default=None),
        network=ContainerNetwork(
            next(iter(sorted(networks)), f"{plan.project}_default"), hosts, published, plan.project
        ),
        is_adopted=plan.adopted,
    )


def _build_member(
    plan: ComposePlan, member: Member, container: Container | None, book: JournalSummary, end: Exit | None
) -> DeployedMember:
    restarts = book.restarts.get(member.name, 0) + (container.restarts if container else 0)
    # an adopted container was started once before Drillyard began to keep a journal
    was_running = 1 if plan.adopted and book.up_at is None else 0
    starts = was_running + book.starts.get(member.name, 0) + restarts
    container_info = None
    if container is not None:
        details = (container.image, container.health, container.probe_output, container.run)
        container_info = MemberContainer(container.name, container.id[:12], *details)
    kind = container.kind if container else book.kinds.get(member.name, REAL)
    return DeployedMember(
        name=member.name,
        role=member.role,
        kind=kind,
        pid=container.pid if container and container.is_running else None,
        running=container is not None and container.is_running,
        paused=container is not None and container.status == "paused",
        exit=end,
        starts=starts,
        started_at=container.started_at if container else None,
        addresses=member.addresses,
        argv=container.command if container else (),
        container=container_info,
        restarts=restarts,
        abilities=COMPOSE.abilities.get(kind, frozenset()),
    )
