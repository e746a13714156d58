"""Logs elections and peer connections with the same messages, levels and fields as PD's embedded etcd."""

from __future__ import annotations

from drillyard.emulator.host.election_log_limiter import ElectionLogLimiter
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peers import PeerConnectionAttempt, PeerObserver
from drillyard.emulator.raft.events import ElectionEvent, ElectionStep
from drillyard.emulator.raft.types import Message, MessageKind, RaftRole
from drillyard.system import environment

PROBE_S = 5.0
MESSAGE_TYPES = {
    MessageKind.PRE_VOTE: "MsgPreVote",
    MessageKind.PRE_VOTE_REPLY: "MsgPreVoteResp",
    MessageKind.VOTE: "MsgVote",
    MessageKind.VOTE_REPLY: "MsgVoteResp",
    MessageKind.APPEND: "MsgApp",
    MessageKind.APPEND_REPLY: "MsgAppResp",
    MessageKind.HEARTBEAT: "MsgHeartbeat",
    MessageKind.HEARTBEAT_REPLY: "MsgHeartbeatResp",
    MessageKind.SNAPSHOT: "MsgSnap",
    MessageKind.TIMEOUT_NOW: "MsgTimeoutNow",
}


class PdElectionLog:
    def __init__(self, log: Logger, member_id: int) -> None:
        self._log = log
        self._id = f"{member_id:x}"
        self._limit = ElectionLogLimiter(log)
        self._leader = 0

    def write(self, event: ElectionEvent) -> None:
        if self._limit.should_log(0, event):
            write = self._log.warn if event.step is ElectionStep.QUORUM_LOST else self._log.info
            for text in (
                _format_local_event(event) if event.message is None else _format_message_event(event, event.message)
            ):
                write(f"{self._id} {text}")

    def on_leader(self, leader: int, term: int) -> None:
        before, self._leader = self._leader, leader
        if before == leader:
            return
        if before and leader:
            change = f"changed leader from {before:x} to {leader:x}"
        else:
            change = f"elected leader {leader:x}" if leader else f"lost leader {before:x}"
        self._log.info(f"raft.node: {self._id} {change} at term {term}")


def _format_local_event(event: ElectionEvent) -> list[str]:
    if event.step is ElectionStep.NEW_ROLE:
        return [f"became {event.role.value} at term {event.term}"]
    if event.step is ElectionStep.STARTED:
        return [f"is starting a new election at term {event.term}"]
    if event.step is ElectionStep.QUORUM_LOST:
        return ["stepped down to follower since quorum is not active"]
    kind = MESSAGE_TYPES[MessageKind.VOTE if event.role is RaftRole.CANDIDATE else MessageKind.PRE_VOTE]
    position = f"[logterm: {event.log_term}, index: {event.log_index}]"
    return [f"{position} sent {kind} request to {other:x} at term {event.term}" for other in event.other_voters]


def _format_message_event(event: ElectionEvent, message: Message) -> list[str]:
    kind, sender, term = MESSAGE_TYPES[message.kind], f"{message.sender:x}", event.term
    if event.step is ElectionStep.VOTE_RECEIVED:
        return [
            f"received {kind}{' rejection' if message.reject else ''} from {sender} at term {term}",
            f"has received {event.approvals} {kind} votes and {event.rejections} vote rejections",
        ]
    if event.step is ElectionStep.HIGHER_TERM:
        return [f"[term: {term}] received a {kind} message with higher term from {sender} [term: {message.term}]"]
    if event.step is ElectionStep.HANDED_OVER:
        return [f"[term {term}] received {kind} from {sender} and starts an election to get leadership."]
    own = f"[logterm: {event.log_term}, index: {event.log_index}, vote: {event.vote:x}]"
    candidate = f"{sender} [logterm: {message.log_term}, index: {message.index}] at term {term}"
    if event.step is ElectionStep.VOTE_CAST:
        return [f"{own} cast {kind} for {candidate}"]
    if event.step is ElectionStep.VOTE_REJECTED:
        return [f"{own} rejected {kind} from {candidate}"]
    return [f"{own} ignored {kind} from {candidate}: lease is not expired (remaining ticks: {event.lease_ticks})"]


class PdConnectionLog(PeerObserver):
    def __init__(self, log: Logger, member_id: int) -> None:
        self._log = log
        self._id = f"{member_id:x}"
        # member ID -> time of the first failure or of the latest warning
        self._failing_since: dict[int, float] = {}

    def on_connected(self, attempt: PeerConnectionAttempt) -> None:
        self._failing_since.pop(attempt.member, None)
        self._log.info("peer became active", **{"peer-id": f"{attempt.member:x}"})
        self._log.warn(
            "established TCP streaming connection with remote peer", **self._stream_log_fields("writer", attempt)
        )

    def on_connection_lost(self, attempt: PeerConnectionAttempt, reason: str) -> None:
        peer = {"peer-id": f"{attempt.member:x}"}
        self._log.warn(
            "lost TCP streaming connection with remote peer", **self._stream_log_fields("reader", attempt), error=reason
        )
        self._log.warn("peer became inactive (message send to peer failed)", **peer, error=reason)

    def on_connect_failed(self, attempt: PeerConnectionAttempt, reason: str) -> None:
        now = environment.monotonic()
        if now - self._failing_since.setdefault(attempt.member, now) >= PROBE_S:
            self._failing_since[attempt.member] = now
            peer = {"round-tripper-name": "ROUND_TRIPPER_RAFT_MESSAGE", "remote-peer-id": f"{attempt.member:x}"}
            self._log.warn("prober detected unhealthy status", **peer, error=reason)

    def _stream_log_fields(self, end: str, attempt: PeerConnectionAttempt) -> dict[str, str]:
        ids = {"local-member-id": self._id, "remote-peer-id": f"{attempt.member:x}"}
        return {f"stream-{end}-type": "stream Message", **ids}
