"""Runtime that runs members as containers in a Compose project, supervised by the Docker daemon.

- Member state is always queried from Docker. The cluster's journal records which exits were requested.
- `start` creates all containers but starts only PD. The stores wait for `start_remaining`, because TiKV crashes if it
  requests timestamps during a PD election.
- Creating or removing containers runs to completion even if the caller is cancelled, and `stop` verifies the cleanup.
- A project that was created from another Compose file is rejected, unless the user has adopted it. The Compose file
  of an adopted project is never changed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from drillyard.errors import Misuse, NoSuchDeployment, NotSupported, PlanDiffers, PlanUnreadable, WrongState
from drillyard.model.deployment import (
    DEFAULT_NAME,
    Deployment,
    LogTail,
    MemberEvent,
    Operation,
    StopReport,
    format_name_option,
)
from drillyard.model.member import DeployedMember
from drillyard.model.resize import has_same_members, with_kept_memberships
from drillyard.model.topology import Role, Topology
from drillyard.runtimes import journal, logs, plan_files
from drillyard.runtimes.compose import compose_file, container_logs, preflight, sidecars
from drillyard.runtimes.compose import exits as compose_exits
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.disks import VolumeDiskControl
from drillyard.runtimes.compose.docker import PROJECT, Container, Docker, DockerCommandFailed
from drillyard.runtimes.compose.down import STOP_TIMEOUT_S, stop_timeout_s, take_down
from drillyard.runtimes.compose.exits import ContainerWatcher, JournalSummary, RecentExit
from drillyard.runtimes.compose.links import ContainerLinkControl
from drillyard.runtimes.compose.member_routes import (
    ROUTE_MODES,
    ContainerIpRoute,
    container_addresses,
    is_reachable,
    open_route,
)
from drillyard.runtimes.compose.plans import ComposePlan, check_project_ownership, project_name
from drillyard.runtimes.compose.process_control import COMMANDS, ContainerProcessControl
from drillyard.runtimes.compose.records import build_deployment, pair_with_members
from drillyard.runtimes.compose.resizing import ComposeResizer
from drillyard.runtimes.contract import ContainerImages, MemberRoute, Notify, UpRequest
from drillyard.runtimes.home import Home
from drillyard.system.locks import command_lock
from drillyard.system.waiting import Clock, Deadline, poll_until, run_shielded

START_OPERATIONS = (Operation.START, Operation.RESTART)
STOP_OPERATIONS = (Operation.STOP, Operation.KILL, Operation.RESTART)
PAUSE_OPERATIONS = (Operation.PAUSE, Operation.RESUME)
CREATE_TIMEOUT_S = 120.0


def create(home: Home) -> ComposeRuntime:
    return ComposeRuntime(home)


class ComposeRuntime:
    """Manages the Compose clusters in one Drillyard home directory.

    The runtime detects whether it can connect to containers directly or needs a relay. To force the choice, set
    DRILLYARD_REACH to "addresses" or "relay".
    """

    def __init__(self, home: Path | Home | None = None, docker: Docker | None = None) -> None:
        self.home = home if isinstance(home, Home) else Home(home)
        self._docker = docker or Docker()
        self._runs: dict[str, ContainerProcessControl] = {}
        self._links: dict[str, ContainerLinkControl] = {}

    def load_plan(self, name: str = DEFAULT_NAME) -> ComposePlan | None:
        """Return the cluster's stored plan, or None if the cluster does not exist."""
        return compose_plans.load(self.home.directory(name))

    def cluster_names(self) -> tuple[str, ...]:
        """Return the names of all Compose clusters, including those with a corrupt plan."""
        return self.home.cluster_names(compose_plans.FILE)

    # ---- Planning and starting ----

    async def prepare(self, request: UpRequest) -> ComposePlan:
        if request.pd_binary is not None or request.tikv_binary is not None:
            raise Misuse(
                "server executables can be used only with the local runtime",
                "specify an image instead (`--pd-image`, `--tikv-image`)",
            )
        topology = request.topology
        if request.port is not None:
            before = self.load_plan(request.name)
            topology = topology or (before.asked if before else compose_file.default_topology())
            topology = topology.with_pd_ports(request.port, count=1)  # only the first PD is published
        return await self.plan(topology, request.name, request.images)

    async def plan(
        self, topology: Topology | None = None, name: str = DEFAULT_NAME, images: ContainerImages | None = None
    ) -> ComposePlan:
        """Choose the published ports and save the cluster's plan.

        The plan includes any Compose variables that are set in the environment. An existing cluster keeps its ports,
        images and data. Ports and images can be changed only while the cluster is down.
        """
        before = self.load_plan(name)
        if before is not None and before.adopted:
            if topology is None and images is None:
                return before
            raise PlanDiffers(f"{before.project} was started outside Drillyard", "change its own Compose file instead")
        usual = before.asked if before else compose_file.default_topology()
        asked = compose_plans.with_env_ports(topology or usual)
        if has_same_members(asked, usual):
            asked = with_kept_memberships(asked, usual)
        variables = compose_plans.resolve_variables(before, images or ContainerImages())
        if before is not None and (before.asked, dict(before.variables)) == (asked, variables):
            return before
        compose_file.container_topology(asked)  # rejects settings that containers do not support
        await (self._check_change(before, asked) if before is not None else self._check_unused(name))
        return await asyncio.to_thread(self._make_plan, name, asked, variables)

    async def _check_unused(self, name: str) -> None:
        """Raise PlanDiffers if containers or volumes already exist under the new cluster's project name."""
        project = project_name(name)
        left = [f"container {one}" for one in await self._docker.container_names(f"{PROJECT}={project}")]
        left += [f"volume {one}" for one in await self._docker.project_resources("volume", project)]
        if left:
            fix = "use another name (--name), or remove these resources if they are no longer needed"
            raise PlanDiffers(
                f"project {project} already exists and does not belong to this Drillyard home directory: "
                f"{', '.join(left)}",
                fix,
            )

    async def _check_change(self, before: ComposePlan, asked: Topology) -> None:
        if any(container.is_running for container in await self._list_containers(before)):
            raise plan_files.already_running_error(before.name, before.asked, asked)
        if not has_same_members(before.asked, asked) and await self._docker.project_resources("volume", before.project):
            raise plan_files.different_members_error(before.name, before.asked, asked)

    def _make_plan(self, name: str, asked: Topology, variables: Mapping[str, str]) -> ComposePlan:
        directory = self.home.directory(name)
        with self.home.planning_lock():
            before = self.load_plan(name)
            kept = before.published if before else {}
            published = compose_plans.choose_ports(asked, self.home.reserved_ports(name), kept)
            plan = ComposePlan(name, directory, project_name(name), asked, published, variables)
            compose_plans.save(plan)
            return plan

    async def start(self, plan: ComposePlan, notify: Notify = lambda _: None) -> Deployment:
        """Start the PD members, leaving the stores for `start_remaining`.

        If the cluster is already running, this only starts any PDs that an earlier, interrupted call did not start.
        `notify` receives messages about image pulls, CPU emulation and memory limits. Once container creation has
        begun, it runs to completion even if the caller is cancelled.
        """
        with command_lock(plan.directory, "start"):
            server, version = await asyncio.gather(self._docker.server_info(), self._docker.compose_version())
            before = await self._list_containers(plan)
            if any(container.is_running for container in before):
                await run_shielded(self._start_missed_pds(plan, before))
            elif plan.adopted:
                await run_shielded(self._start_adopted(plan, before))
            else:
                kinds = await self._run_preflight_checks(plan, server, version, notify)
                await run_shielded(self._create(plan, before, kinds))
        return await self.deployment(plan.name)

    async def _run_preflight_checks(
        self, plan: ComposePlan, server: Mapping[str, Any], version: tuple[int, ...], notify: Notify
    ) -> dict[str, str]:
        """Run the preflight checks and return each member's server kind (real or emulated)."""
        preflight.check_compose(plan, version)
        preflight.check_open_files(plan)
        kinds = await preflight.ensure_images(self._docker, plan, str(server.get("Arch", "")), notify)
        await preflight.check_ports(self._docker, plan)
        notify(compose_plans.describe_memory_limits(plan))
        return {member.name: kinds[plan.image_of(member.role)] for member in plan.topology.members}

    async def _create(self, plan: ComposePlan, before: Iterable[Container], kinds: Mapping[str, str]) -> None:
        plan.write_file()
        compose_plans.save(plan)
        self._write_journal(plan, compose_exits.UP, ends=self._last_exit_times(plan, before), kinds=dict(kinds))
        await self._run_compose(plan, "create", "--remove-orphans")
        await self._start_services(plan, [member.name for member in plan.topology.of_role(Role.PD)], "start")

    async def _start_missed_pds(self, plan: ComposePlan, before: Iterable[Container]) -> None:
        created = {container.service for container in before if container.status == "created"}
        left = [pd.name for pd in plan.topology.of_role(Role.PD) if plan.service_of(pd.name) in created]
        if left and not plan.adopted:
            await self._start_services(plan, left, "start")

    async def _start_adopted(self, plan: ComposePlan, before: tuple[Container, ...]) -> None:
        if not before:
            fix = "recreate them with `docker compose up`"
            raise WrongState(f"the containers of project {plan.project!r} are gone", fix)
        self._write_journal(plan, compose_exits.UP, ends=self._last_exit_times(plan, before))
        pds = [member.name for member in plan.topology.of_role(Role.PD)]
        await asyncio.gather(*(self._start_container(plan, name) for name in pds))

    async def start_remaining(self, name: str) -> None:
        """Start the members that have not run since the cluster was started."""
        plan = self.require_plan(name)
        deployment = await self.deployment(name)
        rest = [member.name for member in deployment.members if member.is_held_back]
        if plan.adopted:
            await asyncio.gather(*(self._start_container(plan, member) for member in rest))
        elif rest:
            await self._start_services(plan, rest, "up", "-d", "--no-deps", "--no-recreate")

    async def _start_services(self, plan: ComposePlan, members: Iterable[str], *command: str) -> None:
        """Record each member's start in the journal, then start the members with Compose."""
        chosen = list(members)
        containers = {container.service: container for container in await self._list_containers(plan)}
        for member in chosen:
            self._record_start(plan, member, containers.get(plan.service_of(member)))
        await self._run_compose(plan, *command, *chosen)

    async def adopt(self, project: str, name: str) -> Deployment:
        """Register a project that was started with plain `docker compose` as the cluster `name`."""
        if name in self.home.cluster_names():
            raise Misuse(f"cluster {name!r} already exists", "choose another name")
        containers = await self._docker.containers(project)
        if not containers:
            listed = json.loads(await self._docker.compose("ls", "--all", "--format", "json") or "[]")
            known = ", ".join(str(one["Name"]) for one in listed) or "none"
            raise Misuse(f"there is no Compose project {project!r}", f"existing projects: {known}")
        own = next((one for one in self.cluster_names() if self._project_of(one) == project), None)
        if own is not None:
            raise Misuse(f"project {project!r} is already managed as cluster {own!r}", f"use `--name {own}`")
        services_seen = [container.service for container in containers]
        if scaled := sorted({service for service in services_seen if services_seen.count(service) > 1}):
            raise Misuse(f"service {scaled[0]!r} has several containers", "scale the service to one container")
        members, services, published = compose_plans.infer_members(containers)
        if not members:
            raise Misuse(
                f"project {project!r} has no PD or TiKV containers", "specify a project that runs a TiKV cluster"
            )
        plan = ComposePlan(
            name=name,
            directory=self.home.directory(name),
            project=project,
            asked=Topology(members, compose_file.default_topology().profile),
            published=published,
            adopted=True,
            services=services,
        )
        compose_plans.save(plan)
        kinds = {member.name: container.kind for member, container in pair_with_members(plan, containers)}
        self._write_journal(plan, compose_exits.ADOPTED, ends=self._last_exit_times(plan, containers), kinds=kinds)
        return await self.deployment(name)

    # ---- Status and logs ----

    async def deployment(self, name: str = DEFAULT_NAME) -> Deployment:
        """Return the cluster's current state, as reported by Docker."""
        plan = self.require_plan(name)
        containers = await self._list_containers(plan)
        book = JournalSummary.read(plan.directory)
        ends = await self._fetch_recent_exits(plan, containers, book)
        return build_deployment(plan, {container.service: container for container in containers}, book, ends)

    async def _fetch_recent_exits(
        self, plan: ComposePlan, containers: Iterable[Container], book: JournalSummary
    ) -> Mapping[str, RecentExit]:
        """Look up recent exits in Docker's events, if `docker inspect` lacks their details."""
        found = pair_with_members(plan, containers)
        asked = [one for member, one in found if compose_exits.needs_event_lookup(member.name, one, book)]
        if not asked:
            return {}
        since = min(container.finished_at or 0.0 for container in asked) - STOP_TIMEOUT_S
        return compose_exits.recent_exits(await self._docker.past_events(plan.project, f"{since:.3f}"))

    async def watch(self, name: str = DEFAULT_NAME) -> AsyncGenerator[MemberEvent, None]:
        """Yield one event with the current state of each member, then stream new events from Docker."""
        plan = self.require_plan(name)
        since = await self._docker.daemon_time()
        members = plan.members_by_service
        watcher = ContainerWatcher(plan.name, plan.directory, members, await self._list_containers(plan))
        for event in watcher.initial_events():
            yield event
        async with contextlib.aclosing(self._docker.events(plan.project, since)) as events:
            async for docker_event in events:
                if docker_event.service not in members:  # added since the watch began
                    members |= (self.load_plan(name) or plan).members_by_service
                now = None
                if docker_event.action in ("start", "die"):
                    found = await self._list_containers(plan)
                    now = next((container for container in found if container.service == docker_event.service), None)
                member_event = watcher.translate(docker_event, now)
                if member_event is not None:
                    yield member_event

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """Return the last lines of the container's log, or the lines leading up to the exit at `ended_at`."""
        container = await self._find_container(self.require_plan(name), member)
        text = await container_logs.tail(self._docker, container.name, lines, ended_at) if container and lines else b""
        where = f"docker logs {container.name}" if container else f"{member} has no container"
        return (LogTail(where, logs.last_lines(text, lines)),)

    async def follow_logs(self, name: str, member: str | None) -> AsyncGenerator[tuple[str, str], None]:
        """Yield new log lines from the members, continuing across restarts."""
        plan = self.require_plan(name)
        deployment = await self.deployment(name)
        chosen = deployment.members if member is None else (deployment.member(member),)
        looks = {one.name: partial(self._find_container, plan, one.name) for one in chosen}
        async with contextlib.aclosing(container_logs.follow(self._docker, looks)) as lines:
            async for line in lines:
                yield line

    async def diagnostics(self, name: str) -> dict[str, bytes]:
        plan = self.require_plan(name)
        return await container_logs.diagnostics(self._docker, plan, partial(self._list_containers, plan))

    @asynccontextmanager
    async def open_route(self, deployment: Deployment) -> AsyncIterator[MemberRoute]:
        """Provide a route to the members: direct if the container IP addresses are reachable, otherwise via a relay."""
        decided = os.environ.get("DRILLYARD_REACH") or None
        if decided not in (None, *ROUTE_MODES):
            raise Misuse(f"DRILLYARD_REACH={decided!r} is not valid", f"use {' or '.join(ROUTE_MODES)}")
        async with open_route(self._docker, deployment, decided) as way:
            yield way

    async def direct_route(self, deployment: Deployment) -> MemberRoute | None:
        return ContainerIpRoute(deployment) if await is_reachable(container_addresses(deployment).values()) else None

    async def prepare_faults(self) -> None:
        await sidecars.ensure_image(self._docker)

    def process_control(self, name: str) -> ContainerProcessControl:
        return self._runs.setdefault(name, ContainerProcessControl(self._docker, name))

    def link_control(self, name: str) -> ContainerLinkControl:
        return self._links.setdefault(name, ContainerLinkControl(self._docker))

    def disk_control(self, name: str) -> VolumeDiskControl:
        return VolumeDiskControl(self._docker, self.require_plan(name))

    def stray_processes(self, name: str) -> NoReturn:
        raise NotSupported("cannot start extra processes in a member's container", "use --runtime local")

    def clock_control(self, name: str) -> NoReturn:
        raise NotSupported(
            "cannot shift a container's clock, because it is shared with the host", "use --runtime local"
        )

    async def has_data(self, name: str) -> bool:
        return bool(await self._docker.project_resources("volume", self.require_plan(name).project))

    def resizer(self, name: str) -> ComposeResizer:
        """Return an object that adds and removes members. Raises NotSupported for an adopted cluster.

        This method does not query Docker.
        """
        if self.require_plan(name).adopted:
            fix = "add members in the project's own Compose file, and remove them with `pd-ctl`"
            raise NotSupported(f"{name} was adopted, so Drillyard does not change its members", fix)
        return ComposeResizer(self, self._docker, name)

    # ---- Member operations ----

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        plan = self.require_plan(name)
        container = await self._container_for_operation(plan, member)
        _check_state(member, container, operation, format_name_option(plan.name))
        if operation in STOP_OPERATIONS and container is not None and container.is_alive:
            await self._stop_member(plan, member, container, operation)
        if operation in PAUSE_OPERATIONS:
            assert container is not None
            await self._docker.run(COMMANDS[operation], container.id)
        if operation in START_OPERATIONS:
            await self._start_container(plan, member)
        return (await self.deployment(name)).member(member)

    async def _stop_member(self, plan: ComposePlan, member: str, container: Container, operation: Operation) -> None:
        """Record the request in the journal, stop or kill the container, and wait until it has exited."""
        if container.is_running:  # a restarting container has crashed, so its exit must not be marked as requested
            self._write_journal(plan, compose_exits.STOPPING, member, by=operation.value, run=container.run)
        if operation is Operation.KILL and container.is_running:
            await self._docker.run("kill", container.id)
        else:
            await self._docker.run("stop", container.id, timeout_s=stop_timeout_s(plan))

        async def exited_container() -> Container | None:
            found = await self._find_container(plan, member)
            return found if found is not None and found.status in ("exited", "dead") else None

        if await poll_until(exited_container, Deadline.after(Clock(), STOP_TIMEOUT_S)) is None:
            raise DockerCommandFailed(
                f"timed out waiting for {member} to exit", "see `docker ps -a` and the daemon's log"
            )

    async def _start_container(self, plan: ComposePlan, member: str) -> None:
        container = await self._find_container(plan, member)
        if container is None:
            raise WrongState(
                f"{member} has no container", f"run `drillyard down --name {plan.name}`, then start the cluster again"
            )
        self._record_start(plan, member, container)
        await self._docker.run("start", container.id, timeout_s=CREATE_TIMEOUT_S)

    async def _container_for_operation(self, plan: ComposePlan, member: str) -> Container | None:
        """Return the member's container. Raises Misuse if the member does not exist or the cluster is down."""
        deployment = await self.deployment(plan.name)
        deployment.member(member)
        container = await self._find_container(plan, member)
        if not deployment.is_up and (container is None or container.status != "restarting"):
            raise WrongState(
                f"cluster {plan.name!r} is down", f"bring it up first (`drillyard up{format_name_option(plan.name)}`)"
            )
        return container

    async def _find_container(self, plan: ComposePlan, member: str) -> Container | None:
        service = plan.service_of(member)
        return next(
            (container for container in await self._list_containers(plan) if container.service == service), None
        )

    async def _list_containers(self, plan: ComposePlan) -> tuple[Container, ...]:
        """Return the project's containers. Raises PlanDiffers if they were created from a different Compose file."""
        found = await self._docker.containers(plan.project)
        if not plan.adopted:
            check_project_ownership(plan.project, plan.file, found)
        return found

    # ---- Teardown ----

    async def stop(self, name: str = DEFAULT_NAME, *, delete_data: bool = False) -> StopReport:
        """Stop the stores and then PD, remove the containers and network, and verify that nothing is left.

        Volumes are kept unless `delete_data` is set. Also works if the cluster is already down or its plan is
        corrupt.
        """
        directory = self.home.directory(name)
        if not (directory / compose_plans.FILE).exists():
            raise NoSuchDeployment(name, self.home.cluster_names())
        with command_lock(directory, "stop"):
            return await run_shielded(take_down(self._docker, directory, delete_data=delete_data))

    # ---- Helpers ----

    def require_plan(self, name: str) -> ComposePlan:
        plan = self.load_plan(name)
        if plan is None:
            raise NoSuchDeployment(name, self.home.cluster_names())
        return plan

    def _project_of(self, name: str) -> str:
        """Return the cluster's project name, or the default name if its plan is corrupt."""
        with contextlib.suppress(PlanUnreadable):
            if (plan := self.load_plan(name)) is not None:
                return plan.project
        return project_name(name)

    def _write_journal(self, plan: ComposePlan, what: str, member: str = "", **more: object) -> None:
        book = journal.Journal(plan.directory / compose_exits.JOURNAL)
        book.write(what, member, **more)
        book.close()

    def _record_start(self, plan: ComposePlan, member: str, container: Container | None) -> None:
        """Record a start in the journal, with the restart count and exit time that Docker is about to overwrite."""
        restarts, ended = (container.restarts, container.ended_text) if container else (0, "")
        self._write_journal(plan, compose_exits.STARTED, member, restarts=restarts, ended=ended)

    def _last_exit_times(self, plan: ComposePlan, containers: Iterable[Container]) -> dict[str, str]:
        """Return each member's last exit time, so that exits from before a cluster start can be ignored."""
        return {
            member.name: container.ended_text
            for member, container in pair_with_members(plan, containers)
            if container.ended_text
        }

    async def _run_compose(self, plan: ComposePlan, *arguments: str) -> str:
        files = ("-p", plan.project, "-f", str(plan.file), "--project-directory", str(plan.directory))
        return await self._docker.compose(*files, *arguments, timeout_s=CREATE_TIMEOUT_S, environment=plan.environment)


def _check_state(member: str, container: Container | None, operation: Operation, option: str) -> None:
    """Raise WrongState if the operation is not valid in the member's current state."""
    fix = f"see `drillyard status{option}`"
    is_alive = container is not None and container.is_alive
    if operation is Operation.START:
        if container is not None and container.is_running:
            raise WrongState(f"{member} is already running", fix)
        if is_alive:
            raise WrongState(
                f"{member} is crash-looping, and Docker keeps restarting it",
                f"run `drillyard logs {member}{option}` to see why, or `drillyard stop {member}{option}` to stop it",
            )
    elif not is_alive and operation is not Operation.RESTART:
        raise WrongState(f"{member} is not running", fix)
    elif operation in PAUSE_OPERATIONS:
        is_paused = container is not None and container.status == "paused"
        if is_paused and operation is Operation.PAUSE:
            raise WrongState(f"{member} is already paused", fix)
        if not is_paused and operation is Operation.RESUME:
            raise WrongState(f"{member} is not paused", fix)
