"""Logs Raft elections and store-to-store connections with TiKV's messages, levels and fields."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from drillyard.emulator.host.election_log_limiter import ElectionLogLimiter
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peers import PeerConnectionAttempt, PeerObserver
from drillyard.emulator.raft.events import ElectionEvent, ElectionStep
from drillyard.emulator.raft.types import Message, MessageKind, RaftRole
from drillyard.system import environment

CONNECT_TIMEOUT_S = 5.0
MESSAGE_TYPES = {
    MessageKind.PRE_VOTE: "MsgRequestPreVote",
    MessageKind.PRE_VOTE_REPLY: "MsgRequestPreVoteResponse",
    MessageKind.VOTE: "MsgRequestVote",
    MessageKind.VOTE_REPLY: "MsgRequestVoteResponse",
    MessageKind.APPEND: "MsgAppend",
    MessageKind.APPEND_REPLY: "MsgAppendResponse",
    MessageKind.HEARTBEAT: "MsgHeartbeat",
    MessageKind.HEARTBEAT_REPLY: "MsgHeartbeatResponse",
    MessageKind.SNAPSHOT: "MsgSnapshot",
    MessageKind.TIMEOUT_NOW: "MsgTimeoutNow",
}
VOTES = {
    ElectionStep.VOTE_CAST: "cast vote for",
    ElectionStep.VOTE_REJECTED: "rejected vote from",
    ElectionStep.VOTE_IGNORED: "ignored vote from",
}
TextAndFields = tuple[str, dict[str, object]]


class RegionElectionLog:
    def __init__(self, log: Logger) -> None:
        self._log = log
        self._limit = ElectionLogLimiter(log)

    def write(self, region_id: int, event: ElectionEvent) -> None:
        if self._limit.should_log(region_id, event):
            text, fields = (
                _format_local_event(event) if event.message is None else _format_message_event(event, event.message)
            )
            write = self._log.warn if event.step is ElectionStep.QUORUM_LOST else self._log.info
            write(text, **fields, raft_id=event.node, region_id=region_id)


def _format_local_event(event: ElectionEvent) -> TextAndFields:
    if event.step is ElectionStep.NEW_ROLE:
        return f"became {event.role.value} at term {event.term}", {"term": event.term}
    if event.step is ElectionStep.STARTED:
        return "starting a new election", {"term": event.term}
    if event.step is ElectionStep.QUORUM_LOST:
        return "stepped down to follower since quorum is not active", {}
    kind = MessageKind.VOTE if event.role is RaftRole.CANDIDATE else MessageKind.PRE_VOTE
    position = {"log_index": event.log_index, "log_term": event.log_term, "term": event.term}
    return "broadcasting vote request", {"to": event.other_voters, **position, "type": MESSAGE_TYPES[kind]}


def _format_message_event(event: ElectionEvent, message: Message) -> TextAndFields:
    kind, sender, term = MESSAGE_TYPES[message.kind], message.sender, event.term
    if event.step is ElectionStep.VOTE_RECEIVED:
        votes = {"approvals": event.approvals, "rejections": event.rejections, "from": sender}
        return "received votes response", {"term": term, "type": kind, **votes, "vote": not message.reject}
    if event.step is ElectionStep.HIGHER_TERM:
        terms = {"message_term": message.term, "term": term}
        return f"received a message with higher term from {sender}", {"msg type": kind, **terms, "from": sender}
    if event.step is ElectionStep.HANDED_OVER:
        text = f"[term {term}] received MsgTimeoutNow from {sender} and starts an election to get leadership."
        return text, {"from": sender, "term": term}
    return _format_vote_event(event, message)


def _format_vote_event(event: ElectionEvent, request: Message) -> TextAndFields:
    is_ignored = event.step is ElectionStep.VOTE_IGNORED
    ending = ": lease is not expired" if is_ignored else f" at term {event.term}"
    text = (
        f"[logterm: {event.log_term}, index: {event.log_index}, vote: {event.vote}] {VOTES[event.step]} "
        f"{request.sender} [logterm: {request.log_term}, index: {request.index}]{ending}"
    )
    return text, {
        "msg type": MESSAGE_TYPES[request.kind],
        **({"remaining ticks": event.lease_ticks} if is_ignored else {}),
        "term": event.term,
        "msg_index": request.index,
        "msg_term": request.log_term,
        "from": request.sender,
        "vote": event.vote,
        "log_index": event.log_index,
        "log_term": event.log_term,
    }


class _PendingConnection(Struct):
    began: float
    logged_at: float  # when a connection timeout was last logged
    address: str = ""
    failure: str = ""  # the most recently logged error
    tries: int = 1


class StoreConnectionLog(PeerObserver):
    """Logs connection events only as often as TiKV would, although the emulator retries connections more often."""

    def __init__(self, log: Logger, store_id: int, now: Callable[[], float] = environment.monotonic) -> None:
        self._log = log
        self._store_id = store_id
        self._now = now
        self._connecting: dict[int, _PendingConnection] = {}
        self._unreachable: set[int] = set()

    def on_connecting(self, attempt: PeerConnectionAttempt) -> None:
        state = self._state(attempt.member)
        if state.address != attempt.address:
            state.address = attempt.address
            self._log.info("resolve store address ok", addr=attempt.address, store_id=attempt.member)
            self._log.info("server: new connection with tikv endpoint", store_id=attempt.member, addr=attempt.address)

    def on_connected(self, attempt: PeerConnectionAttempt) -> None:
        state = self._connecting.pop(attempt.member)
        self._unreachable.discard(attempt.member)
        self._log.info(
            "connection established",
            try_count=state.tries,
            msg_count=attempt.queued,
            cost=f"{(self._now() - state.began) * 1000:.6f}ms",
            addr=attempt.address,
            store_id=attempt.member,
        )

    def on_connection_lost(self, attempt: PeerConnectionAttempt, reason: str) -> None:
        address, store_id = attempt.address, attempt.member
        if attempt.is_timed_out:
            self._log.info(f"ipv4:{address}: Keepalive watchdog fired. Closing transport.")
        self._log.error("connection aborted", addr=address, receiver_err=reason, sink_error=reason, store_id=store_id)
        self._log.error("connection abort", addr=address, store_id=store_id)
        self._log_unreachable(store_id)

    def on_connect_failed(self, attempt: PeerConnectionAttempt, reason: str) -> None:
        state = self._state(attempt.member)
        state.tries += 1
        if reason != state.failure:
            state.failure = reason
            if attempt.address:
                self._log.info(f"subchannel {{address=ipv4:{attempt.address}}}: connect failed: {reason}")
            else:
                self._log.error(
                    "resolve store address failed", err_code="KV:Unknown", err=reason, store_id=attempt.member
                )
        if attempt.address and self._now() - state.logged_at >= CONNECT_TIMEOUT_S:
            state.logged_at = self._now()
            self._log.error("wait connect timeout", addr=attempt.address, store_id=attempt.member)
            self._log_unreachable(attempt.member)

    def _state(self, store_id: int) -> _PendingConnection:
        return self._connecting.setdefault(store_id, _PendingConnection(self._now(), self._now()))

    def _log_unreachable(self, store_id: int) -> None:
        if store_id not in self._unreachable:
            self._unreachable.add(store_id)
            self._log.info("broadcasting unreachable", unreachable_store_id=store_id, store_id=self._store_id)
