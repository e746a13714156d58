"""The interface of a runtime. Protocols only; the records are in `model.deployment`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Protocol

from drillyard.model.deployment import Deployment, LogTail, MemberEvent, Operation, StopReport
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role


class Reach:
    """How this machine reaches the members' addresses. This one: as they are."""

    words = ""  # how, for people; empty when there is nothing to tell

    def dial(self, address: str) -> str:
        """Where to connect for `address`, host:port both; raises OSError when there is no way to it now."""
        return address

    def renew(self, deployment: Deployment) -> None:
        """Take in what changed: a container that was started again may have another address."""


class Runtime(Protocol):
    """The interface of every runtime. Members and deployments are named by strings; nothing here is a handle to
    keep."""

    async def deployment(self, name: str) -> Deployment: ...

    async def list(self) -> tuple[Deployment, ...]: ...

    async def start_rest(self, name: str) -> None:
        """Start the members that were held back until PD grants timestamps."""

    async def act(self, name: str, member: str, operation: Operation) -> DeployedMember:
        """Do it, and return how the member is then. Raises WrongState when the member cannot have it done now."""

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport: ...

    def watch(self, name: str) -> AsyncIterator[MemberEvent]: ...

    async def tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """The ends of a member's logs, the one that was written to last at the end. `ended_at` asks for the last words
        of the run that ended then, where the runtime can tell them from those of a later one."""

    def follow(self, name: str, member: str | None) -> AsyncIterator[tuple[str, str]]:
        """(member, line) for every line that is written from now on, of one member or of all."""

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        """The runtime's own records of a deployment, for its evidence: relative path -> content, bounded."""

    def reach(self, deployment: Deployment) -> AbstractAsyncContextManager[Reach]: ...

    async def has_data(self, name: str) -> bool:
        """Whether members of an earlier start have left data."""

    def resizing(self, name: str) -> Resizing:
        """Raises NotSupported when the members of the deployment cannot be changed."""


class Resizing(Protocol):
    """Adds members to a running deployment, and removes them. It does not ask PD whether a member may go."""

    def alone(self) -> AbstractContextManager[None]:
        """For the length of the block, nobody else changes the deployment's members."""

    async def add(self, role: Role, wanted: int) -> None:
        """Have as many members of the role as are wanted, and start those that never ran."""

    async def remove(self, member: str) -> None:
        """Stop a member, delete its data and forget it. Can be repeated after an interruption."""
