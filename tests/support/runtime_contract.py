"""Contract tests that every runtime must pass, with any mix of stub, emulated and real members.

Each scenario takes a `Subject` and checks only external behaviour: the runtime's responses, whether sockets accept
connections, and whether processes are alive. To test a runtime, implement `Subject` and use
`pytest.mark.parametrize("scenario", SCENARIOS)`.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from drillyard.clients.calls import CallFailed
from drillyard.clients.pd import PdClient
from drillyard.model.deployment import Deployment, MemberEvent, Operation, RuntimeEventKind, StopReport
from drillyard.model.member import DeployedMember
from drillyard.model.topology import PURPOSES, Role, Topology
from drillyard.runtimes.contract import Runtime
from drillyard.runtimes.local.plans import Executables
from drillyard.runtimes.local.runtime import LocalRuntime
from drillyard.system.processes import identity
from tests.support.ports import free_port
from tests.support.waiting import until_async

SERVING_S = 60.0  # startup time of the slowest real server on a busy machine
NAME = "contract"


class Subject(ABC):
    """A runtime and the members to run on it."""

    runtime: Runtime
    topology: Topology

    @abstractmethod
    async def begin(self) -> Deployment:
        """Plan and start the members that are not held back."""

    @abstractmethod
    async def kill_from_outside(self, member: DeployedMember) -> None:
        """Send SIGKILL to the member without going through the runtime."""

    @abstractmethod
    def is_alive(self, member: DeployedMember) -> bool:
        """True if the process recorded in `member` is still alive."""

    @abstractmethod
    def check_nothing_left(self, report: StopReport, deployment: Deployment) -> None:
        """Assert that stopping left nothing behind and that the report checked every resource."""

    @abstractmethod
    def has_data(self, deployment: Deployment) -> bool:
        """True if every member's data still exists."""

    async def start(self) -> Deployment:
        """Start the cluster and wait until every member accepts connections on all of its addresses."""
        deployment = await self.begin()
        if any(member.is_held_back for member in deployment.members):
            await until_async(self.grants_timestamps, timeout_s=SERVING_S)
            await self.runtime.start_remaining(NAME)
        for member in deployment.members:
            await until_async(lambda member=member: self.serves(member.name), timeout_s=SERVING_S)  # type: ignore[misc]
        return await self.runtime.deployment(NAME)

    async def grants_timestamps(self) -> bool:
        deployment = await self.runtime.deployment(NAME)
        async with self.runtime.open_route(deployment) as reach:
            pds = {
                m.name: PdClient(m.name, m.addresses["client"], reach.resolve_address)
                for m in deployment.members_with_role(Role.PD)
            }
            try:
                view = await next(iter(pds.values())).members(timeout_s=1)
                await pds[view.leader.name].timestamps(view.header.cluster_id, 1, timeout_s=1)
            except (CallFailed, KeyError):
                return False
            finally:
                for client in pds.values():
                    client.close()
        return True

    async def look(self, member: str) -> DeployedMember:
        return (await self.runtime.deployment(NAME)).member(member)

    async def serves(self, member: str) -> bool:
        return all(await self._accepting(member))

    async def is_silent(self, member: str) -> bool:
        return not any(await self._accepting(member))

    async def _accepting(self, member: str) -> list[bool]:
        """Return, for each of the member's addresses, whether it accepts connections."""
        deployment = await self.runtime.deployment(NAME)
        async with self.runtime.open_route(deployment) as reach:
            return [
                _accepts(reach.resolve_address, address) for address in deployment.member(member).addresses.values()
            ]

    @abstractmethod
    async def clear(self) -> None:
        """Stop the cluster, if it exists, and delete its data."""


@dataclass
class LocalSubject(Subject):
    """Runs the runtime contract against local processes."""

    runtime: LocalRuntime
    executables: Executables
    topology: Topology

    async def begin(self) -> Deployment:
        return await self.runtime.start(await self.runtime.plan(self.topology, NAME, self.executables))

    async def kill_from_outside(self, member: DeployedMember) -> None:
        assert member.pid is not None
        os.kill(member.pid, signal.SIGKILL)

    def is_alive(self, member: DeployedMember) -> bool:
        return identity(member.pid or 0) is not None

    def check_nothing_left(self, report: StopReport, deployment: Deployment) -> None:
        assert len(report.checked_pids) == len(deployment.members) + 1
        assert not any(identity(pid) for pid in report.checked_pids)
        assert not any(_accepts(str, address) for m in deployment.members for address in m.addresses.values())

    def has_data(self, deployment: Deployment) -> bool:
        return all(any(m.data_dir.iterdir()) for m in deployment.members)

    async def clear(self) -> None:
        if NAME in self.runtime.cluster_names():
            await self.runtime.stop(NAME, delete_data=True)


def settled(topology: Topology) -> Topology:
    """Return the topology with free ports assigned."""
    keys = [(member.name, purpose) for member in topology.members for purpose in PURPOSES[member.role]]
    return topology.settle({key: free_port() for key in keys})


def _accepts(dial: Callable[[str], str], address: str) -> bool:
    try:
        host, _, port = dial(address).rpartition(":")
        with socket.socket() as probe:
            probe.settimeout(1)
            return probe.connect_ex((host, int(port))) == 0
    except OSError:
        return False


