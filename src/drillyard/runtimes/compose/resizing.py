"""Add members to a compose deployment that runs, and remove them from it.

Rules: the plan is changed before a container is made and after one was removed, so that every interruption leaves a
plan that `up`, `down` and the next change can work with. The containers of the other members stay as they are. They get
the flags of the new plan when they are made anew, at the next `up`. PD and the stores are not asked here.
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
from drillyard.runtimes.compose.compose_file import in_containers
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.home import Home
from drillyard.runtimes.releases import other_release
from drillyard.system.locks import command_lock
from drillyard.system.waiting import to_its_end


class _Deployments(Protocol):
    """What is needed of the runtime."""

    home: Home

    def existing(self, name: str) -> ComposePlan: ...
    async def deployment(self, name: str) -> Deployment: ...
    async def act(self, name: str, member: str, operation: Operation) -> DeployedMember: ...
    async def start_rest(self, name: str) -> None: ...


class ComposeResizing:
    """Changes of one deployment's members, as `contract.Resizing` has them."""

    def __init__(self, runtime: _Deployments, docker: Docker, name: str) -> None:
        self._runtime = runtime
        self._docker = docker
        self._name = name
        self._directory = runtime.home.directory(name)

    @contextlib.contextmanager
    def alone(self) -> Iterator[None]:
        with command_lock(self._directory, "scale", "scale.lock"):
            yield

    def check_growth(self, topology: Topology) -> None:
        """Members have the same addresses in every topology."""

    async def renew(self, member: str, suffix: str) -> str:
        raise NotSupported(f"{member} is a container, and its volume is not touched", "empty its volume yourself")

    async def set_data_dir(self, member: str, name: str) -> None:
        raise NotSupported(f"{member} is a container, and has one volume", "change its volume yourself")

    async def configure(self, member: str, config: Config) -> None:
        raise NotSupported(f"{member} is a container", "change its settings in a topology file")

    async def set_membership(self, member: str, flag: str) -> None:
        raise NotSupported(f"{member} is a container", "start it with that flag yourself")

    async def add(self, role: Role, wanted: int) -> None:
        with command_lock(self._directory, "scale"):
            deployment = await self._runtime.deployment(self._name)
            if not deployment.is_up:  # all of it would be started
                raise WrongState(f"{self._name} was taken down meanwhile", "see `drillyard status`")
            await self._check_images(deployment)
            kind = deployment.of_role(role)[-1].kind
            await to_its_end(self._add(role, wanted, kind))

    async def _check_images(self, deployment: Deployment) -> None:
        """Raises OtherRelease when the name of the emulated members' image stands for another image by now."""
        emulated = [one.container for one in deployment.members if one.kind == EMULATED and one.container is not None]
        for image, container in {one.image: one.id for one in emulated}.items():
            used = [found["Image"] for found in await self._docker.inspect("container", container)]
            if used != [found["Id"] for found in await self._docker.inspect("image", image)]:
                raise other_release(self._name)

    async def _add(self, role: Role, wanted: int, kind: str) -> None:
        await asyncio.to_thread(self._change, lambda plan: grown(plan, role, wanted), kind)
        await self._runtime.start_rest(self._name)

    async def remove(self, member: str) -> None:
        with command_lock(self._directory, "scale"):
            await to_its_end(self._remove(member))

    async def _remove(self, member: str) -> None:
        with contextlib.suppress(WrongState):  # it has ended by itself
            await self._runtime.act(self._name, member, Operation.STOP)
        container = (await self._runtime.deployment(self._name)).member(member).container
        if container is not None:
            await self._docker.run("rm", "--force", "--volumes", container.id)
        await self._docker.run("volume", "rm", "--force", self._runtime.existing(self._name).volume_of(member))
        await asyncio.to_thread(self._change, lambda plan: shrunk(plan, member))

    def _change(self, change: Callable[[ComposePlan], ComposePlan], kind: str = "") -> None:
        """`kind` is that of the servers in new members."""
        with self._runtime.home.planning():
            before = self._runtime.existing(self._name)
            plan = change(before)
            reserved = self._runtime.home.reserved(self._name)
            plan = replace(plan, published=compose_plans.choose_ports(plan.asked, reserved, before.published))
            new = {member.name for member in plan.asked.members} - {member.name for member in before.asked.members}
            if new:
                book = journal.Journal(self._directory / compose_exits.JOURNAL)
                book.write(compose_exits.ADDED, kinds=dict.fromkeys(sorted(new), kind))
                book.close()
            compose_plans.save(plan)
            plan.write_file()


def grown(plan: ComposePlan, role: Role, wanted: int) -> ComposePlan:
    """The plan with as many members of the role as are wanted. New PDs join those that there are."""
    asked = resize.grown(plan.asked, role, wanted)
    if role is Role.PD and asked != plan.asked:
        asked = resize.with_kept_memberships(asked, resize.joining(in_containers(asked), plan.topology))
    return replace(plan, asked=asked)


def shrunk(plan: ComposePlan, member: str) -> ComposePlan:
    """The plan without a member. The PDs that stay keep the flag of their first start."""
    asked = resize.with_kept_memberships(resize.without(plan.asked, member), resize.with_memberships(plan.topology))
    return replace(plan, asked=asked)
