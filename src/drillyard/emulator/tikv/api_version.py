"""TiKV API versions, which determine the requests that a store accepts and how it encodes RawKV keys.

    V1     storage.api-version = 1                    RawKV and transactions, with any key.
    V1ttl  storage.api-version = 1, with enable-ttl   RawKV only. Values include their expiry time.
    V2     storage.api-version = 2, with enable-ttl   Clients prefix RawKV keys with `r` and transactional keys with
                                                      `x`, followed by a three-byte keyspace ID.

A V2 store also accepts V1 transactions on TiDB keys, which start with `m` or `t`. It encodes RawKV keys in the same way
as transactional keys, so that all keys in a region share one sort order.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Any

from drillyard.emulator.store.mvcc import decode_user_key
from drillyard.wire import keys as key_codec
from drillyard.wire import kvrpcpb

RAW, TXN, TIDB = b"r", b"x", b"mt"
# The requests whose keys are checked against the API version, with TiKV's command names. Other requests are not
# checked, because GC resolves locks across whole regions.
COMMANDS = {
    kvrpcpb.GetRequest: "get",
    kvrpcpb.BatchGetRequest: "batch_get",
    kvrpcpb.ScanRequest: "scan",
    kvrpcpb.DeleteRangeRequest: "delete_range",
    kvrpcpb.PrewriteRequest: "prewrite",
    kvrpcpb.PessimisticLockRequest: "acquire_pessimistic_lock",
}

KeyRange = tuple[bytes, bytes]


class VersionMismatch(Exception):
    """A request does not match the store's API version. `shown` holds the error in Rust's Debug format."""

    def __init__(self, text: str, shown: str) -> None:
        super().__init__(text)
        self.shown = shown


class ApiVersion(Enum):
    V1 = "V1"
    V1_TTL = "V1ttl"
    V2 = "V2"

    @property
    def has_ttl(self) -> bool:
        return self is not ApiVersion.V1

    @property
    def has_transactions(self) -> bool:
        return self is not ApiVersion.V1_TTL

    # ---- RawKV keys ----

    def encode_raw_key(self, key: bytes) -> bytes:
        """Convert a user key to the form in which it is stored and compared with region boundaries."""
        return key_codec.encode(key) if self is _V2 else key

    def decode_raw_key(self, place: bytes) -> bytes:
        return decode_user_key(place) if self is _V2 else place

    def encode_range_bound(self, key: bytes) -> bytes:
        """Encode a range bound. An empty key means unbounded and stays empty."""
        return self.encode_raw_key(key) if key else b""

    # ---- checks; each raises `VersionMismatch` ----

    def check_raw(
        self, context: kvrpcpb.Context, command: str, keys: Iterable[bytes] = (), ranges: Iterable[KeyRange] = ()
    ) -> None:
        if not context.api_version and self is not ApiVersion.V2:  # fast path
            return
        asked = _requested_version(context)
        if self is not ApiVersion.V2 and asked is ApiVersion.V1:
            return
        if self is not ApiVersion.V2 or asked is not ApiVersion.V2:
            raise _version_mismatch_error(command, self, asked)
        self._check_keys(command, RAW, keys, ranges)

    def check_transaction(self, request: Any) -> None:
        if not request.context.api_version and self is ApiVersion.V1:  # fast path
            return
        asked = _requested_version(request.context)
        if self is ApiVersion.V1 and asked is ApiVersion.V1:
            return
        command = COMMANDS.get(type(request))
        if command is None:
            return
        if self is not ApiVersion.V2 or asked is ApiVersion.V1_TTL:
            raise _version_mismatch_error(command, self, asked)
        mode = TXN if asked is ApiVersion.V2 else TIDB
        self._check_keys(command, mode, map(key_codec.encode, _request_keys(request)), _request_ranges(request))

    def _check_keys(self, command: str, mode: bytes, keys: Iterable[bytes], ranges: Iterable[KeyRange]) -> None:
        about = f"Key mode mismatched with the request mode, cmd: {command}, storage: V2"
        for key in keys:
            if key[:1] not in _key_prefixes(mode):
                named = key.hex().upper()
                shown = f'InvalidKeyMode {{ cmd: {command}, storage_api_version: V2, key: "{named}" }}'
                raise VersionMismatch(f"{about}, key: {named}", shown)
        for start, end in ranges:
            is_one_mode = start[:1] == end[:1] or (len(end) == 1 and end[0] == start[0] + 1) if start and end else False
            if not is_one_mode or start[:1] not in _key_prefixes(mode):
                named = f'(Some("{start.hex().upper()}"), {_format_range_end(end)})'
                shown = f"InvalidKeyRangeMode {{ cmd: {command}, storage_api_version: V2, range: {named} }}"
                raise VersionMismatch(f"{about}, range: {named}", shown)


def resolve_api_version(number: int, *, has_ttl: bool) -> ApiVersion:
    if number == 2:
        return ApiVersion.V2
    return ApiVersion.V1_TTL if has_ttl else ApiVersion.V1


def _key_prefixes(mode: bytes) -> set[bytes]:
    return {bytes([letter]) for letter in mode}


def _format_range_end(end: bytes) -> str:
    return f'Some("{end.hex().upper()}")' if end else "None"


def _requested_version(context: kvrpcpb.Context) -> ApiVersion:
    """Return the request's API version. Unknown values are treated as V1."""
    if context.api_version == kvrpcpb.APIVersion.V2:
        return ApiVersion.V2
    return ApiVersion.V1_TTL if context.api_version == kvrpcpb.APIVersion.V1TTL else ApiVersion.V1


def _version_mismatch_error(command: str, ours: ApiVersion, asked: ApiVersion) -> VersionMismatch:
    return VersionMismatch(
        "Api version in request does not match with TiKV storage, "
        f"cmd: {command}, storage: {ours.value}, request: {asked.value}",
        f"ApiVersionNotMatched {{ cmd: {command}, storage_api_version: {ours.value}, req_api_version: {asked.value} }}",
    )


def _request_keys(request: Any) -> list[bytes]:
    if isinstance(request, kvrpcpb.GetRequest):
        return [request.key]
    if isinstance(request, kvrpcpb.BatchGetRequest):
        return list(request.keys)
    if isinstance(request, kvrpcpb.PrewriteRequest | kvrpcpb.PessimisticLockRequest):
        return [mutation.key for mutation in request.mutations]
    return []


def _request_ranges(request: Any) -> list[KeyRange]:
    """Return the request's key ranges, encoded.

    As in TiKV, the API version check uses the encoded keys. Both bounds of a transactional range must therefore have
    the same prefix byte.
    """
    if isinstance(request, kvrpcpb.ScanRequest):
        return [(key_codec.encode(request.start_key), key_codec.encode(request.end_key) if request.end_key else b"")]
    if isinstance(request, kvrpcpb.DeleteRangeRequest):
        return [(key_codec.encode(request.start_key), key_codec.encode(request.end_key))]
    return []


_V2 = ApiVersion.V2  # alias, because enum member lookup is ten times slower on Python 3.11
