"""The store's PD client, which tracks the PD leader and retries requests until they get a response.

Requests go to the member that PD reports as its leader. If that member is unresponsive or no longer leads, the client
queries all known members in parallel until it finds the leader. Transient errors from PD's own storage are also
retried. The client gives up if PD belongs to a different cluster. Other errors in the response header are left to the
caller.

`watch` detects a leader change even when the old leader merely hangs, so that open streams can move to the new
leader.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from itertools import count
from typing import TypeVar, cast
from urllib.parse import urlsplit

from google.protobuf.message import Message
from msgspec import Struct

from drillyard.emulator.host.logs import Logger
from drillyard.wire import pdpb, services, tls
from drillyard.wire.method import Method
from drillyard.wire.rpc import Channel, RpcError, Status

RETRY_S = 0.05
FAST_RETRY_WINDOW_S = 5.0
SLOW_RETRY_S = 0.3
DISCOVER_TIMEOUT_S = 1.0
CALL_TIMEOUT_S = 3.0
WATCH_S = 1.0
LOG_EVERY_S = 2.0  # minimum interval between warnings that no leader was found
GRPC_ERROR = "KV:Pd:Grpc"

Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)


class PdClusterMismatch(Exception):
    """PD belongs to a different cluster than this store."""


class Endpoint(Struct, frozen=True):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"{'https' if tls.files_for_address(str(self)) else 'http'}://{self}"


def parse_endpoint(text: str) -> Endpoint:
    """Parse `host:port` or a URL. Raises ValueError for anything else."""
    parts = urlsplit(text if "//" in text else f"//{text}")
    if not parts.hostname or parts.port is None:
        raise ValueError(f"{text!r} is not host:port")
    return Endpoint(parts.hostname, parts.port)


class PdLeaderClient:
    def __init__(self, endpoints: Iterable[Endpoint], log: Logger) -> None:
        self.cluster_id = 0
        self.leader: Endpoint | None = None
        self.leader_changed = asyncio.Event()  # set on each change and cleared by the waiter
        self._endpoints = list(endpoints)
        self._channels: dict[Endpoint, Channel] = {}
        self._log = log
        self.on_answer: Callable[[str, float], None] = lambda method, took_s: None
        self._suspect: Endpoint | None = None  # the previous leader, if a request to it failed
        self._errors: dict[Endpoint, RpcError] = {}  # errors from the latest leader discovery
        self._logged_at = -LOG_EVERY_S
        self._answered_at = -WATCH_S
        self._leaderless_since = math.inf
        self._searched_at = 0.0
        self._foreign_ids: dict[Endpoint, int] = {}  # cluster IDs of endpoints that belong to other clusters

    async def connect(self) -> None:
        """Wait until the PD leader is known."""
        while self.leader is None and not (self._may_discover_now() and await self.discover()):  # noqa: ASYNC110  # no event
            await asyncio.sleep(RETRY_S)

    def _may_discover_now(self) -> bool:
        """True if the rate limit allows the caller to search for the PD leader now.

        Once PD has had no leader for `FAST_RETRY_WINDOW_S`, all callers share one attempt per `SLOW_RETRY_S`, which
        is real TiKV's retry rate.
        """
        now = asyncio.get_running_loop().time()
        if now - self._leaderless_since > FAST_RETRY_WINDOW_S and now - self._searched_at < SLOW_RETRY_S:
            return False
        self._searched_at = now
        return True

    async def call(
        self, method: Method[Request, Response], request: Request, on_error: Callable[[RpcError], None] | None = None
    ) -> Response:
        """Call the PD leader, retrying until it responds. The first error is logged and passed to `on_error`."""
        has_failed = False
        while True:
            await self.connect()
            leader = self.leader
            if leader is None:
                continue
            header = getattr(request, "header", None)
            if header is not None:
                header.cluster_id = self.cluster_id
            try:
                began = asyncio.get_running_loop().time()
                answer = await self.channel(leader).unary(method, request, timeout_s=CALL_TIMEOUT_S)
                self.on_answer(method.name, asyncio.get_running_loop().time() - began)
                if not _is_transient_error(answer):
                    self._answered_at = asyncio.get_running_loop().time()
                    return answer
                await asyncio.sleep(RETRY_S)
            except RpcError as error:
                if error.status is Status.FAILED_PRECONDITION and "cluster id" in error.message:
                    await self._query_leader(leader)
                    raise PdClusterMismatch(
                        self._cluster_mismatch_message(leader) if leader in self._foreign_ids else error.message
                    ) from error
                if error.status in (Status.UNIMPLEMENTED, Status.INVALID_ARGUMENT):
                    raise
                if not has_failed:
                    has_failed = True
                    self._log.error("request failed, retry", err_code=GRPC_ERROR, err=error)
                    if on_error is not None:
                        on_error(error)
                self.invalidate_leader(leader)
                await asyncio.sleep(RETRY_S)

    async def call_once(
        self, method: Method[Request, Response], request: Request, on_error: Callable[[str], None] | None = None
    ) -> Response | None:
        """Call the PD leader once. Return None if the call fails or the response contains an error.

        Use this for requests that will be repeated anyway. If `on_error` is given, it replaces the default error
        logging.
        """
        leader = self.leader
        if leader is None:
            if on_error is not None:
                on_error("no PD leader is known")
            return None
        header: pdpb.RequestHeader = getattr(request, "header")  # noqa: B009  # every request to PD has one
        header.cluster_id = self.cluster_id
        try:
            began = asyncio.get_running_loop().time()
            answer = await self.channel(leader).unary(method, request, timeout_s=CALL_TIMEOUT_S)
            self.on_answer(method.name, asyncio.get_running_loop().time() - began)
            error = header_error(answer)
            reason = error.message if error is not None else ""
        except RpcError as failure:
            reason = str(failure)
        if reason and on_error is not None:
            on_error(reason)
        elif reason:
            self._log.error("request failed", err_code=GRPC_ERROR, err=f"{method.name}: {reason}")
        return None if reason else answer

    async def latest_ts(self) -> int:
        """Fetch a new timestamp from PD's TSO service, retrying until it succeeds."""
        while True:
            await self.connect()
            leader = self.leader
            if leader is None:
                continue
            try:
                async with asyncio.timeout(CALL_TIMEOUT_S), self.channel(leader).open(services.PD.Tso) as stream:
                    await stream.send(pdpb.TsoRequest(header=pdpb.RequestHeader(cluster_id=self.cluster_id), count=1))
                    answer = await stream.recv()
                if answer is not None and answer.timestamp.physical:
                    return int(answer.timestamp.physical << 18 | answer.timestamp.logical)
            except (RpcError, TimeoutError):
                self._log.info("TSO stream is closed, reconnect to PD")
                self.invalidate_leader(leader)
            await asyncio.sleep(RETRY_S)

    def channel(self, endpoint: Endpoint) -> Channel:
        if endpoint not in self._channels:
            self._channels[endpoint] = Channel(endpoint.host, endpoint.port)
        return self._channels[endpoint]

    def invalidate_leader(self, leader: Endpoint) -> None:
        """Forget a cached leader that failed a request, so that the next call runs leader discovery."""
        if self.leader == leader:
            self.leader = None
            self._suspect = leader

    async def watch(self) -> None:
        """Poll for PD leader changes until cancelled.

        A poll is skipped if the leader has just served a request. Otherwise one follower is queried, round-robin,
        because followers still respond when the leader hangs. All members are queried only if that follower does not
        confirm the cached leader.
        """
        for turn in count():
            await asyncio.sleep(WATCH_S)
            if asyncio.get_running_loop().time() - self._answered_at < WATCH_S:
                continue
            others = [endpoint for endpoint in self._endpoints if endpoint != self.leader]
            if not others or await self._query_leader(others[turn % len(others)]) != self.leader:
                await self.discover()

    async def discover(self) -> bool:
        """Query every known PD member for the leader. Return True if a leader was found."""
        asked = [asyncio.create_task(self._query_leader(endpoint)) for endpoint in self._endpoints]
        leaders: list[Endpoint] = []
        self._foreign_ids.clear()
        self._errors.clear()
        try:
            for answer in asyncio.as_completed(asked):
                named = await answer
                if named is None:
                    continue
                leaders.append(named)
                if named not in (self._suspect, self.leader) or len(leaders) * 2 > len(asked):
                    break
        finally:
            for task in asked:
                task.cancel()
        if not leaders:
            if len(self._foreign_ids) * 2 > len(self._endpoints):
                raise PdClusterMismatch(self._cluster_mismatch_message(next(iter(self._foreign_ids))))
            self._log_no_leader()
            self._leaderless_since = min(self._leaderless_since, asyncio.get_running_loop().time())
            return False
        self._leaderless_since = math.inf
        self._set_leader(leaders[-1])
        return True

    def _cluster_mismatch_message(self, endpoint: Endpoint) -> str:
        """Return the message that real TiKV exits with when PD's cluster ID has changed."""
        return f"{endpoint.url} no longer belongs to cluster {self.cluster_id}, it is in {self._foreign_ids[endpoint]}"

    def _log_no_leader(self) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._logged_at < LOG_EVERY_S:
            return
        self._logged_at = now
        for endpoint, error in self._errors.items():
            self._log.info("connecting to PD endpoint", endpoints=endpoint.url)
            if self.cluster_id:
                self._log.error("connect failed", error=error, endpoints=endpoint.url)
            else:
                self._log.info("PD failed to respond", err=error, endpoints=endpoint.url)
        reason = f"failed to connect to PD: no leader is known at {','.join(map(str, self._endpoints))}"
        if self.cluster_id:
            self._log.warn("failed to update PD client", error=reason)
        else:
            self._log.warn("validate PD endpoints failed", err=reason)

    def _set_leader(self, leader: Endpoint) -> None:
        if leader == self.leader:
            return
        if leader != self._suspect or self.leader is not None:
            self._log.info("connected to PD member", endpoints=leader.url)
            if (before := self.leader or self._suspect) is not None:
                self._log.info("update pd client", via="", leader=leader.url, prev_via="", prev_leader=before.url)
        self.leader = leader
        self._suspect = None
        self.leader_changed.set()

    async def _query_leader(self, endpoint: Endpoint) -> Endpoint | None:
        request = pdpb.GetMembersRequest()
        try:
            answer = await self.channel(endpoint).unary(services.PD.GetMembers, request, timeout_s=DISCOVER_TIMEOUT_S)
        except RpcError as error:
            self._errors[endpoint] = error
            return None
        return self._handle_members_response(endpoint, answer)

    def _handle_members_response(self, asked: Endpoint, answer: pdpb.GetMembersResponse) -> Endpoint | None:
        if not answer.header.cluster_id or not answer.leader.client_urls:
            return None
        if self.cluster_id and answer.header.cluster_id != self.cluster_id:
            self._foreign_ids[asked] = answer.header.cluster_id  # another cluster may have reused the port
            return None
        if not self.cluster_id:
            self.cluster_id = answer.header.cluster_id
            self._log.info("connect to PD cluster", cluster_id=self.cluster_id)
        for member in answer.members:
            for url in member.client_urls:
                endpoint = parse_endpoint(url)
                if endpoint not in self._endpoints:
                    self._endpoints.append(endpoint)
        return parse_endpoint(answer.leader.client_urls[0])

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()


def _is_transient_error(answer: Message) -> bool:
    """True if the response is a retryable error from PD's etcd, such as a conflict between two bootstraps."""
    error = header_error(answer)
    return error is not None and error.type == pdpb.ErrorType.UNKNOWN and error.message.startswith("[PD:etcd:")


def header_error(answer: Message) -> pdpb.Error | None:
    """Return the error in a PD response header, or None if there is no error."""
    header = cast(pdpb.ResponseHeader, getattr(answer, "header"))  # noqa: B009  # all PD responses have one
    return header.error if header.HasField("error") and header.error.type != pdpb.ErrorType.OK else None
