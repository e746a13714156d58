"""Validates and executes the requests of etcd's KV service.

The `check_*` functions validate a request without reading the store, before it is proposed to Raft. `put`,
`delete_range` and `txn` modify the store. If they raise `EtcdError`, nothing has changed. The caller commits the
revision, and fills in all response header fields except the revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore, KeyValue
from drillyard.wire import etcdserverpb as pb
from drillyard.wire import mvccpb

MAX_OPERATIONS = 128  # per transaction

_SORT_KEYS = {
    pb.RangeRequest.KEY: attrgetter("key"),
    pb.RangeRequest.VERSION: attrgetter("version"),
    pb.RangeRequest.CREATE: attrgetter("create_revision"),
    pb.RangeRequest.MOD: attrgetter("mod_revision"),
    pb.RangeRequest.VALUE: attrgetter("value"),
}
_COMPARE_FIELDS = {
    pb.Compare.VERSION: "version",
    pb.Compare.CREATE: "create_revision",
    pb.Compare.MOD: "mod_revision",
    pb.Compare.VALUE: "value",
    pb.Compare.LEASE: "lease",
}
_SATISFYING_RESULTS = {  # comparison operator -> the results of `_three_way_compare` that satisfy it
    pb.Compare.EQUAL: (0,),
    pb.Compare.GREATER: (1,),
    pb.Compare.LESS: (-1,),
    pb.Compare.NOT_EQUAL: (-1, 1),
}
_ABSENT = KeyValue(b"", b"", 0, 0, 0)


# ---- validation ----


def check_range(request: pb.RangeRequest | pb.DeleteRangeRequest) -> None:
    if not request.key:
        raise EtcdError(EtcdErrorCode.EMPTY_KEY)


def check_put(request: pb.PutRequest) -> None:
    if not request.key:
        raise EtcdError(EtcdErrorCode.EMPTY_KEY)
    if request.ignore_value and request.value:
        raise EtcdError(EtcdErrorCode.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise EtcdError(EtcdErrorCode.LEASE_PROVIDED)


def check_txn(request: pb.TxnRequest) -> None:
    _check_operations(request, MAX_OPERATIONS)
    _find_writes(request.success)
    _find_writes(request.failure)


def _check_operations(request: pb.TxnRequest, limit: int) -> None:
    most = max(len(request.compare), len(request.success), len(request.failure))
    if most > limit:
        raise EtcdError(EtcdErrorCode.TOO_MANY_OPERATIONS)
    if any(not compare.key for compare in request.compare):
        raise EtcdError(EtcdErrorCode.EMPTY_KEY)
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_range":
                check_range(operation.request_range)
            case "request_put":
                check_put(operation.request_put)
            case "request_delete_range":
                check_range(operation.request_delete_range)
            case "request_txn":
                _check_operations(operation.request_txn, limit - most)
            case _:
                raise EtcdError(EtcdErrorCode.KEY_NOT_FOUND)


class _WriteSet(Struct):
    """The keys and ranges that a list of operations may put and delete."""

    puts: set[bytes]
    deletions: list[EtcdRange]

    def add_put(self, key: bytes) -> None:
        if key in self.puts or self.is_deleted(key):
            raise EtcdError(EtcdErrorCode.DUPLICATE_KEY)
        self.puts.add(key)

    def is_deleted(self, key: bytes) -> bool:
        return any(key in span for span in self.deletions)


def _find_writes(operations: Sequence[pb.RequestOp]) -> _WriteSet:
    """Collect the keys that the operations may put or delete.

    Raise `EtcdError` if a key is put twice, or both put and deleted, because the result would depend on the order.
    """
    deletions = [
        operation.request_delete_range for operation in operations if operation.HasField("request_delete_range")
    ]
    found = _WriteSet(set(), [EtcdRange.from_request(deletion.key, deletion.range_end) for deletion in deletions])
    for each in operations:
        if each.HasField("request_txn"):
            _add_nested_txn_writes(found, each.request_txn)
    for each in operations:
        if each.HasField("request_put"):
            found.add_put(each.request_put.key)
    return found


def _add_nested_txn_writes(found: _WriteSet, request: pb.TxnRequest) -> None:
    """Add a nested transaction's writes to `found`. Its two branches may put the same key, since only one runs."""
    first, second = _find_writes(request.success), _find_writes(request.failure)
    for key in first.puts | second.puts:
        found.add_put(key)
    found.deletions += first.deletions + second.deletions


