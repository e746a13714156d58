"""Lets any PD member serve writes and linearizable reads by going through the leader.

A follower forwards a command to the leader and responds once it has applied the command locally, so later reads from
the same member see the write. A random ID, the ticket, matches each command with its outcome.

The leader accepts a command only in the term in which it was sent. If a later term begins and the command has not
been applied, it never will be, so it can be retried without running twice. A command that times out raises
`ProposalTimeout` and may still be applied later.

A read waits until this member has applied every entry that was committed when the read began.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from msgspec import Struct

from drillyard.emulator.pd.maintenance import EtcdMaintenance
from drillyard.emulator.pd.member import PdMember, split_url
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import UndeterminedOutcome
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.system import environment
from drillyard.wire import drillpb
from drillyard.wire.rpc import Channel, Handlers, RpcError, Status
from drillyard.wire.services import MEMBERS

BASE_TIMEOUT_S = 5.0  # the request timeout is this plus twice the election timeout
BYTES_PER_SECOND = 1 << 20  # extends the timeout for large commands
ATTEMPT_TIMEOUT_S = 1.0  # timeout for each attempt of an idempotent request
RETRY_DELAY_S = 0.02
KEEPALIVE_S = 2.0
NOT_LEADER = "not leader"
ResultT = TypeVar("ResultT")


class ProposalTimeout(Exception):
    """A command or read timed out. If `was_sent` is false, the request is guaranteed to have no effect."""

    def __init__(self, was_sent: bool) -> None:
        super().__init__(
            "timed out waiting for the command to be applied" if was_sent else "timed out waiting for a leader"
        )
        self.was_sent = was_sent


class _Leader(Struct, frozen=True):
    term: int
    url: str  # the leader's peer URL, or "" if this member is the leader


class _PendingProposal(Struct, frozen=True):
    """An in-flight command. `outcome` resolves to None if the command was lost in a term change."""

    term: int
    outcome: asyncio.Future[CommandOutcome | None]


class ProposalForwarder:
    def __init__(self, member: PdMember) -> None:
        self._member = member
        self._timeout_s = BASE_TIMEOUT_S + 2 * member.options.election_ns / 10**9
        self._pending: dict[int, _PendingProposal] = {}  # keyed by the command's random request ID (`ticket`)
        self._channel: Channel | None = None
        self._channel_url = ""
        member.consensus.on_outcome = self._resolve_pending
        member.consensus.on_install = self._fail_pending
        member.on_applied.append(self._on_applied)

    def handlers(self) -> Handlers:
        """Return the gRPC handlers for requests forwarded by other members."""
        return {
            MEMBERS.Propose: self._handle_propose,
            MEMBERS.ReadIndex: self._handle_read_index,
            MEMBERS.Lease: self._handle_lease,
        }

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()

    # ---- commands ----

    async def submit(self, command: drillpb.PdCommand) -> CommandOutcome:
        """Submit a command through the leader and return its outcome. Raises `ProposalTimeout` on timeout."""
        was_sent = False
        try:
            async with asyncio.timeout(self._timeout_s + command.ByteSize() / BYTES_PER_SECOND):
                while True:
                    leader = await self._wait_for_leader()
                    was_sent = True
                    if (outcome := await self._submit_once(leader, command)) is not None:
                        return outcome
                    was_sent = False
                    await asyncio.sleep(RETRY_DELAY_S)
        except TimeoutError:
            raise ProposalTimeout(was_sent) from None

    async def _submit_once(self, leader: _Leader, command: drillpb.PdCommand) -> CommandOutcome | None:
        """Submit the command once. Return its outcome, or None if it was definitely not applied."""
        command.ticket = 1 + environment.random().getrandbits(63)
        outcome: asyncio.Future[CommandOutcome | None] = asyncio.get_running_loop().create_future()
        self._pending[command.ticket] = _PendingProposal(leader.term, outcome)
        sending = asyncio.ensure_future(self._send(leader, command))
        either: set[asyncio.Future[Any]] = {sending, outcome}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if not outcome.done() and not sending.result():
                return None
            return await outcome
        finally:
            del self._pending[command.ticket]
            sending.cancel()

    async def _send(self, leader: _Leader, command: drillpb.PdCommand) -> bool:
        """Send the command to the leader. Return False only if the leader definitely rejected it."""
        if not leader.url:
            return self._propose_locally(command, leader.term)
        request = drillpb.ProposeRequest(term=leader.term, command=command.SerializeToString())
        try:
            answer = await self._channel_to(leader.url).unary(MEMBERS.Propose, request)
        except RpcError:
            return True  # the result is unknown until the command is applied or a new term begins
        return not answer.refusal

    def _propose_locally(self, command: drillpb.PdCommand, term: int) -> bool:
        member = self._member
        if member.upkeep is None or member.consensus.term != term:
            return False
        answer = member.consensus.submit(command)
        return not (answer.done() and isinstance(answer.exception(), ProposalDropped))

    async def _handle_propose(self, request: drillpb.ProposeRequest) -> drillpb.ProposeResponse:
        is_taken = self._propose_locally(drillpb.PdCommand.FromString(request.command), request.term)
        return drillpb.ProposeResponse(refusal="" if is_taken else NOT_LEADER)

    # ---- apply callbacks ----

    def _resolve_pending(self, outcome: CommandOutcome) -> None:
        if (waiting := self._pending.get(outcome.ticket)) is not None and not waiting.outcome.done():
            waiting.outcome.set_result(outcome)

    def _on_applied(self) -> None:
        """Mark pending proposals from earlier terms as lost, since they can no longer be applied."""
        term = self._member.consensus.cluster.lead.term
        for waiting in self._pending.values():
            if waiting.term < term and not waiting.outcome.done():
                waiting.outcome.set_result(None)

    def _fail_pending(self) -> None:
        """Fail all pending proposals after installing a snapshot, which may or may not include them."""
        for waiting in self._pending.values():
            if not waiting.outcome.done():
                waiting.outcome.set_exception(ProposalTimeout(was_sent=True))

    # ---- reads ----

    async def catch_up(self) -> None:
        """Wait until this member has applied all entries committed before the call.

        Raises `ProposalTimeout` on timeout.
        """

        async def read_index_locally(_: EtcdMaintenance) -> int:
            await self._member.consensus.confirm_leadership()
            return self._member.consensus.applied_index

        async def query_leader(channel: Channel) -> int:
            return (
                await channel.unary(MEMBERS.ReadIndex, drillpb.ReadIndexRequest(), timeout_s=ATTEMPT_TIMEOUT_S)
            ).index

        index = await self._run_on_leader(read_index_locally, query_leader)
        try:
            async with asyncio.timeout(self._timeout_s):
                while self._member.consensus.applied_index < index:
                    await self._member.applied.wait()
        except TimeoutError:
            raise ProposalTimeout(was_sent=False) from None

    async def _handle_read_index(self, request: drillpb.ReadIndexRequest) -> drillpb.ReadIndexResponse:
        await self._confirm_leadership()
        return drillpb.ReadIndexResponse(index=self._member.consensus.applied_index)

    # ---- leases ----

    async def lease_remaining_s(self, number: int, *, renew: bool) -> float | None:
        """Return a lease's remaining TTL, optionally renewing it first. Return None if the lease does not exist."""

        async def read_locally(upkeep: EtcdMaintenance) -> float:
            await self._member.consensus.confirm_leadership()
            return await upkeep.lease_remaining_s(number, renew=renew)

        async def query_leader(channel: Channel) -> float:
            request = drillpb.LeaseRequest(id=number, renew=renew)
            return (await channel.unary(MEMBERS.Lease, request, timeout_s=ATTEMPT_TIMEOUT_S)).left_s

        left_s = await self._run_on_leader(read_locally, query_leader)
        return None if left_s < 0 else left_s

    async def _handle_lease(self, request: drillpb.LeaseRequest) -> drillpb.LeaseResponse:
        upkeep = await self._confirm_leadership()
        return drillpb.LeaseResponse(left_s=await upkeep.lease_remaining_s(request.id, renew=request.renew))

    # ---- contacting the leader ----

    async def _run_on_leader(
        self, here: Callable[[EtcdMaintenance], Awaitable[ResultT]], there: Callable[[Channel], Awaitable[ResultT]]
    ) -> ResultT:
        """Run an idempotent request on the leader, retrying until the timeout.

        If this member is the leader, the callback `here` handles the request. Otherwise the callback `there` is
        called with a gRPC channel to the leader.
        """
        try:
            async with asyncio.timeout(self._timeout_s):
                while True:
                    leader = await self._wait_for_leader()
                    try:
                        if leader.url:
                            return await there(self._channel_to(leader.url))
                        if self._member.upkeep is not None:
                            return await here(self._member.upkeep)
                    except (RpcError, ProposalDropped, UndeterminedOutcome):
                        await asyncio.sleep(RETRY_DELAY_S)
        except TimeoutError:
            raise ProposalTimeout(was_sent=False) from None

    async def _wait_for_leader(self) -> _Leader:
        """Wait until etcd has a leader, then return the leader's term and URL."""
        member = self._member
        while True:
            changed, leader = member.changed, member.etcd_leader()
            if member.upkeep is not None:
                return _Leader(member.consensus.term, "")
            if leader is not None and leader.id != member.identity.record.id and leader.peer_urls:
                return _Leader(member.consensus.term, leader.peer_urls[0])
            await changed.wait()

    async def _confirm_leadership(self) -> EtcdMaintenance:
        """Confirm with a quorum that this member is the etcd leader, then return its `EtcdMaintenance`."""
        if (upkeep := self._member.upkeep) is None:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)
        try:
            await self._member.consensus.confirm_leadership()
        except ProposalDropped as error:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER) from error
        return upkeep

    def _channel_to(self, url: str) -> Channel:
        if self._channel is None or self._channel_url != url:
            self.close()
            self._channel, self._channel_url = Channel(*split_url(url), keepalive_s=KEEPALIVE_S), url
        return self._channel
