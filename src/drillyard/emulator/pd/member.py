"""A running PD member: tracks leadership and cluster membership.

A member that wins the Raft election becomes PD leader once its first log entry of the term is applied. It stays PD
leader until its term or role changes. At all other times `leadership` is None, and requests that need the leader fail
with "not leader". During an etcd NOSPACE alarm, the elected member serves only the etcd API and PD has no leader.

Each member publishes its own record (name, client URLs, version) to the replicated state through the leader.

A member that restarts at its old address with an empty data directory has forgotten how it voted, and must not take
part in Raft. A founding member with no data therefore checks with a quorum first, and exits with an error if it has
run in this cluster before.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection
from itertools import count

from msgspec import Struct, field

from drillyard.emulator.pd import tso_logging
from drillyard.emulator.pd.consensus import PdRaftNode
from drillyard.emulator.pd.database import EtcdDatabase
from drillyard.emulator.pd.leadership import (
    JET_LAG_MS,
    TICK_S,
    MemberContext,
    PdLeadership,
    WallClock,
    begin_leadership,
)
from drillyard.emulator.pd.maintenance import EtcdMaintenance
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.coordinator import LeaderCandidate, LeadershipStart
from drillyard.emulator.placement.etcd_mirror import read_uint64
from drillyard.emulator.placement.events import PdEventCounters
from drillyard.emulator.placement.membership import (
    REMOVED,
    Membership,
    find_join_error,
    find_preferred_leader,
    find_removal_error,
)
from drillyard.emulator.placement.outcomes import CommandRefused
from drillyard.emulator.placement.replication import UndeterminedOutcome
from drillyard.emulator.raft.types import ChangeKind, MemberChange, ProposalDropped
from drillyard.wire import drillpb, pdpb
from drillyard.wire.rpc import Channel, RpcError, Status
from drillyard.wire.services import MEMBERS

INTRODUCE_EVERY_S = 0.1
INTRODUCE_TIMEOUT_S = 1.0
QUORUM_POLL_INTERVAL_S = 0.02
LEADERLESS_POLL_INTERVAL_S = 1.0
REMOVAL_GRACE_S = 0.5
LEADER_TRANSFER_TIMEOUT_S = 5.0
CAMPAIGN_LOG_INTERVAL_TICKS = 5  # ticks between log lines about a failing campaign
NO_LEADER = "[PD:member:ErrEtcdLeaderNotFound]etcd leader not found"


class MemberRefused(Exception):
    """The cluster rejected this member. The message gives the reason and the fix."""


class PdMemberIdentity(Struct, frozen=True):
    """A PD member's own record and the peers that the member knows at startup.

    The field `first` holds the cluster's founding members, keyed by ID. If this member joined later, `joined_to`
    holds the members that existed when it joined.
    """

    record: drillpb.PdMember
    group_id: int
    first: dict[int, drillpb.PdMember]
    joined_to: dict[int, drillpb.PdMember] = field(default_factory=dict)


class PdMember:
    def __init__(
        self, identity: PdMemberIdentity, consensus: PdRaftNode, database: EtcdDatabase, context: MemberContext
    ) -> None:
        self.database = database
        self.identity = identity
        self.consensus = consensus
        self.settings = context.settings
        self.options = context.settings.options
        # Limits for stores that register later, by type. As in real PD, they are not replicated or saved.
        self.default_store_limits: dict[str, float] = {}
        self.leadership: PdLeadership | None = None
        self.upkeep: EtcdMaintenance | None = None  # set only while this member is the etcd leader
        self.changed = asyncio.Event()  # set, then replaced, whenever the known leader may have changed
        self.applied = asyncio.Event()  # set, then replaced, after each batch of applied entries
        self.on_applied: list[Callable[[], None]] = []
        self.on_refused: Callable[[MemberRefused], None] = lambda refused: None
        # called when another member announces itself
        self.on_contact: Callable[[int], None] = lambda member_id: None
        self._context = context
        self._log = context.log
        self._fresh_cluster_id = 0
        self._read_cluster_id = 0
        self._campaign_task: asyncio.Task[None] | None = None
        self._publish_task: asyncio.Task[None] | None = None
        self._seen_leader = 0
        self._seen_term = 0  # term of the latest PD leader campaign, successful or not
        self._poll_task: asyncio.Task[None] | None = None
        self._priority_task: asyncio.Task[None] | None = None
        self._last_leader: drillpb.PdMember | None = None
        self.is_removed = False

    def start(self, fresh_cluster_id: int) -> None:
        self._fresh_cluster_id = fresh_cluster_id
        self.consensus.on_change = self._on_role_change
        self.consensus.on_apply = self._on_apply
        loop = asyncio.get_running_loop()
        self._publish_task = loop.create_task(self._publish_own_record())
        self._priority_task = loop.create_task(self._watch_priorities())
        self._poll_task = loop.create_task(self._poll_while_leaderless())

    def close(self) -> None:
        self._lose_leadership()
        for task in (self._publish_task, self._poll_task, self._priority_task):
            if task is not None:
                task.cancel()
        self.consensus.close()

    @property
    def event_counters(self) -> PdEventCounters:
        return self._context.events

    @property
    def clock(self) -> WallClock:
        return self._context.clock

    def set_log_level(self, level: str) -> None:
        """Set this member's log level until the process exits."""
        self.settings.log_level = level
        self._log.set_level(level)
        self._log.warn("log level changed", level=level)

    def on_clock_jump(self, by_s: float) -> None:
        now_ms, by_ms = self.clock.now_ms(), round(by_s * 1000)
        if by_ms < -JET_LAG_MS:
            self.event_counters.jumps_back += 1
            tso_logging.log_clock_jump_back(self._log, now_ms - by_ms)
        elif self.leadership and (lag_ms := min(by_ms, now_ms - self.leadership.last_physical_ms)) > JET_LAG_MS:
            tso_logging.log_clock_offset(self._log, lag_ms)

    # ---- member and leader lookup ----

    @property
    def cluster_id(self) -> int:
        return self.consensus.cluster.cluster_id

    def _read_cluster_id_once(self) -> None:
        """Read the cluster ID from etcd the first time that this member catches up after startup."""
        consensus, cluster = self.consensus, self.consensus.cluster
        if self._read_cluster_id or not consensus.leader:
            return
        if cluster.lead.term == consensus.term and consensus.applied_index >= consensus.commit_index:
            self._read_cluster_id = read_uint64(cluster.etcd.store, etcd_keys.CLUSTER_ID) or cluster.cluster_id
            self._log.info("init cluster id", **{"cluster-id": self._read_cluster_id})

    def member_records(self) -> list[drillpb.PdMember]:
        """Return the latest known record of each member, sorted by ID."""
        cluster = self.consensus.cluster
        known = {**self.identity.first, **self.identity.joined_to, **self.consensus.introduced, **cluster.members}
        return [known[member_id] for member_id in sorted(known) if member_id not in cluster.removed_members]

    def peer_address(self, member_id: int) -> str | None:
        """Return a member's peer address as host:port, or None if it is unknown."""
        urls = [record.peer_urls for record in self.member_records() if record.id == member_id]
        return urls[0][0].rpartition("//")[2].rstrip("/") if urls and urls[0] else None

    def membership(self) -> Membership:
        consensus = self.consensus
        return Membership(consensus.voters, consensus.active_members(), self.identity.record.id)

    def leader(self) -> drillpb.PdMember | None:
        """Return the PD leader, or None if this member has not yet applied the leader's first log entry."""
        leadership, consensus = self.consensus.cluster.lead, self.consensus
        if self.is_removed:
            return self._last_leader  # a removed member no longer hears about leader changes
        if not leadership.member_id or (consensus.leader, consensus.term) != (leadership.member_id, leadership.term):
            return None
        if consensus.is_leader and self.leadership is None:
            return None
        return next((each for each in self.member_records() if each.id == leadership.member_id), None)

    def etcd_leader(self) -> drillpb.PdMember | None:
        """Return the etcd (Raft) leader, which is also the PD leader unless an alarm is active."""
        consensus = self.consensus
        if self.is_removed:
            return self._last_leader
        if consensus.term != consensus.cluster.lead.term or (consensus.is_leader and self.upkeep is None):
            return None
        return next((each for each in self.member_records() if each.id == consensus.leader), None)

    # ---- leadership ----

    def _on_role_change(self) -> None:
        self._read_cluster_id_once()
        if self.leadership is not None and self.consensus.term == self.consensus.cluster.lead.term:
            self._log.info("no longer a leader because lease has expired, pd leader will step down")
        elif self.leadership is not None:
            self._log.info("etcd leader changed, resigns pd leadership", **{"old-pd-leader-name": self.options.name})
        if self.leadership is not None or self._campaign_task is not None:
            self._lose_leadership()
        if self.consensus.is_leader:
            self._campaign_task = asyncio.get_running_loop().create_task(self._become_leader())
        if self.consensus.leader == 0 and self._poll_task is None:
            self._poll_task = asyncio.get_running_loop().create_task(self._poll_while_leaderless())
        self._notify_leader_change()

    def _on_apply(self) -> None:
        self._read_cluster_id_once()
        if self.identity.record.id in self.consensus.cluster.removed_members:
            self._on_removed()
        leader = self.leader()
        leader_id = leader.id if leader is not None else 0
        if (leader_id, self.consensus.cluster.lead.term) != (self._seen_leader, self._seen_term):
            self._notify_leader_change()
        self.applied.set()
        self.applied = asyncio.Event()
        for notify in self.on_applied:
            notify()

    def _notify_leader_change(self) -> None:
        leader = self.leader()
        leader_id = leader.id if leader is not None else 0
        if leader_id != self._seen_leader:
            self._log_leader_change(leader)
        self._seen_leader, self._seen_term = leader_id, self.consensus.cluster.lead.term
        if leader is not None and leader_id != self.identity.record.id:
            self._last_leader = leader
        self.changed.set()
        self.changed = asyncio.Event()

    def _log_leader_change(self, leader: drillpb.PdMember | None) -> None:
        if self._seen_leader not in (0, self.identity.record.id):
            self._log.info("pd leader has changed, try to re-campaign a pd leader")
        if leader is not None and leader.id != self.identity.record.id:
            described = str(to_pdpb(leader)).replace(": ", ":").replace("\n", " ")
            self._log.info("start to watch pd leader", **{"pd-leader": described})

    async def _become_leader(self) -> None:
        """Become the PD leader after winning the Raft election."""
        name = {"campaign-leader-name": self.options.name}
        try:
            start = await self._campaign(name)
        except (ProposalDropped, UndeterminedOutcome) as error:
            self._log.error("campaign PD leader meets error due to etcd error", **name, error=str(error))
            return
        self.leadership = PdLeadership(self.consensus, self._context, start)
        self.leadership.on_no_space = self._step_down
        self.upkeep = self.leadership.upkeep
        self._campaign_task = None
        self._log.info("campaign PD leader ok", **name)
        tso_logging.log_timestamp_sync(self._log, start, self.clock.now_ms())
        self._log.info("PD leader is ready to serve", **{"leader-name": self.options.name})
        self._notify_leader_change()

    async def _campaign(self, name: dict[str, str]) -> LeadershipStart:
        """Campaign for PD leadership, retrying while an etcd alarm or a leader transfer blocks the attempt."""
        while True:
            self._log.info("start to campaign PD leader", **name)
            candidate = LeaderCandidate(self.identity.record.id, self._fresh_cluster_id, self._read_cluster_id)
            try:
                return await begin_leadership(self.consensus, self.clock, candidate)
            except CommandRefused as refused:
                await self._wait_for_alarm_to_clear(name, f"[PD:etcd:ErrEtcdGrantLease]{refused}: {refused}")
            except ProposalDropped:
                if not self.consensus.is_leader:
                    raise
                await asyncio.sleep(TICK_S)  # a leader transfer is in progress, but it may fail

    async def _wait_for_alarm_to_clear(self, name: dict[str, str], error: str) -> None:
        """Act as the etcd leader, but not the PD leader, until the alarm is cleared."""
        upkeep = self.upkeep = self.upkeep or EtcdMaintenance(self.consensus, self.options, self.clock.now_ns)
        self._notify_leader_change()
        for turn in count():
            if turn % CAMPAIGN_LOG_INTERVAL_TICKS == 0:
                self._log.error("campaign PD leader meets error due to etcd error", **name, error=error)
            await asyncio.sleep(TICK_S)
            if not self.consensus.cluster.etcd.alarms:
                return
            upkeep.tick()

    def _step_down(self) -> None:
        """Step down as PD leader because of an etcd alarm, while remaining the etcd leader.

        The member then proposes a log entry to become PD leader again. The entry is rejected while the alarm is
        active, and the other members learn from the rejection that PD has no leader.
        """
        assert self.leadership is not None
        self.leadership.end()
        self.leadership = None
        self._campaign_task = asyncio.get_running_loop().create_task(self._become_leader())
        self._notify_leader_change()

    def _lose_leadership(self) -> None:
        self.upkeep = None
        if self._campaign_task is not None:
            self._campaign_task.cancel()
            self._campaign_task = None
        if self.leadership is not None:
            self.leadership.end()
            self.leadership = None

    # ---- introductions ----

    async def handle_introduction(self, request: drillpb.IntroduceRequest) -> drillpb.IntroduceResponse:
        """Handle an Introduce request from another member, and return the sender's stored member record.

        The leader first stores the record that came with the request.
        """
        if request.group_id == self.identity.group_id and self._is_removed(request.member.id):
            return drillpb.IntroduceResponse(is_removed=True)
        if request.group_id != self.identity.group_id or not self._is_cluster_member(request.member.id):
            raise RpcError(
                Status.FAILED_PRECONDITION,
                f"{request.member.name} was started with a different --initial-cluster from {self.options.name}, "
                f"which has {self.options.initial_cluster}",
            )
        self.on_contact(request.member.id)
        known = self._find_record(request.member.id)
        is_other = known is not None and known.incarnation != request.member.incarnation
        if self.leadership is not None and known != request.member and not is_other:
            await self._publish_record(request.member)
            known = self._find_record(request.member.id)
        return drillpb.IntroduceResponse(known=known, leads=self.leadership is not None)

    def _is_removed(self, member_id: int) -> bool:
        return member_id in self.consensus.cluster.removed_members

    def _is_cluster_member(self, member_id: int) -> bool:
        return any(record.id == member_id for record in self.member_records()) or member_id in self.consensus.voters

    def _find_record(self, member_id: int) -> drillpb.PdMember | None:
        return self.consensus.cluster.members.get(member_id) or self.consensus.introduced.get(member_id)

    async def _publish_record(self, record: drillpb.PdMember) -> None:
        try:
            await self.consensus.submit(drillpb.PdCommand(publish=record))
        except (ProposalDropped, UndeterminedOutcome) as error:
            raise RpcError(Status.UNAVAILABLE, str(error)) from error

    async def wait_for_quorum(self) -> None:
        """Wait until a quorum, counting this member, confirms that this member is new and may safely vote.

        Raises `MemberRefused` if a peer has seen this member with a different data directory, or if the peer's
        `--initial-cluster` differs. The peers are polled repeatedly and their confirmations add up, because on a busy
        machine a quorum rarely responds to a single poll.
        """
        quorum = len(self.identity.first) // 2 + 1
        answered = {self.identity.record.id}
        is_logged = False
        while True:
            for member_id, answer in (await self.announce(answered)).items():
                if isinstance(answer, RpcError) and answer.status is Status.FAILED_PRECONDITION:
                    raise MemberRefused(f"{answer.message}; start all members with the same --initial-cluster")
                if isinstance(answer, drillpb.IntroduceResponse):
                    self._check_incarnation(answer)
                    answered.add(member_id)
            if len(answered) >= quorum:
                return
            if not is_logged:
                is_logged = True
                self._log.info("this member is new and is waiting for a quorum to start", quorum=quorum)
            await asyncio.sleep(QUORUM_POLL_INTERVAL_S)

    async def announce(self, but: Collection[int] = ()) -> dict[int, drillpb.IntroduceResponse | BaseException]:
        """Announce this member to all peers except the IDs in `but`. Return each peer's response or error."""
        silent = {self.identity.record.id, *but}
        others = [each for each in self.member_records() if each.id not in silent and each.peer_urls]
        answers = await asyncio.gather(*(self._send_introduction(other) for other in others), return_exceptions=True)
        if any(isinstance(answer, drillpb.IntroduceResponse) and answer.is_removed for answer in answers):
            self._on_removed()
        return {other.id: answer for other, answer in zip(others, answers, strict=True)}

    def _check_incarnation(self, answer: drillpb.IntroduceResponse) -> None:
        if answer.known.id and answer.known.incarnation != self.identity.record.incarnation:
            raise MemberRefused(
                f"member {self.options.name} ({answer.known.id}) has already been part of this cluster with another "
                f"data directory, not {self.options.data_dir}; restore the original, which holds its Raft votes"
            )

    async def _send_introduction(self, other: drillpb.PdMember) -> drillpb.IntroduceResponse:
        host, port = split_url(other.peer_urls[0])
        channel = Channel(host, port)
        request = drillpb.IntroduceRequest(group_id=self.identity.group_id, member=self.identity.record)
        try:
            return await channel.unary(MEMBERS.Introduce, request, timeout_s=INTRODUCE_TIMEOUT_S)
        finally:
            channel.close()

    # ---- adding and removing members ----

    async def join(self, request: drillpb.JoinRequest) -> drillpb.JoinResponse:
        """Handle a new member's request to join the cluster. The request is idempotent."""
        if self.leadership is None:
            raise RpcError(Status.UNAVAILABLE, "not leader")
        new = request.member
        if self._is_removed(new.id):
            return drillpb.JoinResponse(refusal=REMOVED)
        if mistake := find_join_error(self.membership(), new, self.member_records()):
            return drillpb.JoinResponse(refusal=mistake)
        if new.id not in self.consensus.voters:
            self._log.info("adding a member", name=new.name, member_id=new.id, peer_urls=",".join(new.peer_urls))
            await self._change_membership(MemberChange(ChangeKind.ADD_VOTER, new.id), drillpb.PdCommand(publish=new))
        return drillpb.JoinResponse(
            group_id=self.identity.group_id,
            member_id=new.id,
            members=self.member_records(),
            founders=self.identity.first.values(),
        )

    async def remove(self, member_id: int) -> str:
        """Remove a member from the cluster. Return an error message, or "" on success."""
        if mistake := find_removal_error(self.membership(), member_id):
            return mistake
        self._log.info("removing a member", member_id=member_id)
        await self._change_membership(
            MemberChange(ChangeKind.REMOVE, member_id), drillpb.PdCommand(remove_member=member_id)
        )
        return ""

    async def _change_membership(self, change: MemberChange, command: drillpb.PdCommand) -> None:
        try:
            await self.consensus.change_members(change, command)
        except (ProposalDropped, UndeterminedOutcome) as error:
            raise RpcError(Status.UNAVAILABLE, str(error)) from error

    def _on_removed(self) -> None:
        """Handle this member's own removal. Like real PD, the process stays up but idle, so it can be inspected."""
        if self.is_removed:
            return
        self.is_removed = True
        self._lose_leadership()
        self._log.warn("this member has been removed from the cluster and is now inactive")
        # Keep Raft running briefly, because a removed leader must still tell the others that the removal is
        # committed.
        asyncio.get_running_loop().call_later(REMOVAL_GRACE_S, self.consensus.stop_raft)
        self._notify_leader_change()

    async def _poll_while_leaderless(self) -> None:
        """Poll the other members while there is no leader, to find out whether this member has been removed.

        A member that was removed while it was down receives no Raft messages, so it has no other way to learn this.
        """
        while self.consensus.leader == 0 and not self.is_removed:
            await asyncio.sleep(LEADERLESS_POLL_INTERVAL_S)
            if self.consensus.leader == 0:
                if self.cluster_id:  # having no leader is normal in a new cluster
                    self._log.error("failed to pass pre-check, check pd leader later", error=NO_LEADER)
                await self.announce()
        self._poll_task = None

    async def _watch_priorities(self) -> None:
        """Periodically check for a member with a higher leader priority and transfer leadership to it."""
        while True:
            await asyncio.sleep(self.options.priority_check_s)
            chosen = (
                find_preferred_leader(self.consensus.cluster.priorities, self.membership())
                if self.leadership is not None
                else 0
            )
            if chosen:
                self._log.info("transfer leader to a member of higher priority", to=chosen)
                with contextlib.suppress(ProposalDropped):
                    await self.consensus.transfer_leadership(chosen, LEADER_TRANSFER_TIMEOUT_S)

    # ---- publishing this member's record ----

    async def _publish_own_record(self) -> None:
        """Publish this member's record, retrying until the replicated state holds the same record.

        This is needed on every start, because the member's URLs may have changed.
        """
        record = self.identity.record
        while not self.is_removed and self.consensus.cluster.members.get(record.id) != record:
            known = self.consensus.cluster.members.get(record.id)
            try:
                if known is not None:
                    self._check_incarnation(drillpb.IntroduceResponse(known=known))
                if self.leadership is not None:
                    await self._publish_record(record)
                elif (leader := self.leader()) is not None:
                    self._check_incarnation(await self._send_introduction(leader))
                    await asyncio.sleep(INTRODUCE_EVERY_S)  # give the entry time to be applied locally
                else:
                    await self.changed.wait()
            except MemberRefused as refused:
                self.on_refused(refused)
                return
            except RpcError as error:
                self._log.warn("cannot register this member with the leader", error=str(error))
                await asyncio.sleep(INTRODUCE_EVERY_S)


def to_pdpb(record: drillpb.PdMember) -> pdpb.Member:
    return pdpb.Member(
        name=record.name,
        member_id=record.id,
        peer_urls=record.peer_urls,
        client_urls=record.client_urls,
    )


def split_url(url: str) -> tuple[str, int]:
    """Split a URL of the form http://host:port into its host and port."""
    host, _, port = url.rpartition("//")[2].rstrip("/").rpartition(":")
    return host.removeprefix("[").removesuffix("]"), int(port)
