"""Add and remove members of a running local cluster.

A member is added to the stored plan before it starts, and dropped from the plan only after it has stopped. An
interruption therefore always leaves a plan that `up`, `down` and `scale` can use. This module does not contact PD or
the stores, so the caller must check that a removal is safe.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Protocol

from drillyard.errors import KeeperFailed, WrongState
from drillyard.model import resize
from drillyard.model.deployment import Deployment, Operation
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Config, Role, Topology
from drillyard.runtimes import placeholder
from drillyard.runtimes.home import Home
from drillyard.runtimes.local import keeper_client, plans
from drillyard.runtimes.local.addresses import check_urls
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.local.sockets import keeper_socket
from drillyard.system import ports
from drillyard.system.locks import command_lock
from drillyard.system.waiting import run_shielded


class ResizableRuntime(Protocol):
    """The part of the runtime that resizing depends on."""

    home: Home

    def require_plan(self, name: str) -> Plan: ...
    async def deployment(self, name: str) -> Deployment: ...
    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember: ...


class LocalResizer:
    """Implementation of `contract.ClusterResizer` for a local cluster.

    New ports stay reserved while this object exists.
    """

    def __init__(self, runtime: ResizableRuntime, name: str, guard: str) -> None:
        self._guard = guard
        self._runtime = runtime
        self._name = name
        self._hold = ports.PortReservation()

    @contextlib.contextmanager
    def exclusive(self) -> Iterator[None]:
        with command_lock(self._runtime.home.directory(self._name), "scale", "scale.lock"):
            yield

    async def add(self, role: Role, wanted: int) -> None:
        await run_shielded(self._update_plan(lambda plan: self._scale_out_plan(plan, role, wanted)))
        deployment = await self._runtime.deployment(self._name)
        for member in deployment.members_with_role(role):
            if member.is_held_back:
                await self._runtime.operate_member(self._name, member.name, Operation.START)

    async def remove(self, member: str) -> None:
        with contextlib.suppress(WrongState):  # the member has already exited
            await self._runtime.operate_member(self._name, member, Operation.STOP)
        await run_shielded(self._update_plan(lambda plan: _delete_member(plan, member)))

    def check_growth(self, topology: Topology) -> None:
        check_urls(self._runtime.require_plan(self._name), topology)

    async def reset_member(self, member: str, suffix: str) -> str:
        plan = self._runtime.require_plan(self._name)
        if plan.topology.member(member).role is Role.PD:
            await run_shielded(
                self._update_plan(lambda plan: replace(plan, topology=resize.with_rejoin_flag(plan.topology, member)))
            )
        data = plan.data_dir(member)
        placeholder.resize(data, 0)
        return str(data.rename(data.with_name(f"{member}.{suffix}"))) if data.exists() else ""

    async def set_data_dir(self, member: str, name: str) -> None:
        await run_shielded(self._update_plan(lambda plan: plan.with_data_dir(member, name)))

    async def configure(self, member: str, config: Config) -> None:
        await run_shielded(
            self._update_plan(lambda plan: replace(plan, topology=plan.topology.with_config(member, config)))
        )

    async def set_membership_flag(self, member: str, flag: str) -> None:
        await run_shielded(
            self._update_plan(
                lambda plan: replace(plan, topology=resize.with_membership_flag(plan.topology, member, flag))
            )
        )

    def _scale_out_plan(self, plan: Plan, role: Role, wanted: int) -> Plan:
        before = plan.topology
        topology = resize.add_members(before, role, wanted)
        if topology == before:
            return plan
        settled = self._assign_addresses(topology, before)
        if role is Role.PD:
            settled = resize.with_join_flags(settled, before)
        return replace(plan, asked=resize.add_members(plan.asked, role, wanted), topology=settled)

    def _assign_addresses(self, topology: Topology, before: Topology) -> Topology:
        kept = {(m.name, purpose): port for m in before.members for purpose, port in m.ports.items()}
        return ports.assign(topology, self._runtime.home.reserved_ports(self._name), kept, self._hold)

    async def _update_plan(self, change: Callable[[Plan], Plan]) -> None:
        directory = self._runtime.home.directory(self._name)
        with command_lock(directory, "scale"):
            await asyncio.to_thread(self._write_plan, change)
            try:
                await keeper_client.send_request(keeper_socket(directory), "reload")
            except keeper_client.KeeperGone:
                raise KeeperFailed(
                    f"{self._name} was taken down during the operation", "see `drillyard status`"
                ) from None

    def _write_plan(self, change: Callable[[Plan], Plan]) -> None:
        with self._runtime.home.planning_lock():
            plan = self._runtime.require_plan(self._name)
            changed = change(plan)
            if changed != plan:
                plans.save(changed)
        changed.write_files(keeper_socket(plan.directory), self._guard)


def _delete_member(plan: Plan, member: str) -> Plan:
    shutil.rmtree(plan.data_dir(member), ignore_errors=True)
    plan = plan.with_data_dir(member, member)
    # Delete the default directory too, so that a future member with this name starts empty.
    shutil.rmtree(plan.data_dir(member), ignore_errors=True)
    for path in (plan.config_path(member), plan.log_path(member), plan.out_path(member)):
        path.unlink(missing_ok=True)
    topology = resize.remove_member(resize.with_memberships(plan.topology), member)
    return replace(plan, asked=resize.remove_member(plan.asked, member), topology=topology)