def is_read_only(request: pb.TxnRequest) -> bool:
    return all(each.HasField("request_range") for each in (*request.success, *request.failure))


def has_puts(request: pb.TxnRequest) -> bool:
    return any(
        each.HasField("request_put") or (each.HasField("request_txn") and has_puts(each.request_txn))
        for each in (*request.success, *request.failure)
    )


def is_serializable(request: pb.TxnRequest) -> bool:
    return all(each.request_range.serializable for each in (*request.success, *request.failure))


# ---- reading ----


class EtcdRangeResult(Struct, frozen=True):
    """The result of a range request, before conversion to protobuf."""

    versions: list[KeyValue]
    count: int
    more: bool


def select_range(store: EtcdStore, request: pb.RangeRequest) -> EtcdRangeResult:
    span = EtcdRange.from_request(request.key, request.range_end)
    is_past = request.revision > 0
    if request.count_only:
        count = len(store.range_at(span, request.revision)) if is_past else store.count_keys(span)
        return EtcdRangeResult([], count, False)
    filters = list(_revision_filters(request))
    is_sorted = request.sort_order != pb.RangeRequest.NONE or request.sort_target != pb.RangeRequest.KEY
    if is_past:
        found = store.range_at(span, request.revision)
        count = len(found)
    else:
        found = store.range(span, 0 if filters or is_sorted else max(0, request.limit))
        count = store.count_keys(span)
    for fits in filters:
        found = [each for each in found if fits(each)]
    if is_sorted:
        found.sort(
            key=_SORT_KEYS.get(request.sort_target, attrgetter("key")),
            reverse=request.sort_order == pb.RangeRequest.DESCEND,
        )
    matching = len(found) if filters or is_sorted else count
    if 0 < request.limit < matching:
        return EtcdRangeResult(found[: request.limit], count, True)
    return EtcdRangeResult(found, count, False)


def _revision_filters(request: pb.RangeRequest) -> Iterable[Callable[[KeyValue], bool]]:
    if lowest := request.min_mod_revision:
        yield lambda each: each.mod_revision >= lowest
    if highest := request.max_mod_revision:
        yield lambda each: each.mod_revision <= highest
    if first := request.min_create_revision:
        yield lambda each: each.create_revision >= first
    if last := request.max_create_revision:
        yield lambda each: each.create_revision <= last


def to_kv_message(version: KeyValue, keys_only: bool = False) -> mvccpb.KeyValue:
    return mvccpb.KeyValue(
        key=version.key,
        value=b"" if keys_only else version.value,
        create_revision=version.create_revision,
        mod_revision=version.mod_revision,
        version=version.version,
        lease=version.lease,
    )


def range_(store: EtcdStore, request: pb.RangeRequest) -> pb.RangeResponse:
    selection = select_range(store, request)
    return pb.RangeResponse(
        header=_header(store),
        kvs=[to_kv_message(version, request.keys_only) for version in selection.versions],
        count=selection.count,
        more=selection.more,
    )


def _header(store: EtcdStore) -> pb.ResponseHeader:
    return pb.ResponseHeader(revision=store.revision + store.has_uncommitted_changes)


# ---- writing ----

LeaseExists = Callable[[int], bool]


def needs_space(kind: str, data: bytes) -> bool:
    """True if the serialised request may put a key."""
    return kind == "put" or (kind == "txn" and has_puts(pb.TxnRequest.FromString(data)))


def execute_request(store: EtcdStore, kind: str, data: bytes, lease_exists: LeaseExists) -> Any:
    """Decode and execute the put, delete or transaction request from an `EtcdCommand`."""
    match kind:
        case "put":
            return put(store, pb.PutRequest.FromString(data), lease_exists)
        case "delete_range":
            return delete_range(store, pb.DeleteRangeRequest.FromString(data))
        case _:
            return txn(store, pb.TxnRequest.FromString(data), lease_exists)


def put(store: EtcdStore, request: pb.PutRequest, lease_exists: LeaseExists) -> pb.PutResponse:
    _check_key_and_lease(store, request, lease_exists)
    return _put(store, request)


