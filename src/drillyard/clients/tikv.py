"""A minimal RawKV client that makes one attempt per call and reports its outcome.

The outcome is `OK`, `FAILED` (definitely not applied) or `UNKNOWN` (a write that may have been applied). History
checkers and probes depend on this distinction, so the client has no retries or backoff.

A region error counts as `FAILED`, because the store rejects the request before proposing it to Raft. The exceptions
are listed in `_AMBIGUOUS_ERRORS`. A write that fails with a free-text error is `UNKNOWN`.

A region error or a lost connection invalidates the cached route, so the next call looks the region up again. Scans
and range deletions proceed region by region and stop at the first failure. For transactions, see `txn`.
"""

from __future__ import annotations

import re
from bisect import bisect_right, insort
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, dial_directly
from drillyard.clients.pd import await_rpc, create_channel
from drillyard.clients.pd_group import PdClusterClient
from drillyard.clients.raw_keys import KeyspaceKeyCodec, RawKeyCodec
from drillyard.model.observation import AttemptResult as AttemptResult
from drillyard.wire import errorpb, kvrpcpb, metapb, services
from drillyard.wire.method import Method
from drillyard.wire.rpc import Channel

# After these region errors, a write may already have been proposed and may still be applied.
_AMBIGUOUS_ERRORS = ("stale_command", "region_not_found", "undetermined_result")
# Values of `CallResult.kind`. Region errors use their errorpb field names.
ERROR = "error"  # an unrecognised free-text error from the store
DISK_FULL = "disk_full"
NO_SUCH_FAMILY = "no_such_family"
API_VERSION_MISMATCH = "other_api_version"  # the store accepts only API version 2
NEEDS_KEYSPACE = "needs_keyspace"  # API version 2 rejects transactional keys that have no keyspace prefix
NO_TRANSACTIONS = "no_transactions"  # API version 1 with TTL enabled does not support transactions
KEY_TOO_LARGE = "key_too_large"
# Patterns that classify the errors that a store reports only as text.
_KINDS_BY_TEXT = (
    (re.compile(r"invalid cf name|InvalidCf|cf is deprecated|CfDeprecated"), NO_SUCH_FAMILY),
    (
        re.compile(r"Api version in request does not match.*storage: V2|storage_api_version: V2, req_api"),
        API_VERSION_MISMATCH,
    ),
    (re.compile(r"Key mode mismatched|InvalidKeyMode"), NEEDS_KEYSPACE),
    (re.compile(r"storage(?:_api_version)?: V1ttl", re.IGNORECASE), NO_TRANSACTIONS),
    (re.compile(r"max key size exceeded|Key size exceeds|KeyTooLarge", re.IGNORECASE), KEY_TOO_LARGE),
    (re.compile(r"no space left on device|disk ?(?:is )?full", re.IGNORECASE), DISK_FULL),
)
# Failures that do not invalidate the cached route.
_KEEP_ROUTE_ERRORS = {ERROR, *(kind for _, kind in _KINDS_BY_TEXT), "server_is_busy", "raft_entry_too_large"}


@dataclass(frozen=True, slots=True)
class CallResult:
    """The result of one call. `store` is the address of the last store contacted, or empty if there was none."""

    result: AttemptResult
    value: bytes | None = None
    pairs: tuple[tuple[bytes, bytes], ...] = ()
    swapped: bool = False
    previous: bytes | None = None
    region_id: int = 0
    store: str = ""
    kind: str = ""
    reason: str = ""

    @property
    def is_ok(self) -> bool:
        return self.result is AttemptResult.OK


