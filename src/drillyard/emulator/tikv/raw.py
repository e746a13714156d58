"""The RawKV API: key-value operations without transactions. See `api_version` for the API version rules.

- Every request is limited to one region, at the epoch that the client specifies. A scan must start within the region
  or on its boundary, and stops at the opposite boundary. Keys outside the region are rejected, as are range deletions
  that extend beyond it. As in TiKV, this error is not retryable for commands that read the key.
- A write returns after it has been committed and applied. A read returns after leadership has been confirmed.
- Keys are limited to 8 KiB, and a command must fit in one log entry. As in TiKV, a client may use the `lock` or
  `write` column family instead of `default`, although transactions keep their records there.
- With `storage.enable-ttl`, every value includes its expiry time, and expired values are hidden even before they are
  deleted. Each read request checks the clock once. Without this setting, requests with a TTL are rejected.
- Errors use the same text and response field as in TiKV.
- Long scans read a storage snapshot in batches, and let other tasks run between batches.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Any, Protocol, TypeVar

from msgspec import Struct

from drillyard.emulator.host.storage import StorageSnapshot
from drillyard.emulator.store import expiry
from drillyard.emulator.store.checksum import Crc64
from drillyard.emulator.store.commands import (
    CompareAndSwap,
    Delete,
    DeleteRange,
    Put,
    SwapResult,
    TtlContext,
    Write,
    WriteApplied,
)
from drillyard.emulator.store.error_texts import engine_error, key_outside_region_error
from drillyard.emulator.store.errors import KeyNotInRegion, RegionNotFound
from drillyard.emulator.store.messages import Outcome, ReadPermit
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import FAMILY_NAMES, ColumnFamily, Span
from drillyard.emulator.tikv.api_version import ApiVersion, KeyRange, VersionMismatch
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.heartbeats import TrafficCounters
from drillyard.emulator.tikv.records import data_range, from_storage_key, pack_error, to_storage_key
from drillyard.emulator.tikv.region_access import (
    MAX_KEY_BYTES,
    MAX_RESPONSE_BYTES,
    RegionAccess,
    RegionRequestError,
    outcome_to_exception,
)
from drillyard.wire import errorpb, kvrpcpb

FIRST_SLICE_PAIRS = 16
SLICE_PAIRS = 256
SLICE_BYTES = 1 << 20
CHECKSUM_SLICE_BYTES = 32 << 10

Value = TypeVar("Value")
Pairs = list[tuple[bytes, bytes]]
Reply = Callable[[list[Any]], None]


class InvalidRequest(Exception):
    """A request that no store could serve. The message goes in the response's `error` field.

    Responses that list key-value pairs have no such field. They contain the error in place of a pair, in Rust's Debug
    format (the attribute `shown`).
    """

    def __init__(self, text: str, shown: str = "") -> None:
        super().__init__(text)
        self.shown = f"Error({shown})" if shown else f'Error(Other("{text}"))'


class _HasErrors(Protocol):
    """A response that has `error` and `region_error` fields."""

    error: str

    @property
    def region_error(self) -> errorpb.Error: ...


class _HasColumnFamily(Protocol):
    """A request that specifies a column family."""

    @property
    def context(self) -> kvrpcpb.Context: ...
    @property
    def cf(self) -> str: ...


class _CaptureErrors:
    """Context manager that catches `RegionRequestError` and `InvalidRequest` and stores the error in the response."""

    __slots__ = ("_answer",)

    def __init__(self, answer: _HasErrors) -> None:
        self._answer = answer

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if isinstance(error, RegionRequestError):
            self._answer.region_error.CopyFrom(error.error)
        elif isinstance(error, InvalidRequest):
            self._answer.error = str(error)
        else:
            return False
        return True


class _ScanOptions(Struct, frozen=True):
    """The key range and options of a raw scan."""

    start: bytes
    end: bytes
    limit: int
    reverse: bool
    key_only: bool
    family: ColumnFamily
    now_s: int


class _Checksum:
    """A running checksum over key-value pairs, independent of their order."""

    def __init__(self) -> None:
        self.value = self.pairs = self.size = 0

    def add(self, crc: int, size: int) -> None:
        self.value ^= crc
        self.pairs += 1
        self.size += size


class RawKv:
    """Handlers for RawKV requests.

    `clock` returns the Unix time in seconds and enables TTL support. Without it, values are stored with no expiry
    time.
    """

    def __init__(
        self,
        engine: Engine,
        access: RegionAccess,
        traffic: TrafficCounters,
        clock: Callable[[], int] | None = None,
        version: ApiVersion = ApiVersion.V1,
    ) -> None:
        self._version = version
        self._engine = engine
        self._access = access
        self._traffic = traffic
        self._clock = clock
        self._is_v2 = version is ApiVersion.V2
        self._cluster_ids = (0, engine.identity.cluster_id)

    # ---- reading ----

    async def get(self, request: kvrpcpb.RawGetRequest) -> kvrpcpb.RawGetResponse:
        answer = kvrpcpb.RawGetResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_get", [request.key])
            key = self._version.encode_raw_key(request.key)
            value = await self._access.read(request.context, lambda region: self._get(region, key, family))
            answer.not_found = value is None
            answer.value = value or b""
        return answer

    async def batch_get(self, request: kvrpcpb.RawBatchGetRequest) -> kvrpcpb.RawBatchGetResponse:
        answer = kvrpcpb.RawBatchGetResponse()
        try:
            family = self._validate_request(request, "raw_batch_get", request.keys)
            async with self._access.open_snapshot(request.context) as (region, view):
                size, now_s = 0, self._now_s()
                for number, key in enumerate(request.keys):
                    place = self._version.encode_raw_key(key)
                    if not region.has_key(place):
                        answer.pairs.add().error.abort = _key_not_in_region_error(place, region).shown
                        continue
                    value = self._unpack_if_unexpired(view.get(to_storage_key(place, family)), now_s)
                    if value is not None:
                        size += len(key) + len(value)
                        check_response_size(size)
                        answer.pairs.add(key=key, value=value)
                        self._count_read(1, len(key) + len(value))
                    if number % SLICE_PAIRS == SLICE_PAIRS - 1:
                        await asyncio.sleep(0)
        except RegionRequestError as rejected:
            del answer.pairs[:]
            answer.region_error.CopyFrom(rejected.error)
        except InvalidRequest as refused:
            del answer.pairs[:]
            answer.pairs.add().error.abort = refused.shown
        return answer

    async def scan(self, request: kvrpcpb.RawScanRequest) -> kvrpcpb.RawScanResponse:
        answer = kvrpcpb.RawScanResponse()
        try:
            family = self._validate_request(request, "raw_scan", ranges=[(request.start_key, request.end_key)])
            start, end = (
                self._version.encode_range_bound(request.start_key),
                self._version.encode_range_bound(request.end_key),
            )
            if request.reverse:  # in a reverse scan, start_key is the exclusive upper bound
                start, end = end, start
            wanted = _ScanOptions(start, end, request.limit, request.reverse, request.key_only, family, self._now_s())
            span = Span(start, end, family)
            async with self._access.open_snapshot(request.context, span, reverse=request.reverse) as (region, view):
                add = answer.kvs.add  # cached, because the lookup costs a third as much as adding a pair
                for key, value in await self._scan(view, region, wanted):
                    add(key=key, value=value)
        except RegionRequestError as rejected:
            answer.region_error.CopyFrom(rejected.error)
        except InvalidRequest as refused:
            answer.kvs.add().error.abort = refused.shown
        return answer

    async def batch_scan(self, request: kvrpcpb.RawBatchScanRequest) -> kvrpcpb.RawBatchScanResponse:
        answer = kvrpcpb.RawBatchScanResponse()
        try:
            asked = [(part.start_key, part.end_key) for part in request.ranges]
            family = self._validate_request(request, "raw_batch_scan", ranges=asked)
            ranges = [
                (self._version.encode_range_bound(start), self._version.encode_range_bound(end))
                for start, end in batch_scan_ranges(request)
            ]
            span = Span(b"", b"", family)
            async with self._access.open_snapshot(request.context, span, reverse=request.reverse) as (region, view):
                size, now_s, add = 0, self._now_s(), answer.kvs.add
                for start, end in ranges:
                    wanted = _ScanOptions(
                        start, end, request.each_limit, request.reverse, request.key_only, family, now_s
                    )
                    for key, value in await self._scan(view, region, wanted):
                        size += len(key) + len(value)
                        check_response_size(size)
                        add(key=key, value=value)
        except RegionRequestError as rejected:
            answer.region_error.CopyFrom(rejected.error)
        except InvalidRequest as refused:
            del answer.kvs[:]
            answer.kvs.add().error.abort = refused.shown
        return answer

    async def key_ttl(self, request: kvrpcpb.RawGetKeyTTLRequest) -> kvrpcpb.RawGetKeyTTLResponse:
        answer = kvrpcpb.RawGetKeyTTLResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_get_key_ttl", [request.key])
            key = self._version.encode_raw_key(request.key)
            if self._clock is None:
                raise InvalidRequest("get ttl on non-ttl store")
            packed = await self._access.read(
                request.context, lambda region: self._read_stored_value(region, key, family)
            )
            now_s = self._now_s()
            answer.not_found = self._unpack_if_unexpired(packed, now_s) is None
            if packed is not None and not answer.not_found:
                expires_s = expiry.unpack(packed).expires_s
                answer.ttl = expires_s - now_s if expires_s else 0
        return answer

    async def checksum(self, request: kvrpcpb.RawChecksumRequest) -> kvrpcpb.RawChecksumResponse:
        answer = kvrpcpb.RawChecksumResponse()
        with _CaptureErrors(answer):
            if request.algorithm != kvrpcpb.ChecksumAlgorithm.Crc64_Xor:
                raise InvalidRequest(f"unknown checksum algorithm {request.algorithm}")
            asked = [(part.start_key, part.end_key) for part in request.ranges]
            self._check_version(request.context, "raw_checksum", ranges=asked)
            async with self._access.open_snapshot(request.context) as (region, view):
                sum_ = _Checksum()
                for start, end in asked:
                    low, high = self._version.encode_range_bound(start), self._version.encode_range_bound(end)
                    check_scan_start(low, region)
                    span = Span(*region.clip_range(low, high))
                    if not span.end or span.start < span.end:
                        await self._checksum_span(view, span, sum_)
            answer.checksum, answer.total_kvs, answer.total_bytes = sum_.value, sum_.pairs, sum_.size
        return answer

    async def _checksum_span(self, view: StorageSnapshot, span: Span, sum_: _Checksum) -> None:
        now_s, until_pause = self._now_s(), CHECKSUM_SLICE_BYTES
        for place, packed in view.walk(*data_range(span)):
            value = self._unpack_if_unexpired(packed, now_s)
            if value is None:
                continue
            crc, data = Crc64(), self._version.decode_raw_key(from_storage_key(place)) + value
            for start in range(0, len(data), CHECKSUM_SLICE_BYTES):
                piece = data[start : start + CHECKSUM_SLICE_BYTES]
                crc.update(piece)
                until_pause -= len(piece)
                if until_pause <= 0:
                    until_pause = CHECKSUM_SLICE_BYTES
                    await asyncio.sleep(0)
            sum_.add(crc.value, len(data))
            self._count_read(1, len(data))

    def _get(self, region: Region, key: bytes, family: ColumnFamily) -> bytes | None:
        return self._unpack_if_unexpired(self._read_stored_value(region, key, family), self._now_s())

    def _read_stored_value(self, region: Region, key: bytes, family: ColumnFamily) -> bytes | None:
        if not region.has_key(key):
            raise _key_not_in_region_error(key, region)
        packed = self._engine.storage.get(to_storage_key(key, family))
        self._count_read(1, len(key) + len(packed or b""))
        return packed

    def _validate_request(
        self, request: _HasColumnFamily, command: str, keys: Iterable[bytes] = (), ranges: Iterable[KeyRange] = ()
    ) -> ColumnFamily:
        if request.context.api_version or self._is_v2:
            self._check_version(request.context, command, keys, ranges)
        if self._is_v2 and request.cf:
            raise InvalidRequest(
                f"cf is deprecated in API V2, cf name: {request.cf}", f"CfDeprecated({json.dumps(request.cf)})"
            )
        return parse_column_family(request.cf)

    def _check_version(
        self, context: kvrpcpb.Context, command: str, keys: Iterable[bytes] = (), ranges: Iterable[KeyRange] = ()
    ) -> None:
        try:
            self._version.check_raw(context, command, keys, ranges)
        except VersionMismatch as mismatch:
            raise InvalidRequest(str(mismatch), mismatch.shown) from None

    def _now_s(self) -> int:
        return 0 if self._clock is None else self._clock()

    def _unpack_if_unexpired(self, packed: bytes | None, now_s: int) -> bytes | None:
        """Return the user value without its expiry time, or None if the value is missing or expired."""
        if self._clock is None:
            return packed
        try:
            return expiry.unexpired_value(packed, now_s)
        except ValueError as error:
            raise InvalidRequest(str(error)) from error

    def _pack_value(self, value: bytes, ttl_s: int) -> bytes:
        return value if self._clock is None else expiry.pack(value, expiry.expiry_time(ttl_s, self._clock()))

    def _check_ttl(self, *ttls: int) -> None:
        if self._clock is None and any(ttls):
            raise InvalidRequest("ttl is not enabled, but get put request with ttl", "TtlNotEnabled")

    async def _scan(self, view: StorageSnapshot, region: Region, wanted: _ScanOptions) -> Pairs:
        check_scan_start(wanted.end if wanted.reverse else wanted.start, region)
        if wanted.reverse and not wanted.end:
            return []  # no key sorts before the empty key
        start, end = region.clip_range(wanted.start, wanted.end)
        if end and start >= end:
            return []
        low, high = data_range(Span(start, end, wanted.family))
        found: Pairs = []
        total = 0
        slice_pairs = FIRST_SLICE_PAIRS  # start small, until the size of the pairs is known
        while len(found) < wanted.limit:
            asked = min(slice_pairs, wanted.limit - len(found))
            is_bare = wanted.key_only and self._clock is None
            pairs = view.scan(low, high, asked, reverse=wanted.reverse, keys_only=is_bare)
            size, before = 0, (len(found), total)
            for place, packed in pairs:
                size += len(place) + len(packed)
                value = self._unpack_if_unexpired(packed, wanted.now_s)
                if value is not None:
                    key, value = (
                        self._version.decode_raw_key(from_storage_key(place)),
                        b"" if wanted.key_only else value,
                    )
                    found.append((key, value))
                    total += len(key) + len(value)
            self._count_read(len(found) - before[0], total - before[1])
            check_response_size(total)
            if len(pairs) < asked:
                break
            slice_pairs = max(1, min(SLICE_PAIRS, SLICE_BYTES * asked // max(size, 1)))
            if wanted.reverse:
                high = pairs[-1][0]
            else:
                low = pairs[-1][0] + b"\0"
            await asyncio.sleep(0)
        return found

    def _count_read(self, keys: int, size: int) -> None:
        self._traffic.keys_read += keys
        self._traffic.bytes_read += size

    # ---- writing ----

    async def put(self, request: kvrpcpb.RawPutRequest) -> kvrpcpb.RawPutResponse:
        answer = kvrpcpb.RawPutResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_put", [request.key])
            check_key_sizes(request.key)
            self._check_ttl(request.ttl)
            value = self._pack_value(request.value, request.ttl)
            await self._write(request.context, Write((Put(self._version.encode_raw_key(request.key), value, family),)))
        return answer

    async def batch_put(self, request: kvrpcpb.RawBatchPutRequest) -> kvrpcpb.RawBatchPutResponse:
        answer = kvrpcpb.RawBatchPutResponse()
        with _CaptureErrors(answer):
            names = [pair.key for pair in request.pairs]
            family = self._validate_request(request, "raw_batch_put", names)
            check_key_sizes(*names)
            self._check_ttl(*request.ttls)
            ttls = batch_put_ttls(request)
            puts = (
                Put(self._version.encode_raw_key(pair.key), self._pack_value(pair.value, ttl_s), family)
                for pair, ttl_s in zip(request.pairs, ttls, strict=True)
            )
            await self._write(request.context, Write(tuple(puts)))
        return answer

    async def delete(self, request: kvrpcpb.RawDeleteRequest) -> kvrpcpb.RawDeleteResponse:
        answer = kvrpcpb.RawDeleteResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_delete", [request.key])
            check_key_sizes(request.key)
            await self._write(request.context, Write((Delete(self._version.encode_raw_key(request.key), family),)))
        return answer

    async def batch_delete(self, request: kvrpcpb.RawBatchDeleteRequest) -> kvrpcpb.RawBatchDeleteResponse:
        answer = kvrpcpb.RawBatchDeleteResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_batch_delete", request.keys)
            check_key_sizes(*request.keys)
            deletions = (Delete(self._version.encode_raw_key(key), family) for key in request.keys)
            await self._write(request.context, Write(tuple(deletions)))
        return answer

    async def delete_range(self, request: kvrpcpb.RawDeleteRangeRequest) -> kvrpcpb.RawDeleteRangeResponse:
        answer = kvrpcpb.RawDeleteRangeResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_delete_range", ranges=[(request.start_key, request.end_key)])
            check_key_sizes(request.start_key, request.end_key)
            if request.end_key and request.start_key >= request.end_key:
                raise RegionRequestError(
                    errorpb.Error(message=f"invalid delete range command, {_format_range(request)}")
                )
            start, end = (
                self._version.encode_range_bound(request.start_key),
                self._version.encode_range_bound(request.end_key),
            )
            self._access.check_range_end(request.context, end)
            await self._write(request.context, Write((DeleteRange(start, end, family),)))
        return answer

    async def compare_and_swap(self, request: kvrpcpb.RawCASRequest) -> kvrpcpb.RawCASResponse:
        answer = kvrpcpb.RawCASResponse()
        with _CaptureErrors(answer):
            family = self._validate_request(request, "raw_compare_and_swap", [request.key])
            self._check_ttl(request.ttl)
            expected = None if request.previous_not_exist else request.previous_value
            lifetime = None
            if self._clock is not None:
                now_s = self._clock()
                lifetime = TtlContext(now_s, expiry.expiry_time(request.ttl, now_s))
            swap = CompareAndSwap(self._version.encode_raw_key(request.key), expected, request.value, family, lifetime)
            outcome = await self._write(request.context, swap)
            assert isinstance(outcome, SwapResult)
            answer.succeed = outcome.succeeded
            answer.previous_not_exist = outcome.previous is None
            answer.previous_value = outcome.previous or b""
        return answer

    async def _write(self, context: kvrpcpb.Context, command: Write | CompareAndSwap) -> WriteApplied | SwapResult:
        if isinstance(command, Write) and not command.mutations:
            raise InvalidRequest("an empty request")
        try:
            outcome = await self._access.propose(context, command)
        except RegionRequestError as rejected:
            if isinstance(command, CompareAndSwap):
                if (text := rejected.key_not_in_region_text) is not None:
                    raise _engine_read_error(text) from None
            elif rejected.error.HasField("store_not_match") and context.region_id not in self._engine.store.replicas:
                raise RegionRequestError(
                    pack_error(RegionNotFound(context.region_id))
                ) from None  # TiKV checks regions first
            raise
        assert isinstance(outcome, WriteApplied | SwapResult)
        mutations = command.mutations if isinstance(command, Write) else (Put(command.key, command.value),)
        self._traffic.keys_written += len(mutations)
        self._traffic.bytes_written += sum(
            len(mutation.key) + len(mutation.value) for mutation in mutations if isinstance(mutation, Put)
        )
        return outcome

    # ---- BatchCommands fast paths, for requests with the same context and column family ----

    def serve_batched_gets(self, requests: list[kvrpcpb.RawGetRequest], reply: Reply) -> bool:
        """Serve several gets together. Return False, without replying, if they must be served individually."""
        context, keys = requests[0].context, [request.key for request in requests]
        try:
            prefix = to_storage_key(b"", self._validate_request(requests[0], "raw_get", keys))
            if context.cluster_id not in self._cluster_ids:
                return False
            if self._is_v2:
                keys = list(map(self._version.encode_raw_key, keys))
            if self._access.is_readable(context, keys):
                reply(self._get_many(prefix, keys))
                return True
        except InvalidRequest:
            return False

        def on_result(outcome: Outcome) -> None:
            if isinstance(outcome, ReadPermit):
                reply(self._get_many(prefix, keys))
            else:
                reply([kvrpcpb.RawGetResponse(region_error=outcome_to_exception(outcome).error)] * len(keys))

        # A value with a TTL can turn out to be malformed, which only the regular handler can report.
        return self._clock is None and self._access.start_leader_read(context, keys, on_result)

    def _get_many(self, prefix: bytes, keys: list[bytes]) -> list[kvrpcpb.RawGetResponse]:
        values = self._engine.storage.get_many([prefix + key for key in keys])
        self._count_read(len(keys), sum(map(len, keys)) + sum(map(len, filter(None, values))))
        if self._clock is not None:
            values = [self._unpack_if_unexpired(packed, self._clock()) for packed in values]
        answer = kvrpcpb.RawGetResponse
        return [answer(not_found=True) if value is None else answer(value=value) for value in values]

    def serve_batched_puts(self, requests: list[kvrpcpb.RawPutRequest], reply: Reply) -> bool:
        """Propose several puts as a single write. Return False if they must be served individually."""
        context, keys = requests[0].context, [request.key for request in requests]
        values, ttls = [request.value for request in requests], [request.ttl for request in requests]
        try:
            family = self._validate_request(requests[0], "raw_put", keys)
            check_key_sizes(*keys)
            self._check_ttl(*ttls)
        except InvalidRequest:
            return False
        if self._clock is not None:  # also covers API V2, which always has TTL enabled
            keys, values = list(map(self._version.encode_raw_key, keys)), list(map(self._pack_value, values, ttls))

        def on_result(outcome: Outcome) -> None:
            answer = kvrpcpb.RawPutResponse()
            if isinstance(outcome, WriteApplied):
                self._traffic.keys_written += len(keys)
                self._traffic.bytes_written += sum(map(len, keys + values))
            else:
                answer.region_error.CopyFrom(outcome_to_exception(outcome).error)
            reply([answer] * len(keys))

        write = Write(tuple(map(Put, keys, values, repeat(family))))
        return (
            context.cluster_id in self._cluster_ids
            and self._access.submit(context, write, on_result, len(keys)) is None
        )


def _key_not_in_region_error(key: bytes, region: Region) -> InvalidRequest:
    return _engine_read_error(key_outside_region_error(key, region.id, region.start, region.end))


def _engine_read_error(text: str) -> InvalidRequest:
    return InvalidRequest(f'unknown error "{text}"', engine_error(text))


def parse_column_family(cf: str) -> ColumnFamily:
    family = FAMILY_NAMES.get(cf)
    if family is None:
        raise InvalidRequest(f"invalid cf name: {cf}", f"InvalidCf({json.dumps(cf)})")
    return family


def batch_scan_ranges(request: kvrpcpb.RawBatchScanRequest) -> list[tuple[bytes, bytes]]:
    """Return the request's ranges as (lower, upper). A range with no end key stops where the next range starts."""
    starts = [part.start_key for part in request.ranges]
    following = (*starts[1:], b"")[: len(starts)]
    ends = [part.end_key or start for part, start in zip(request.ranges, following, strict=True)]
    for start, end in zip(starts, ends, strict=True):
        if end and (start <= end if request.reverse else start >= end):
            raise InvalidRequest("Invalid KeyRanges")
    return list(zip(ends, starts, strict=True) if request.reverse else zip(starts, ends, strict=True))


