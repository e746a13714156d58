"""Add and remove members of a running Compose cluster.

A member is added to the stored plan before its container is created, and dropped from the plan only after its
container is removed. An interruption therefore always leaves a plan that `up`, `down` and `scale` can use. Other
containers keep their old flags until the next `up` recreates the containers. This module does not contact PD or the
stores.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Protocol

from drillyard.errors import NotSupported, WrongState
from drillyard.model import resize
from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.model.topology import Config, Role, Topology
from drillyard.runtimes import journal
from drillyard.runtimes.compose import exits as compose_exits
from drillyard.runtimes.compose import plans as compose_plans
from drillyard.runtimes.compose.compose_file import container_topology
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.home import Home
from drillyard.runtimes.release_check import release_mismatch_error
from drillyard.system.locks import command_lock
from drillyard.system.waiting import run_shielded


class _ResizableRuntime(Protocol):
    """The part of the Compose runtime that resizing depends on."""

    home: Home

    def require_plan(self, name: str) -> ComposePlan: ...
    async def deployment(self, name: str) -> Deployment: ...
    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember: ...
    async def start_remaining(self, name: str) -> None: ...


class ComposeResizer:
    """Implementation of `contract.ClusterResizer` for a Compose cluster."""

    def __init__(self, runtime: _ResizableRuntime, docker: Docker, name: str) -> None:
        self._runtime = runtime
        self._docker = docker
        self._name = name
        self._directory = runtime.home.directory(name)

    @contextlib.contextmanager
    def exclusive(self) -> Iterator[None]:
        with command_lock(self._directory, "scale", "scale.lock"):
            yield

    def check_growth(self, topology: Topology) -> None:
        """Do nothing: container addresses do not depend on the topology."""

    async def reset_member(self, member: str, suffix: str) -> str:
        raise NotSupported(
            f"{member} is a container, so Drillyard cannot move its data aside", "empty its volume yourself"
        )

    async def set_data_dir(self, member: str, name: str) -> None:
        raise NotSupported(
            f"{member} is a container, so Drillyard cannot change its data directory", "change its volume yourself"
        )

    async def configure(self, member: str, config: Config) -> None:
        raise NotSupported(
            f"{member} is a container, so Drillyard cannot edit its configuration file",
            "change its settings in a topology file",
        )

    async def set_membership_flag(self, member: str, flag: str) -> None:
        raise NotSupported(
            f"{member} is a container, so Drillyard cannot change its membership flag",
            "start it with that flag yourself",
        )

    async def add(self, role: Role, wanted: int) -> None:
        with command_lock(self._directory, "scale"):
            deployment = await self._runtime.deployment(self._name)
            if not deployment.is_up:  # otherwise adding a member would start the whole cluster
                raise WrongState(f"{self._name} was taken down during the operation", "see `drillyard status`")
            await self._check_images(deployment)
            kind = deployment.members_with_role(role)[-1].kind
            await run_shielded(self._add(role, wanted, kind))

    async def _check_images(self, deployment: Deployment) -> None:
        """Raise OtherRelease if the emulator's image tag no longer points to the image that the members are running."""
        emulated = [
            member.container
            for member in deployment.members
            if member.kind == EMULATED and member.container is not None
        ]
        for image, container in {one.image: one.id for one in emulated}.items():
            used = [found["Image"] for found in await self._docker.inspect("container", container)]
            if used != [found["Id"] for found in await self._docker.inspect("image", image)]:
                raise release_mismatch_error(self._name)

    async def _add(self, role: Role, wanted: int, kind: str) -> None:
        await asyncio.to_thread(self._update_plan, lambda plan: scale_out_plan(plan, role, wanted), kind)
        await self._runtime.start_remaining(self._name)

    async def remove(self, member: str) -> None:
        with command_lock(self._directory, "scale"):
            await run_shielded(self._remove(member))

    async def _remove(self, member: str) -> None:
        with contextlib.suppress(WrongState):  # the member has already exited
            await self._runtime.operate_member(self._name, member, Operation.STOP)
        container = (await self._runtime.deployment(self._name)).member(member).container
        if container is not None:
            await self._docker.run("rm", "--force", "--volumes", container.id)
        await self._docker.run("volume", "rm", "--force", self._runtime.require_plan(self._name).volume_of(member))
        await asyncio.to_thread(self._update_plan, lambda plan: plan_without_member(plan, member))

    def _update_plan(self, change: Callable[[ComposePlan], ComposePlan], kind: str = "") -> None:
        """Apply `change` to the plan and save it. `kind` is the server kind (real or emulated) of any new members."""
        with self._runtime.home.planning_lock():
            before = self._runtime.require_plan(self._name)
            plan = change(before)
            reserved = self._runtime.home.reserved_ports(self._name)
            plan = replace(plan, published=compose_plans.choose_ports(plan.asked, reserved, before.published))
            new = {member.name for member in plan.asked.members} - {member.name for member in before.asked.members}
            if new:
                book = journal.Journal(self._directory / compose_exits.JOURNAL)
                book.write(compose_exits.ADDED, kinds=dict.fromkeys(sorted(new), kind))
                book.close()
            compose_plans.save(plan)
            plan.write_file()


def scale_out_plan(plan: ComposePlan, role: Role, wanted: int) -> ComposePlan:
    """Return the plan scaled out to `wanted` members of the role. New PDs join the existing ones."""
    asked = resize.add_members(plan.asked, role, wanted)
    if role is Role.PD and asked != plan.asked:
        asked = resize.with_kept_memberships(asked, resize.with_join_flags(container_topology(asked), plan.topology))
    return replace(plan, asked=asked)


def plan_without_member(plan: ComposePlan, member: str) -> ComposePlan:
    """Return the plan without the member. The remaining PDs keep their --join or --initial-cluster flags."""
    asked = resize.with_kept_memberships(
        resize.remove_member(plan.asked, member), resize.with_memberships(plan.topology)
    )
    return replace(plan, asked=asked)