@dataclass(frozen=True, slots=True, order=True)
class RegionRoute:
    """A cached region, with the peer that is believed to be its leader and that peer's address."""

    start: bytes
    end: bytes = field(compare=False)
    region: metapb.Region = field(compare=False)
    peer: metapb.Peer = field(compare=False)
    address: str = field(compare=False)

    def contains(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def context(self) -> kvrpcpb.Context:
        return kvrpcpb.Context(region_id=self.region.id, region_epoch=self.region.region_epoch, peer=self.peer)


class StoreChannels:
    """Sends requests to specific peers without retrying, over one connection per store."""

    def __init__(self, timeout_s: float, dial: Dial = dial_directly) -> None:
        self._timeout_s = timeout_s
        self._dial = dial
        self._channels: dict[str, Channel] = {}

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()

    async def send_once(
        self, method: Method[Any, Any], request: Any, route: RegionRoute, *, is_write: bool
    ) -> tuple[CallResult, Any | None]:
        """Send a request to the route's peer. Return the outcome and the response, which is None on failure."""
        api_version = request.context.api_version
        request.context.CopyFrom(route.context())
        request.context.api_version = api_version
        result_so_far = CallResult(AttemptResult.OK, region_id=route.region.id, store=route.address)
        lost = AttemptResult.UNKNOWN if is_write else AttemptResult.FAILED
        try:
            answer = await self._call(method, request, route.address)
        except CallFailed as failure:
            result = AttemptResult.FAILED if failure.kind == calls.REFUSED else lost
            return replace(result_so_far, result=result, kind=failure.kind, reason=failure.text), None
        if answer.HasField("region_error"):
            error: errorpb.Error = answer.region_error
            result = lost if any(map(error.HasField, _AMBIGUOUS_ERRORS)) else AttemptResult.FAILED
            return replace(
                result_so_far, result=result, kind=_region_error_kind(error), reason=_format_region_error(error)
            ), None
        if getattr(answer, "error", ""):
            return replace(
                result_so_far, result=lost, kind=classify_error_text(answer.error), reason=answer.error
            ), None
        return result_so_far, answer

    async def _call(self, method: Method[Any, Any], request: Any, address: str) -> Any:
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = create_channel(address, self._dial)
        return await await_rpc(channel.unary(method, request, timeout_s=self._timeout_s), address, self._timeout_s)


class RawClient:
    """A RawKV client for the cluster at `pd_addresses`. `dial` resolves each address before connecting.

    The client starts with API version 1. If a store requires version 2, the client switches and resends the request,
    which is safe because the rejected request had no effect. If `cluster_id` is given, other clusters are rejected.
    """

    def __init__(
        self, pd_addresses: Sequence[str], *, timeout_s: float = 5.0, dial: Dial = dial_directly, cluster_id: int = 0
    ) -> None:
        self._pd = PdClusterClient(pd_addresses, timeout_s=timeout_s, dial=dial, cluster_id=cluster_id)
        self._stores = StoreChannels(timeout_s, dial)
        self._routes: list[RegionRoute] = []
        self._keys = RawKeyCodec()

    def close(self) -> None:
        self._pd.close()
        self._stores.close()

    def cached_leader_address(self, key: bytes) -> str:
        """Return the cached address of the leader of the key's region, or an empty string if it is not cached."""
        route = self._cached_route(self._keys.to_wire(key))
        return route.address if route is not None else ""

    # --- one key -----------------------------------------------------------------------------------------------------

    async def get(self, key: bytes) -> CallResult:
        outcome, answer = await self._send_key_request(
            services.TIKV.RawGet, kvrpcpb.RawGetRequest(), key, is_write=False
        )
        return outcome if answer is None else replace(outcome, value=None if answer.not_found else answer.value)

    async def put(self, key: bytes, value: bytes) -> CallResult:
        request = kvrpcpb.RawPutRequest(value=value)
        return (await self._send_key_request(services.TIKV.RawPut, request, key, is_write=True))[0]

    async def delete(self, key: bytes) -> CallResult:
        return (await self._send_key_request(services.TIKV.RawDelete, kvrpcpb.RawDeleteRequest(), key, is_write=True))[
            0
        ]

    async def compare_and_swap(self, key: bytes, expected: bytes | None, value: bytes) -> CallResult:
        """Write `value` if the key's current value is `expected`. None means that the key must not exist."""
        request = kvrpcpb.RawCASRequest(
            value=value, previous_not_exist=expected is None, previous_value=expected or b""
        )
        outcome, answer = await self._send_key_request(services.TIKV.RawCompareAndSwap, request, key, is_write=True)
        if answer is None:
            return outcome
        previous = None if answer.previous_not_exist else answer.previous_value
        return replace(outcome, swapped=answer.succeed, previous=previous)

    async def _send_key_request(
        self, method: Method[Any, Any], request: Any, key: bytes, *, is_write: bool
    ) -> tuple[CallResult, Any | None]:
        request.key, request.context.api_version = self._keys.to_wire(key), self._keys.api_version
        outcome, answer = await self._send_to_leader(method, request, request.key, is_write=is_write)
        if self._switch_api_if_needed(outcome):
            return await self._send_key_request(method, request, key, is_write=is_write)
        return outcome, answer

    def _switch_api_if_needed(self, outcome: CallResult) -> bool:
        """Switch to API version 2 if the store requires it. Return True if the request must be resent."""
        if outcome.kind != API_VERSION_MISMATCH or isinstance(self._keys, KeyspaceKeyCodec):
            return False
        self._keys, self._routes = KeyspaceKeyCodec(), []
        return True

    # --- ranges ------------------------------------------------------------------------------------------------------

    async def scan(self, start: bytes, end: bytes, limit: int, cf: str = "") -> CallResult:
        """Read up to `limit` pairs in [start, end), region by region. An empty `end` means no upper bound."""
        outcome = await self._scan(*self._keys.range_to_wire(start, end), limit, self._column_family(cf))
        if self._switch_api_if_needed(outcome):
            return await self.scan(start, end, limit, cf)
        return replace(outcome, pairs=tuple((self._keys.from_wire(key), value) for key, value in outcome.pairs))

    def _column_family(self, cf: str) -> str:
        """Return the column family name to send. With API version 2, RawKV has a single, unnamed column family."""
        return "" if cf == "default" and isinstance(self._keys, KeyspaceKeyCodec) else cf

    async def _scan(self, start: bytes, end: bytes, limit: int, cf: str) -> CallResult:
        found: list[tuple[bytes, bytes]] = []
        key: bytes | None = start
        while True:
            assert key is not None
            request = kvrpcpb.RawScanRequest(start_key=key, end_key=end, limit=limit - len(found), cf=cf)
            request.context.api_version = self._keys.api_version
            outcome, answer = await self._send_to_leader(services.TIKV.RawScan, request, key, is_write=False)
            if answer is None:
                return replace(outcome, pairs=tuple(found))
            refused = next((pair.error for pair in answer.kvs if pair.HasField("error")), None)
            if refused is not None:
                text = refused.abort or refused.retryable or "the store rejected the scan"
                kind = classify_error_text(text)
                return replace(outcome, result=AttemptResult.FAILED, kind=kind, reason=text, pairs=tuple(found))
            found.extend((pair.key, pair.value) for pair in answer.kvs)
            key = self._next_region_start(outcome, key, end)
            if key is None or len(found) >= limit:
                return replace(outcome, pairs=tuple(found[:limit]))

    async def delete_range(self, start: bytes, end: bytes, cf: str = "") -> CallResult:
        """Delete the keys in [start, end), region by region. An empty `end` means no upper bound.

        This is not atomic. If one region fails, the keys in earlier regions stay deleted.
        """
        cf_or_none, api_version = self._column_family(cf), self._keys.api_version

        def build_request(first: bytes, last: bytes) -> kvrpcpb.RawDeleteRangeRequest:
            return kvrpcpb.RawDeleteRangeRequest(start_key=first, end_key=last, cf=cf_or_none)

        span = self._keys.range_to_wire(start, end)
        outcome = await self._delete_range_by_region(services.TIKV.RawDeleteRange, build_request, span, api_version)
        return await self.delete_range(start, end, cf) if self._switch_api_if_needed(outcome) else outcome

    async def delete_transactional_data(self) -> CallResult:
        """Delete all transactional data on an API version 2 cluster, including every keyspace and TiDB's data.

        With version 1 this does nothing, because RawKV can delete from the transactional column families directly.
        """
        outcome = CallResult(AttemptResult.OK)
        if not isinstance(self._keys, KeyspaceKeyCodec):
            return outcome

        def build_request(first: bytes, last: bytes) -> kvrpcpb.DeleteRangeRequest:
            return kvrpcpb.DeleteRangeRequest(start_key=first, end_key=last)

        versions = kvrpcpb.APIVersion
        for letter, api_version in ((b"x", versions.V2), (b"m", versions.V1), (b"t", versions.V1)):
            span = letter, letter + b"\xff" * 16
            outcome = await self._delete_range_by_region(services.TIKV.KvDeleteRange, build_request, span, api_version)
            if not outcome.is_ok:
                break
        return outcome

    async def _delete_range_by_region(
        self,
        method: Method[Any, Any],
        deletion: Callable[[bytes, bytes], Any],
        span: tuple[bytes, bytes],
        api_version: kvrpcpb.APIVersion,
    ) -> CallResult:
        key: bytes | None = span[0]
        end = span[1]
        is_first = True
        while True:
            assert key is not None
            route, refused = await self._route(key)
            if route is None:
                return refused if is_first else replace(refused, result=AttemptResult.UNKNOWN)
            edge = self._keys.from_region_key(route.end) if route.end else b""
            stop = min(end, edge) if end and edge else end or edge
            request = deletion(key, stop)
            request.context.api_version = api_version
            outcome, answer = await self._send_to_leader(method, request, key, is_write=True)
            if answer is None:
                return outcome if is_first else replace(outcome, result=AttemptResult.UNKNOWN)
            key, is_first = self._next_region_start(outcome, key, end), False
            if key is None:
                return outcome

    def _next_region_start(self, outcome: CallResult, key: bytes, end: bytes) -> bytes | None:
        """Return the start key of the next region, or None if the range is finished."""
        route = self._cached_route(key)
        if route is None or route.region.id != outcome.region_id or not route.end:
            return None
        edge = self._keys.from_region_key(route.end)
        return None if end and edge >= end else edge

    # --- routing -----------------------------------------------------------------------------------------------------

    async def _send_to_leader(
        self, method: Method[Any, Any], request: Any, key: bytes, *, is_write: bool
    ) -> tuple[CallResult, Any | None]:
        """Send a request once to the leader of the key's region. Return the outcome and, on success, the response."""
        route, refused = await self._route(key)
        if route is None:
            return refused, None
        outcome, answer = await self._stores.send_once(method, request, route, is_write=is_write)
        if not outcome.is_ok and outcome.kind not in _KEEP_ROUTE_ERRORS:
            self._routes = [old for old in self._routes if old is not route]
        return outcome, answer

    async def _route(self, key: bytes) -> tuple[RegionRoute | None, CallResult]:
        known = self._cached_route(key)
        if known is not None:
            return known, CallResult(AttemptResult.OK)
        try:
            route = await self._fetch_route(self._keys.to_region_key(key))
        except CallFailed as failure:
            return None, CallResult(AttemptResult.FAILED, kind=failure.kind, reason=failure.text)
        self._routes = [old for old in self._routes if old.region.id != route.region.id and old.start != route.start]
        insort(self._routes, route)
        return route, CallResult(AttemptResult.OK)

    async def _fetch_route(self, place: bytes) -> RegionRoute:
        found = await self._pd.region(place)
        store = await self._pd.store(found.leader.store_id)
        return RegionRoute(found.region.start_key, found.region.end_key, found.region, found.leader, store.address)

    def _cached_route(self, key: bytes) -> RegionRoute | None:
        place = self._keys.to_region_key(key)
        at = bisect_right(self._routes, place, key=lambda route: route.start)
        return self._routes[at - 1] if at and self._routes[at - 1].contains(place) else None


def _region_error_kind(error: errorpb.Error) -> str:
    return next((field.name for field, _ in error.ListFields() if field.name != "message"), "region-error")


def classify_error_text(text: str) -> str:
    return next((kind for pattern, kind in _KINDS_BY_TEXT if pattern.search(text)), ERROR)


def _format_region_error(error: errorpb.Error) -> str:
    kind = _region_error_kind(error).replace("_", " ")
    return f"{kind}: {error.message}" if error.message else kind
