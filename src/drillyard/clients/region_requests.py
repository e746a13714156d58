"""Send requests to region leaders, and distinguish definite failures from unknown outcomes.

A failed request raises `RequestNotApplied` if it definitely had no effect, and `RequestMaybeApplied` if it may have
been applied or may be applied later. The request's `RequestEffect` determines which failures are retried until the
deadline. A write that may have been applied is retried only if it is idempotent.

A region error means that the store rejected the request before proposing it to Raft, except for the errors in
`_AMBIGUOUS_ERRORS`. Region errors also update the region cache, so that the next attempt is rerouted. If a region
stays unavailable, `region_outages` slows down the retries of single-key requests.

Key errors, such as lock conflicts, are returned in the response for the caller to handle.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Any

from drillyard.clients import calls
from drillyard.clients.batch_commands import CommandStreamPool
from drillyard.clients.calls import CallFailed, Dial, OnCall, dial_directly, ignore_call
from drillyard.clients.pd_group import PdClusterClient
from drillyard.clients.region_cache import RegionRouteCache, no_encoding
from drillyard.clients.region_outages import RegionOutages, Subject
from drillyard.clients.tikv import RegionRoute
from drillyard.wire import errorpb, kvrpcpb
from drillyard.wire import keys as codec

_AMBIGUOUS_ERRORS = frozenset({"stale_command", "region_not_found", "undetermined_result"})
_KEEP_ROUTE_ERRORS = frozenset(  # errors that do not invalidate the cached route
    {"server_is_busy", "max_timestamp_not_synced", "read_index_not_ready", "disk_full", "proposal_in_merging_mode"}
)
ENTRY_TOO_LARGE = "raft_entry_too_large"
_PERMANENT_ERRORS = frozenset({ENTRY_TOO_LARGE, "flashback_in_progress"})
# Timeout per attempt for retryable requests. A store that is silent for this long may no longer be the leader.
ATTEMPT_TIMEOUT_S = 1.0
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.005, 0.1


class RequestEffect(Enum):
    READ = "read"
    WRITE = "write"  # retried only if it was definitely not applied
    IDEMPOTENT = "idempotent"  # a write that is safe to apply twice, such as a transaction command


class RequestNotApplied(CallFailed):
    """The request failed and definitely had no effect."""

    is_final = False  # true if a retry would fail in the same way


class RequestMaybeApplied(CallFailed):
    """The outcome is unknown. The request may have been applied, or may be applied later."""


class RetryBackoff:
    """Exponential backoff with a deadline. The first retry is immediate."""

    def __init__(self, until: float) -> None:
        self._until = until
        self._next_s = 0.0

    async def wait(self) -> bool:
        """Sleep before the next retry. Return False without sleeping if the delay would reach the deadline."""
        if asyncio.get_running_loop().time() + self._next_s >= self._until:
            return False
        await asyncio.sleep(self._next_s)
        self._next_s = min(max(2 * self._next_s, FIRST_PAUSE_S), LONGEST_PAUSE_S)
        return True


class RegionRequestSender:
    """Routes requests to region leaders and retries them where that is safe.

    `encode` converts keys to the form used in region boundaries. `patience_s` is the timeout per attempt for
    retryable requests.
    """

    def __init__(
        self,
        pd_addresses: Sequence[str],
        *,
        dial: Dial = dial_directly,
        encode: Callable[[bytes], bytes] = no_encoding,
        cluster_id: int = 0,
        patience_s: float = ATTEMPT_TIMEOUT_S,
        on_call: OnCall = ignore_call,
    ) -> None:
        self._on_call = on_call
        self.pd = PdClusterClient(pd_addresses, dial=dial, cluster_id=cluster_id)
        self.regions = RegionRouteCache(self.pd, encode)
        self._streams = CommandStreamPool(dial)
        self._outages = RegionOutages()
        self._patience_s = patience_s
        self._api_version = kvrpcpb.APIVersion.V1

    def use_api_v2(self) -> None:
        """Switch to API version 2. The caller must prefix each key with its keyspace."""
        self._api_version = kvrpcpb.APIVersion.V2
        self.regions = RegionRouteCache(self.pd, codec.encode)

    def close(self) -> None:
        self._streams.close()
        self.pd.close()

    def reconnect(self, address: str) -> None:
        """Drop the connections to a member, so that the next request resolves its address again."""
        self._streams.reconnect(address)
        self.pd.reconnect(address)

    async def send(
        self, key: bytes, command: str, request: Any, until: float, effect: RequestEffect = RequestEffect.READ
    ) -> Any:
        """Send a request to the leader of the key's region. `until` is the deadline in event loop time."""
        pauses, worst = RetryBackoff(until), None
        while True:
            route = None
            try:
                route = await self.find_route(key)
                return await self.send_once(route, command, request, until, effect)
            except (RequestNotApplied, RequestMaybeApplied) as failure:
                worst = _combine_failures(worst, failure)
                if not _is_retryable(failure, effect) or not await pauses.wait():
                    raise worst from None
                if route is not None and not await self._outages.wait_for_turn(_outage_subject(route, effect), until):
                    raise worst from None

    async def send_per_region(
        self,
        keys: Iterable[bytes],
        command: str,
        request_for: Callable[[list[bytes]], Any],
        until: float,
        effect: RequestEffect = RequestEffect.READ,
    ) -> list[Any]:
        """Group the keys by region, send one request per region concurrently, and return the responses.

        If a request fails, its keys are regrouped and retried.
        """
        pauses, worst, left = RetryBackoff(until), None, list(keys)
        answers: list[Any] = []
        while True:
            groups, failure = await self._group_by_region(left)
            attempts = (self.send_once(route, command, request_for(some), until, effect) for route, some in groups)
            results = await asyncio.gather(*attempts, return_exceptions=True)
            left = left if failure is not None else []
            for (_, some), result in zip(groups, results, strict=True):
                if isinstance(result, RequestNotApplied | RequestMaybeApplied):
                    failure = _combine_failures(failure, result)
                    left += some
                elif isinstance(result, BaseException):
                    raise result
                else:
                    answers.append(result)
            if failure is None:
                return answers
            worst = _combine_failures(worst, failure)
            if not _is_retryable(failure, effect) or not await pauses.wait():
                raise worst from None

    async def _group_by_region(
        self, keys: list[bytes]
    ) -> tuple[list[tuple[RegionRoute, list[bytes]]], RequestNotApplied | RequestMaybeApplied | None]:
        try:
            return await self.regions.group_by_region(keys), None
        except CallFailed as failure:
            return [], RequestNotApplied(failure.kind, failure.text)

    async def find_route(self, key: bytes) -> RegionRoute:
        try:
            return await self.regions.find(key)
        except CallFailed as failure:
            raise RequestNotApplied(failure.kind, failure.text) from failure

    async def send_once(
        self, route: RegionRoute, command: str, request: Any, until: float, effect: RequestEffect = RequestEffect.READ
    ) -> Any:
        """Send a request to the region peer in `route`, without retrying."""
        now = asyncio.get_running_loop().time
        if (began := now()) >= until:
            raise RequestNotApplied(
                calls.TIMED_OUT, f"the deadline expired before the request to {route.address} was sent"
            )
        context = request.context
        context.region_id, context.api_version = route.region.id, self._api_version
        context.region_epoch.CopyFrom(route.region.region_epoch)
        context.peer.CopyFrom(route.peer)
        if effect is not RequestEffect.WRITE:
            until = min(until, began + self._patience_s)
        try:
            answer = await self._streams.send(route.address, command, request, until)
        except CallFailed as failure:
            self._on_call(route.address, now() - began, failure)
            self.regions.invalidate(route)
            if failure.kind == calls.REFUSED:
                self._outages.record_failure(_outage_subject(route, effect))
            is_certain = effect is RequestEffect.READ or failure.kind == calls.REFUSED
            raise (RequestNotApplied if is_certain else RequestMaybeApplied)(failure.kind, failure.text) from failure
        took_s = now() - began
        if answer.HasField("region_error"):
            try:
                await self._raise_region_error(route, answer.region_error, effect)
            except CallFailed as refusal:
                self._on_call(route.address, took_s, refusal)
                raise
        self._outages.record_success(_outage_subject(route, effect))
        self._on_call(route.address, took_s, None)
        return answer

    async def _raise_region_error(self, route: RegionRoute, error: errorpb.Error, effect: RequestEffect) -> None:
        kind = next((field.name for field, _ in error.ListFields() if field.name != "message"), "region_error")
        if kind == "disk_full" or (kind == "not_leader" and not error.not_leader.leader.id):
            self._outages.record_failure(_outage_subject(route, effect))
        if kind == "not_leader" and error.not_leader.leader.id:
            self._outages.record_leader(_outage_subject(route, effect))
            try:
                await self.regions.update_leader(route, error.not_leader.leader)
            except CallFailed:
                self.regions.invalidate(route)
        elif kind not in _KEEP_ROUTE_ERRORS:
            self.regions.invalidate(route, keeps_address=kind == "not_leader")
        text = f"{route.address}: {kind.replace('_', ' ')}" + (f" ({error.message})" if error.message else "")
        if effect is not RequestEffect.READ and kind in _AMBIGUOUS_ERRORS:
            raise RequestMaybeApplied(kind, text)
        failure = RequestNotApplied(kind, text)
        failure.is_final = kind in _PERMANENT_ERRORS
        raise failure


def _outage_subject(route: RegionRoute, effect: RequestEffect) -> Subject:
    return route.region.id, effect is RequestEffect.READ


def _is_retryable(failure: RequestNotApplied | RequestMaybeApplied, effect: RequestEffect) -> bool:
    if isinstance(failure, RequestMaybeApplied):
        return effect is RequestEffect.IDEMPOTENT
    return not failure.is_final


def _combine_failures(
    one: RequestNotApplied | RequestMaybeApplied | None, other: RequestNotApplied | RequestMaybeApplied
) -> RequestNotApplied | RequestMaybeApplied:
    """Combine the failures of two attempts. If either outcome is unknown, the overall outcome is unknown."""
    return one if isinstance(one, RequestMaybeApplied) and not isinstance(other, RequestMaybeApplied) else other