def _put(store: EtcdStore, request: pb.PutRequest) -> pb.PutResponse:
    known = store.get(request.key)
    value, lease = request.value, request.lease
    if known is not None:
        value = known.value if request.ignore_value else value
        lease = known.lease if request.ignore_lease else lease
    store.put(request.key, value, lease)
    previous = to_kv_message(known) if request.prev_kv and known is not None else None
    return pb.PutResponse(header=_header(store), prev_kv=previous)


def _check_key_and_lease(store: EtcdStore, request: pb.PutRequest, lease_exists: LeaseExists) -> None:
    if (request.ignore_value or request.ignore_lease) and store.get(request.key) is None:
        raise EtcdError(EtcdErrorCode.KEY_NOT_FOUND)
    if request.lease and not lease_exists(request.lease):
        raise EtcdError(EtcdErrorCode.LEASE_NOT_FOUND)


def delete_range(store: EtcdStore, request: pb.DeleteRangeRequest) -> pb.DeleteRangeResponse:
    deleted = store.delete(EtcdRange.from_request(request.key, request.range_end))
    previous = [to_kv_message(each) for each in deleted] if request.prev_kv else []
    return pb.DeleteRangeResponse(header=_header(store), deleted=len(deleted), prev_kvs=previous)


def txn(store: EtcdStore, request: pb.TxnRequest, lease_exists: LeaseExists) -> pb.TxnResponse:
    """Execute a transaction. All comparisons, including nested ones, are evaluated before the first write."""
    plan = _TxnPlan.from_request(store, request)
    for kind in ("request_put", "request_range"):
        plan.check(store, lease_exists, kind)
    response = plan.execute(store)
    response.header.CopyFrom(_header(store))
    return response


class _TxnPlan(Struct, frozen=True):
    """The branch (success or failure) that an etcd transaction will execute.

    `nested` holds the branch chosen for each nested transaction, keyed by operation index.
    """

    succeeded: bool
    operations: Sequence[pb.RequestOp]
    nested: dict[int, _TxnPlan]

    @classmethod
    def from_request(cls, store: EtcdStore, request: pb.TxnRequest) -> _TxnPlan:
        succeeded = all(_evaluate_compare(store, compare) for compare in request.compare)
        operations = request.success if succeeded else request.failure
        nested = {
            place: cls.from_request(store, each.request_txn)
            for place, each in enumerate(operations)
            if each.HasField("request_txn")
        }
        return cls(succeeded, operations, nested)

    def check(self, store: EtcdStore, lease_exists: LeaseExists, kind: str) -> None:
        """Validate all operations of this `kind` in advance, so that a transaction never fails halfway."""
        for place, each in enumerate(self.operations):
            if place in self.nested:
                self.nested[place].check(store, lease_exists, kind)
            elif kind == "request_put" and each.HasField("request_put"):
                _check_key_and_lease(store, each.request_put, lease_exists)
            elif kind == "request_range" and each.HasField("request_range") and each.request_range.revision:
                store.check_revision(each.request_range.revision)

    def execute(self, store: EtcdStore) -> pb.TxnResponse:
        response = pb.TxnResponse(succeeded=self.succeeded, header=pb.ResponseHeader())
        for place, each in enumerate(self.operations):
            answer = response.responses.add()
            match each.WhichOneof("request"):
                case "request_range":
                    answer.response_range.CopyFrom(range_(store, each.request_range))
                case "request_put":
                    answer.response_put.CopyFrom(_put(store, each.request_put))
                case "request_delete_range":
                    answer.response_delete_range.CopyFrom(delete_range(store, each.request_delete_range))
                case "request_txn":
                    answer.response_txn.CopyFrom(self.nested[place].execute(store))
        return response


def _evaluate_compare(store: EtcdStore, compare: pb.Compare) -> bool:
    """Evaluate a transaction's comparison. For a missing key, numeric fields are 0 and value comparisons fail."""
    found = store.range(EtcdRange.from_request(compare.key, compare.range_end))
    if not found and compare.target == pb.Compare.VALUE:
        return False
    field = _COMPARE_FIELDS.get(compare.target)
    if field is None or compare.result not in _SATISFYING_RESULTS:
        return False
    wanted, orders = getattr(compare, field), _SATISFYING_RESULTS[compare.result]
    return all(_three_way_compare(getattr(each, field), wanted) in orders for each in found or [_ABSENT])


def _three_way_compare(left: bytes | int, right: bytes | int) -> int:
    return (left > right) - (left < right)  # type: ignore[operator]