async def first_exit(events: AsyncIterator[MemberEvent]) -> MemberEvent:
    async for event in events:
        if event.kind is RuntimeEventKind.EXITED:  # a live event, or replayed if the watch started after the exit
            return event
    raise AssertionError("the watch ended without reporting an exit")


async def start_runs_every_member(subject: Subject) -> None:
    deployment = await subject.start()
    assert [m.name for m in deployment.members] == [m.name for m in subject.topology.members]
    for member in deployment.members:
        found = await subject.look(member.name)
        assert (found.running, found.paused, found.exit, found.starts) == (True, False, None, 1)
        assert subject.is_alive(found)
        assert any(tail.lines for tail in await subject.runtime.log_tails(NAME, member.name, 5))


async def a_killed_member_is_recorded_and_comes_back(subject: Subject) -> None:
    deployment = await subject.start()
    for role in Role:
        member = deployment.members_with_role(role)[-1]
        how = (await subject.runtime.operate_member(NAME, member.name, Operation.KILL)).exit
        assert (how.code, how.signal, how.asked) == (None, signal.SIGKILL, True)
        found = await subject.look(member.name)
        assert (found.running, found.pid, found.exit) == (False, None, how)
        assert await subject.is_silent(member.name)
        await subject.runtime.operate_member(NAME, member.name, Operation.START)
        await until_async(lambda member=member: subject.serves(member.name), timeout_s=SERVING_S)  # type: ignore[misc]
        again = await subject.look(member.name)
        assert (again.running, again.starts, again.restarts, again.addresses) == (True, 2, 0, member.addresses)
        assert again.pid != member.pid
    others = [m for role in Role for m in deployment.members_with_role(role)[:-1]]
    assert [(await subject.look(m.name)).pid for m in others] == [m.pid for m in others]


async def an_exit_that_nobody_asked_for_is_pushed(subject: Subject) -> None:
    deployment = await subject.start()
    victim = deployment.members_with_role(Role.TIKV)[0]
    waiting = asyncio.create_task(first_exit(subject.runtime.watch(NAME)))
    await subject.kill_from_outside(victim)
    event = await waiting
    assert event.exit is not None
    assert (event.member, event.exit.signal, event.exit.asked) == (victim.name, signal.SIGKILL, False)


async def a_paused_member_goes_on_where_it_was(subject: Subject) -> None:
    deployment = await subject.start()
    member = deployment.members_with_role(Role.PD)[-1]
    await subject.runtime.operate_member(NAME, member.name, Operation.PAUSE)
    assert (await subject.look(member.name)).paused
    await subject.runtime.operate_member(NAME, member.name, Operation.RESUME)
    found = await subject.look(member.name)
    assert (found.paused, found.running, found.pid) == (False, True, member.pid)


async def a_paused_member_can_be_killed(subject: Subject) -> None:
    deployment = await subject.start()
    member = deployment.members_with_role(Role.TIKV)[-1]
    await subject.runtime.operate_member(NAME, member.name, Operation.PAUSE)
    how = (await subject.runtime.operate_member(NAME, member.name, Operation.KILL)).exit
    assert (how.signal, how.asked) == (signal.SIGKILL, True)
    found = await subject.look(member.name)
    assert (found.running, found.paused) == (False, False)


async def a_stopped_member_ends_by_itself(subject: Subject) -> None:
    deployment = await subject.start()
    member = deployment.members_with_role(Role.TIKV)[-1]
    how = (await subject.runtime.operate_member(NAME, member.name, Operation.STOP)).exit
    assert (how.code, how.signal, how.asked) == (0, None, True)
    await subject.runtime.operate_member(NAME, member.name, Operation.RESTART)
    await until_async(lambda: subject.serves(member.name), timeout_s=SERVING_S)
    await subject.runtime.operate_member(NAME, member.name, Operation.RESTART)
    await until_async(lambda: subject.serves(member.name), timeout_s=SERVING_S)
    assert (await subject.look(member.name)).starts == 3


async def a_stop_proves_that_nothing_is_left_and_data_stays(subject: Subject) -> None:
    deployment = await subject.start()
    report = await subject.runtime.stop(NAME)
    assert report.is_clean
    assert report.killed == (), f"these members did not shut down gracefully: {report.killed}"
    assert set(report.stopped) == {m.name for m in deployment.members}
    subject.check_nothing_left(report, deployment)
    assert subject.has_data(deployment)
    again = await subject.start()
    assert [m.addresses for m in again.members] == [m.addresses for m in deployment.members]
    report = await subject.runtime.stop(NAME, delete_data=True)
    assert (report.is_clean, report.data_deleted) == (True, True)
    assert not deployment.directory.exists()


SCENARIOS: tuple[Callable[[Subject], Coroutine[Any, Any, None]], ...] = (
    start_runs_every_member,
    a_killed_member_is_recorded_and_comes_back,
    an_exit_that_nobody_asked_for_is_pushed,
    a_paused_member_goes_on_where_it_was,
    a_paused_member_can_be_killed,
    a_stopped_member_ends_by_itself,
    a_stop_proves_that_nothing_is_left_and_data_stays,
)


def run(scenario: Callable[[Subject], Coroutine[Any, Any, None]], subject: Subject) -> None:
    """Run one scenario, then remove the cluster even if the scenario failed."""

    async def both() -> None:
        try:
            await scenario(subject)
        finally:
            await subject.clear()

    asyncio.run(both())