def batch_put_ttls(request: kvrpcpb.RawBatchPutRequest) -> list[int]:
    """Return one TTL per pair. A single TTL applies to all pairs, and an empty list means no expiry."""
    ttls, count = list(request.ttls), len(request.pairs)
    if len(ttls) <= 1:
        return (ttls or [0]) * count
    if len(ttls) != count:
        raise InvalidRequest("The length of ttls does not equal to the length of pairs", "TtlLenNotEqualsToPairs")
    return ttls


def _format_range(request: kvrpcpb.RawDeleteRangeRequest) -> str:
    return f"start_key: {list(request.start_key)}, end_key: {list(request.end_key)}"


def check_scan_start(key: bytes, region: Region) -> None:
    """Raise `RegionRequestError` if a scan starts outside the region.

    Both forward and reverse scans may start at the region's end key.
    """
    if key < region.start or (region.end and key > region.end):
        raise RegionRequestError(pack_error(KeyNotInRegion(key, region)))


def check_response_size(size: int) -> None:
    """Raise `InvalidRequest` if a response is too large to send.

    Call this while building the response, so that an oversized response is rejected before it exhausts the member's
    memory.
    """
    if size > MAX_RESPONSE_BYTES:
        raise InvalidRequest(f"the response would exceed {MAX_RESPONSE_BYTES >> 20} MiB: ask for less data at once")


def check_key_sizes(*keys: bytes) -> None:
    for key in keys:
        if len(key) > MAX_KEY_BYTES:
            raise InvalidRequest(
                f"max key size exceeded, size: {len(key)}, limit: {MAX_KEY_BYTES}",
                f"KeyTooLarge {{ size: {len(key)}, limit: {MAX_KEY_BYTES} }}",
            )
