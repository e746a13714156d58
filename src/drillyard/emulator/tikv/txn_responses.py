"""Shared code for transactional requests: API version checks, size limits and error responses."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from google.protobuf.message import Message

from drillyard.emulator.store.error_texts import engine_error, key_outside_region_error, storage_error
from drillyard.emulator.store.key_errors import add_key_error
from drillyard.emulator.store.mvcc import MvccCorruption
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import Span
from drillyard.emulator.store.txn_errors import TxnAbortError, TxnRejected
from drillyard.emulator.tikv.api_version import ApiVersion, VersionMismatch
from drillyard.emulator.tikv.region_access import MAX_KEY_BYTES, MAX_RESPONSE_BYTES, RegionRequestError
from drillyard.wire import keys, kvrpcpb

Response = TypeVar("Response", bound=Message)


class TxnResponder:
    def __init__(self, version: ApiVersion) -> None:
        self._version = version

    async def build_response(self, request: Any, answer: Response, work: Callable[[Any], Any]) -> Response:
        """Check the API version, then run `work` to fill in the response.

        If `work` raises a region, transaction or corruption error, the response contains only that error.
        """
        try:
            self.check_version(request)
            await work(answer)
        except RegionRequestError as rejected:
            answer.Clear()
            if (text := rejected.key_not_in_region_text) is not None:
                add_key_error(answer, _engine_read_error(text))
            else:
                answer.region_error.CopyFrom(rejected.error)  # type: ignore[attr-defined]
        except TxnRejected as refused:
            answer.Clear()
            add_key_error(answer, refused.reason)
        except MvccCorruption as damaged:
            answer.Clear()
            add_key_error(answer, TxnAbortError(f"damaged data: {damaged}"))
        if isinstance(answer, kvrpcpb.ScanResponse | kvrpcpb.BatchGetResponse) and answer.HasField("error"):
            answer.pairs.add(error=answer.error)  # older clients look for the error in `pairs`
        return answer

    def check_version(self, request: Any) -> None:
        try:
            self._version.check_transaction(request)
        except VersionMismatch as mismatch:
            raise TxnRejected(TxnAbortError(f"Error({mismatch.shown})")) from None


def check_key_sizes(mutations: Iterable[kvrpcpb.Mutation]) -> None:
    """Reject mutations whose encoded key is too large. This limit applies only to commands that write locks."""
    for mutation in mutations:
        if len(mutation.key) > MAX_KEY_BYTES * 8 // 9 - 8 and (size := len(keys.encode(mutation.key))) > MAX_KEY_BYTES:
            raise TxnRejected(TxnAbortError(storage_error("KeyTooLarge", size=str(size), limit=str(MAX_KEY_BYTES))))


def check_response_size(size: int) -> int:
    if size > MAX_RESPONSE_BYTES:
        raise TxnRejected(
            TxnAbortError(f"the response would exceed {MAX_RESPONSE_BYTES >> 20} MiB: ask for less data at once")
        )
    return size


def check_key_in_region(region: Region, key: bytes) -> None:
    if not region.has_key(key):
        raise TxnRejected(_engine_read_error(key_outside_region_error(key, region.id, region.start, region.end)))


def _engine_read_error(text: str) -> TxnAbortError:
    return TxnAbortError(f"Error(Txn(Error(Mvcc(Error({engine_error(text)})))))")


def clip_to_region(region: Region, start: bytes, end: bytes) -> Span | None:
    """Encode a user key range and intersect it with the region. Return None if they do not overlap.

    An empty `start` or `end` means unbounded.
    """
    low, high = region.clip_range(keys.encode(start) if start else b"", keys.encode(end) if end else b"")
    return None if high and low >= high else Span(low, high)
