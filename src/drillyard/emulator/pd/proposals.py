"""Commands and reads that any member takes, whoever leads.

Rules: a member that does not lead hands the command to the leader, and answers from its own state once it has applied
it; so whoever asks the same member afterwards finds it done. A command has a ticket, by which its outcome is known, and
is taken by a leader only in the term in which it was sent. So when a later term has begun without it, it has not been
carried out and never will be, and is tried again: no command is carried out twice. What is not settled in time fails
as `Unsettled`, and may still happen.

A read waits until this member has applied all that was agreed on when it began.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from msgspec import Struct

from drillyard.emulator.pd.member import PdMember, split_url
from drillyard.emulator.pd.upkeep import Upkeep
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import Undetermined
from drillyard.emulator.raft.types import ProposalDropped
from drillyard.system import environment
from drillyard.wire import drillpb
from drillyard.wire.rpc import Channel, Handlers, RpcError, Status
from drillyard.wire.services import MEMBERS

LEAST_PATIENCE_S = 5.0  # and twice the time of an election
BYTES_A_SECOND = 1 << 20  # a large command gets more time
TRY_S = 1.0  # of a question that can be asked again
PAUSE_S = 0.02
KEEPALIVE_S = 2.0
NOT_LEADER = "not leader"
Answer = TypeVar("Answer")


class Unsettled(Exception):
    """No outcome in time. If nothing was sent, nothing happened and nothing will."""

    def __init__(self, was_sent: bool) -> None:
        super().__init__("the command was not settled in time" if was_sent else "there was no leader in time")
        self.was_sent = was_sent


class _Leader(Struct, frozen=True):
    term: int
    url: str  # for the other members; empty: it is this one


class _Open(Struct, frozen=True):
    """A command on its way. None means that it got lost with its term."""

    term: int
    outcome: asyncio.Future[CommandOutcome | None]


class Proposals:
    def __init__(self, member: PdMember) -> None:
        self._member = member
        self._patience_s = LEAST_PATIENCE_S + 2 * member.options.election_ns / 10**9
        self._open: dict[int, _Open] = {}  # by ticket
        self._channel: Channel | None = None
        self._channel_url = ""
        member.consensus.on_outcome = self._settle
        member.consensus.on_install = self._give_up
        member.on_applied.append(self._on_applied)

    def handlers(self) -> Handlers:
        """For the other members."""
        return {
            MEMBERS.Propose: self._take_proposal,
            MEMBERS.ReadIndex: self._take_read,
            MEMBERS.Lease: self._take_lease,
        }

    def close(self) -> None:
        if self._channel is not None:
            self._channel.close()

    # ---- commands ----

    async def submit(self, command: drillpb.PdCommand) -> CommandOutcome:
        """Its outcome, or `Unsettled`."""
        was_sent = False
        try:
            async with asyncio.timeout(self._patience_s + command.ByteSize() / BYTES_A_SECOND):
                while True:
                    leader = await self._leader()
                    was_sent = True
                    if (outcome := await self._try(leader, command)) is not None:
                        return outcome
                    was_sent = False
                    await asyncio.sleep(PAUSE_S)
        except TimeoutError:
            raise Unsettled(was_sent) from None

    async def _try(self, leader: _Leader, command: drillpb.PdCommand) -> CommandOutcome | None:
        """None if it has certainly not been carried out."""
        command.ticket = 1 + environment.random().getrandbits(63)
        outcome: asyncio.Future[CommandOutcome | None] = asyncio.get_running_loop().create_future()
        self._open[command.ticket] = _Open(leader.term, outcome)
        sending = asyncio.ensure_future(self._send(leader, command))
        either: set[asyncio.Future[Any]] = {sending, outcome}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if not outcome.done() and not sending.result():
                return None
            return await outcome
        finally:
            del self._open[command.ticket]
            sending.cancel()

    async def _send(self, leader: _Leader, command: drillpb.PdCommand) -> bool:
        """False if the leader has certainly not taken it."""
        if not leader.url:
            return self._put_into_log(command, leader.term)
        request = drillpb.ProposeRequest(term=leader.term, command=command.SerializeToString())
        try:
            answer = await self._channel_to(leader.url).unary(MEMBERS.Propose, request)
        except RpcError:
            return True  # nobody knows: the command will be applied here, or the next term begin without it
        return not answer.refusal

    def _put_into_log(self, command: drillpb.PdCommand, term: int) -> bool:
        member = self._member
        if member.upkeep is None or member.consensus.term != term:
            return False
        answer = member.consensus.submit(command)
        return not (answer.done() and isinstance(answer.exception(), ProposalDropped))

    async def _take_proposal(self, request: drillpb.ProposeRequest) -> drillpb.ProposeResponse:
        is_taken = self._put_into_log(drillpb.PdCommand.FromString(request.command), request.term)
        return drillpb.ProposeResponse(refusal="" if is_taken else NOT_LEADER)

    # ---- what is applied here ----

    def _settle(self, outcome: CommandOutcome) -> None:
        if (waiting := self._open.get(outcome.ticket)) is not None and not waiting.outcome.done():
            waiting.outcome.set_result(outcome)

    def _on_applied(self) -> None:
        """End the proposals of earlier terms that are not applied by now: they are lost."""
        term = self._member.consensus.cluster.lead.term
        for waiting in self._open.values():
            if waiting.term < term and not waiting.outcome.done():
                waiting.outcome.set_result(None)

    def _give_up(self) -> None:
        """The state came as a whole: whether it holds a command is not known."""
        for waiting in self._open.values():
            if not waiting.outcome.done():
                waiting.outcome.set_exception(Unsettled(was_sent=True))

    # ---- reads ----

    async def catch_up(self) -> None:
        """Returns when this member has applied all that was agreed on before; `Unsettled` if not in time."""

        async def confirm(_: Upkeep) -> int:
            await self._member.consensus.confirm()
            return self._member.consensus.applied

        async def ask(channel: Channel) -> int:
            return (await channel.unary(MEMBERS.ReadIndex, drillpb.ReadIndexRequest(), timeout_s=TRY_S)).index

        index = await self._ask_leader(confirm, ask)
        try:
            async with asyncio.timeout(self._patience_s):
                while self._member.consensus.applied < index:
                    await self._member.applied.wait()
        except TimeoutError:
            raise Unsettled(was_sent=False) from None

    async def _take_read(self, request: drillpb.ReadIndexRequest) -> drillpb.ReadIndexResponse:
        await self._confirmed()
        return drillpb.ReadIndexResponse(index=self._member.consensus.applied)

    # ---- leases ----

    async def lease_left_s(self, number: int, *, renew: bool) -> float | None:
        """How long a lease has to live, after it was renewed or not; None if there is none."""

        async def read_left(upkeep: Upkeep) -> float:
            await self._member.consensus.confirm()
            return await upkeep.lease_left_s(number, renew=renew)

        async def ask(channel: Channel) -> float:
            request = drillpb.LeaseRequest(id=number, renew=renew)
            return (await channel.unary(MEMBERS.Lease, request, timeout_s=TRY_S)).left_s

        left_s = await self._ask_leader(read_left, ask)
        return None if left_s < 0 else left_s

    async def _take_lease(self, request: drillpb.LeaseRequest) -> drillpb.LeaseResponse:
        upkeep = await self._confirmed()
        return drillpb.LeaseResponse(left_s=await upkeep.lease_left_s(request.id, renew=request.renew))

    # ---- the leader ----

    async def _ask_leader(
        self, here: Callable[[Upkeep], Awaitable[Answer]], there: Callable[[Channel], Awaitable[Answer]]
    ) -> Answer:
        """The answer of whoever leads to a question that does no harm when it is asked twice."""
        try:
            async with asyncio.timeout(self._patience_s):
                while True:
                    leader = await self._leader()
                    try:
                        if leader.url:
                            return await there(self._channel_to(leader.url))
                        if self._member.upkeep is not None:
                            return await here(self._member.upkeep)
                    except (RpcError, ProposalDropped, Undetermined):
                        await asyncio.sleep(PAUSE_S)
        except TimeoutError:
            raise Unsettled(was_sent=False) from None

    async def _leader(self) -> _Leader:
        """The leader of etcd, as soon as there is one."""
        member = self._member
        while True:
            changed, leader = member.changed, member.etcd_leader()
            if member.upkeep is not None:
                return _Leader(member.consensus.term, "")
            if leader is not None and leader.id != member.identity.record.id and leader.peer_urls:
                return _Leader(member.consensus.term, leader.peer_urls[0])
            await changed.wait()

    async def _confirmed(self) -> Upkeep:
        """This member's part as the leader, once it is sure to be that."""
        if (upkeep := self._member.upkeep) is None:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)
        try:
            await self._member.consensus.confirm()
        except ProposalDropped as error:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER) from error
        return upkeep

    def _channel_to(self, url: str) -> Channel:
        if self._channel is None or self._channel_url != url:
            self.close()
            self._channel, self._channel_url = Channel(*split_url(url), keepalive_s=KEEPALIVE_S), url
        return self._channel
