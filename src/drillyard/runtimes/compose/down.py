"""Stop a project's containers, remove its Docker resources, and verify that nothing is left.

Stores are stopped before PD. Volumes are kept unless the caller asks to delete the data. Teardown also works if the
cluster is already down or its plan is corrupt.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from drillyard.errors import PlanUnreadable
from drillyard.model.deployment import StopReport
from drillyard.model.topology import LOOPBACK, Role
from drillyard.runtimes import journal, store_settings
from drillyard.runtimes.compose import exits as compose_exits
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose import sidecars
from drillyard.runtimes.compose.docker import KILLED_CODE, PROJECT, Container, Docker, DockerCommandFailed
from drillyard.runtimes.compose.plans import ComposePlan, check_project_ownership, project_name
from drillyard.runtimes.compose.preflight import find_port_owner
from drillyard.runtimes.containers import GRACE_S
from drillyard.runtimes.home import remove_data
from drillyard.system import ports

STOP_TIMEOUT_S = 20.0 + sum(GRACE_S.values())
STUCK_NETWORK_NOTE = "empty, but Docker cannot remove it until the daemon is restarted"


def stop_timeout_s(plan: ComposePlan | None) -> float:
    """Return the timeout for `docker stop`, in seconds."""
    return STOP_TIMEOUT_S + (store_settings.max_leader_transfer_timeout_s(plan.topology) if plan else 0)


async def take_down(docker: Docker, directory: Path, *, delete_data: bool) -> StopReport:
    plan = None
    with contextlib.suppress(PlanUnreadable):
        plan = compose_plans.load(directory)
    project = plan.project if plan else project_name(directory.name)
    before = await docker.containers(project)
    if plan is None or not plan.adopted:
        check_project_ownership(project, directory / compose_plans.COMPOSE_FILE, before)
    await _stop_containers(docker, directory, plan, before)
    ended = await docker.containers(project)
    await _remove_sidecars(docker, directory.name)
    stuck = await _remove_project(docker, project, delete_data=delete_data)
    left = await _project_volumes(docker, project, plan)
    if delete_data and left:
        await docker.run("volume", "rm", *left)
    writer = journal.Journal(directory / compose_exits.JOURNAL)
    writer.write(compose_exits.DOWN)
    writer.close()
    ran = {container.service for container in before if container.is_running}
    killed = [container for container in ended if container.exit_code == KILLED_CODE and not container.is_oom]
    forced = tuple(container.service for container in killed if container.service in ran)
    report = await _verify_cleanup(docker, directory, project, plan, before)
    objects = tuple(one for one in report.left_objects if one not in stuck)
    report = replace(report, stopped=tuple(sorted(ran)), killed=forced, left_objects=objects)
    # Drillyard cannot recreate an adopted project, so the stored plan is deleted. The user can adopt the project
    # again later.
    is_forgotten = plan is not None and plan.adopted
    if report.is_clean and (delete_data or is_forgotten):
        removed = await asyncio.to_thread(remove_data, directory, report)
        report = removed if delete_data else replace(report, left_paths=removed.left_paths)
    return replace(report, kept=(*report.kept, *(f"{one} ({STUCK_NETWORK_NOTE})" for one in stuck)))


async def _remove_project(docker: Docker, project: str, *, delete_data: bool) -> list[str]:
    """Run `docker compose down`, and return a description of each empty network that Docker fails to remove.

    Docker can miscount a network's endpoints when containers start or stop concurrently (moby/moby#42119). Only a
    daemon restart corrects the count. The network still works, and the next `up` reuses it.
    """
    volumes = ("--volumes",) if delete_data else ()  # includes anonymous volumes
    try:
        await docker.compose("-p", project, "down", "--remove-orphans", *volumes, timeout_s=STOP_TIMEOUT_S)
    except DockerCommandFailed as refused:
        if not refused.has_endpoints:
            raise
        return [
            f"network {one}"
            for one in await docker.project_resources("network", project)
            if await _is_stuck(docker, one)
        ]
    return []


async def _is_stuck(docker: Docker, network: str) -> bool:
    """Try again to remove the network. Return True if the network is empty but still cannot be removed.

    The first attempt may have failed only because a container was still disconnecting.
    """
    try:
        await docker.run("network", "rm", network)
    except DockerCommandFailed as refused:
        if not (refused.has_endpoints or refused.is_not_found):
            raise
    return any(not record.get("Containers") for record in await docker.inspect("network", network))


async def _stop_containers(
    docker: Docker, directory: Path, plan: ComposePlan | None, before: Iterable[Container]
) -> None:
    """Stop all containers gracefully, stores before PD."""
    by_service = {plan.service_of(m.name): m for m in plan.topology.members} if plan else {}
    writer = journal.Journal(directory / compose_exits.JOURNAL)
    for container in before:
        if container.is_running:
            member = by_service.get(container.service)
            writer.write(
                compose_exits.STOPPING, member.name if member else container.service, by="down", run=container.run
            )
    writer.close()
    alive = [container for container in before if container.is_running or container.status == "restarting"]
    stores = [
        container for container in alive if (m := by_service.get(container.service)) is not None and m.role is Role.TIKV
    ]
    for chosen in (stores, [one for one in alive if one not in stores]):
        stops = (_stop_container(docker, one, stop_timeout_s(plan)) for one in chosen)
        refusals = [one for one in await asyncio.gather(*stops, return_exceptions=True) if one is not None]
        if refusals:
            raise refusals[0]


async def _stop_container(docker: Docker, container: Container, timeout_s: float) -> None:
    try:
        await docker.run("stop", container.id, timeout_s=timeout_s)
    except DockerCommandFailed as refused:
        if not refused.is_not_found:  # another process may have removed the container already
            raise


async def _remove_sidecars(docker: Docker, name: str) -> None:
    """Remove sidecars left behind by interrupted commands. This must happen before their network is removed."""
    for relay in await docker.container_names(f"{sidecars.LABEL}={name}"):
        try:
            await docker.run("rm", "-f", relay)
        except DockerCommandFailed as refused:
            if not (refused.is_not_found or refused.is_being_removed):
                raise


async def _project_volumes(docker: Docker, project: str, plan: ComposePlan | None) -> tuple[str, ...]:
    """Return the project's volumes, including any that the Compose file uses but Compose did not create."""
    found = list(await docker.project_resources("volume", project))
    if plan is not None and not plan.adopted:
        ours = {plan.volume_of(member.name) for member in plan.topology.members}
        found += [one for one in await docker.volumes() if one in ours and one not in found]
    return tuple(found)


async def _verify_cleanup(
    docker: Docker, directory: Path, project: str, plan: ComposePlan | None, before: Iterable[Container]
) -> StopReport:
    containers, relays, networks, volumes = await asyncio.gather(
        docker.container_names(f"{PROJECT}={project}"),
        docker.container_names(f"{sidecars.LABEL}={directory.name}"),
        docker.project_resources("network", project),
        _project_volumes(docker, project, plan),
    )
    published = [port for _, port in plan.published.items()] if plan else []
    held = {port: await find_port_owner(docker, port) for port in published if not ports.is_free(LOOPBACK, port)}
    kept = [path for part in ("evidence",) if (path := directory / part).is_dir()]
    left = (*(f"container {one}" for one in (*containers, *relays)), *(f"network {network}" for network in networks))
    return StopReport(
        name=directory.name,
        stopped=(),
        killed=(),
        # If no containers remain, a port that is in use belongs to another program.
        left_ports=held if containers or relays else {},
        left_objects=left,
        kept=(*kept, *(f"volume {volume}" for volume in volumes)),
        checked_ports=tuple(published),
        checked_containers=tuple(container.name for container in before),
    )
