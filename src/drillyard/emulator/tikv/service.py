"""The store's gRPC service, which maps each TiKV method to its handler.

Methods that are not emulated (coprocessor and import) fail immediately. The error goes in a field that clients treat
as non-retryable (`KeyError.abort` or the error text), so that they report it instead of retrying forever.
"""

from __future__ import annotations

import asyncio
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from msgspec import Struct

from drillyard.emulator.host import health
from drillyard.emulator.host.metrics import Counter, Histogram, Registry
from drillyard.emulator.host.storage import TooManyTombstones
from drillyard.emulator.tikv.batch_commands import BatchCommands, BatchFastPath, BatchStream
from drillyard.emulator.tikv.command_metrics import CommandMetrics
from drillyard.emulator.tikv.debug_requests import DebugRequests
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.nominal_pools import NominalPools
from drillyard.emulator.tikv.raw import RawKv
from drillyard.emulator.tikv.splitting import RegionSplitter
from drillyard.emulator.tikv.stale_reads import StaleReads
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.wire import tikvpb
from drillyard.wire.method import Method
from drillyard.wire.rpc import Handler, Handlers, RpcError, Status
from drillyard.wire.services import DEBUG, TIKV

CLUSTER_MISMATCH_MESSAGE = "the cluster id of the request does not match the TiKV cluster"
UNSUPPORTED_MESSAGE = "this is an emulated TiKV: it does not serve {}"

# Maps each supported field of the BatchCommands oneof to the equivalent unary method.
BATCH_COMMAND_METHODS: dict[str, Method[Any, Any]] = {
    "raw_get": TIKV.RawGet,
    "raw_batch_get": TIKV.RawBatchGet,
    "raw_put": TIKV.RawPut,
    "raw_batch_put": TIKV.RawBatchPut,
    "raw_delete": TIKV.RawDelete,
    "raw_batch_delete": TIKV.RawBatchDelete,
    "raw_scan": TIKV.RawScan,
    "raw_delete_range": TIKV.RawDeleteRange,
    "raw_batch_scan": TIKV.RawBatchScan,
    "get": TIKV.KvGet,
    "scan": TIKV.KvScan,
    "prewrite": TIKV.KvPrewrite,
    "commit": TIKV.KvCommit,
    "cleanup": TIKV.KvCleanup,
    "batch_get": TIKV.KvBatchGet,
    "batch_rollback": TIKV.KvBatchRollback,
    "scan_lock": TIKV.KvScanLock,
    "resolve_lock": TIKV.KvResolveLock,
    "gc": TIKV.KvGC,
    "delete_range": TIKV.KvDeleteRange,
    "pessimistic_lock": TIKV.KvPessimisticLock,
    "pessimistic_rollback": TIKV.KVPessimisticRollback,
    "check_txn_status": TIKV.KvCheckTxnStatus,
    "txn_heart_beat": TIKV.KvTxnHeartBeat,
    "check_secondary_locks": TIKV.KvCheckSecondaryLocks,
    "get_health_feedback": TIKV.GetHealthFeedback,
    "broadcast_txn_status": TIKV.BroadcastTxnStatus,
}

UNSUPPORTED_METHODS: tuple[Method[Any, Any], ...] = (
    TIKV.KvImport,
    TIKV.Coprocessor,
    TIKV.RawCoprocessor,
)


def set_unsupported_error(answer: Message, name: str) -> None:
    """Put an "unsupported" error in the response's non-retryable error field.

    If the response has no such field, fail the call with the gRPC status UNIMPLEMENTED.
    """
    text = UNSUPPORTED_MESSAGE.format(name)
    fields = answer.DESCRIPTOR.fields_by_name
    for candidate in ("error", "errors", "other_error"):
        field = fields.get(candidate)
        if field is None:
            continue
        if field.type == FieldDescriptor.TYPE_STRING:
            setattr(answer, candidate, text)
        elif candidate == "errors":
            getattr(answer, candidate).add(abort=text)
        else:
            getattr(answer, candidate).abort = text
        return
    raise RpcError(Status.UNIMPLEMENTED, text)


class RequestHandlers(Struct, frozen=True):
    """The components that implement each group of gRPC methods."""

    raw: RawKv
    txn: TxnKv
    splitting: RegionSplitter
    stale: StaleReads
    tools: DebugRequests
    pools: NominalPools | None = None


class TikvService:
    def __init__(self, parts: RequestHandlers, engine: Engine, metrics: Registry) -> None:
        self._storage = engine.storage
        self._cluster_id = engine.identity.cluster_id
        self._feedback = parts.tools.next_health_feedback
        self._debug: Handlers = {DEBUG.Compact: parts.tools.compact}
        raw, txn, splitting, stale, tools = parts.raw, parts.txn, parts.splitting, parts.stale, parts.tools
        served: dict[Method[Any, Any], Handler] = {
            TIKV.RawGet: raw.get,
            TIKV.RawBatchGet: raw.batch_get,
            TIKV.RawPut: raw.put,
            TIKV.RawBatchPut: raw.batch_put,
            TIKV.RawDelete: raw.delete,
            TIKV.RawBatchDelete: raw.batch_delete,
            TIKV.RawScan: raw.scan,
            TIKV.RawDeleteRange: raw.delete_range,
            TIKV.RawBatchScan: raw.batch_scan,
            TIKV.RawCompareAndSwap: raw.compare_and_swap,
            TIKV.RawGetKeyTTL: raw.key_ttl,
            TIKV.RawChecksum: raw.checksum,
            TIKV.KvGet: txn.reads.get,
            TIKV.KvBatchGet: txn.reads.batch_get,
            TIKV.KvScan: txn.reads.scan,
            TIKV.KvScanLock: txn.reads.scan_lock,
            TIKV.KvPrewrite: txn.prewrite,
            TIKV.KvCommit: txn.commit,
            TIKV.KvCleanup: txn.cleanup,
            TIKV.KvBatchRollback: txn.batch_rollback,
            TIKV.KvPessimisticLock: txn.locks.lock,
            TIKV.KVPessimisticRollback: txn.pessimistic_rollback,
            TIKV.KvTxnHeartBeat: txn.txn_heart_beat,
            TIKV.KvCheckTxnStatus: txn.check_txn_status,
            TIKV.KvCheckSecondaryLocks: txn.check_secondary_locks,
            TIKV.KvResolveLock: txn.resolve_lock,
            TIKV.KvGC: txn.gc,
            TIKV.KvDeleteRange: txn.delete_range,
            TIKV.SplitRegion: splitting.on_request,
            TIKV.GetStoreSafeTS: stale.store_safe_ts,
            TIKV.UnsafeDestroyRange: tools.unsafe_destroy_range,
            TIKV.PhysicalScanLock: tools.physical_scan_lock,
            TIKV.MvccGetByKey: tools.mvcc_by_key,
            TIKV.MvccGetByStartTs: tools.mvcc_by_start_ts,
            TIKV.GetLockWaitInfo: tools.lock_wait_info,
            TIKV.GetHealthFeedback: tools.health_feedback,
            TIKV.BroadcastTxnStatus: tools.broadcast_txn_status,
        }
        if parts.pools:
            served = {method: parts.pools.wrap(method, handler) for method, handler in served.items()}
        counted = CommandMetrics(metrics)
        measures = {method: counted.for_message(to_snake_case(method.name)) for method in served}
        self._unary = {
            method: self._wrap_handler(method, handler, *measures[method]) for method, handler in served.items()
        }
        self._unary |= {method: _unsupported_handler(method.response, method.name) for method in UNSUPPORTED_METHODS}
        blank = tikvpb.BatchCommandsResponse.Response()
        self._arms = {
            arm: _unsupported_handler(type(getattr(blank, arm)), arm) for arm in blank.DESCRIPTOR.fields_by_name
        }
        self._arms |= {arm: self._unary[method] for arm, method in BATCH_COMMAND_METHODS.items()} | {
            "empty": _handle_empty_command
        }
        self._fast_paths = {
            "raw_get": BatchFastPath(raw.serve_batched_gets, measures[TIKV.RawGet][0]),
            "raw_put": BatchFastPath(raw.serve_batched_puts, measures[TIKV.RawPut][0]),
        }
        if parts.pools:  # the fast paths would bypass the queues
            self._fast_paths.clear()

    def handlers(self) -> Handlers:
        return {**self._unary, TIKV.BatchCommands: self.batch_commands, **self._debug, **health.handlers()}

    def _wrap_handler(
        self, method: Method[Any, Any], handler: Handler, duration: Histogram, failures: Counter
    ) -> Handler:
        """Wrap a handler with metrics and a cluster ID check.

        A request that runs into too many RocksDB tombstones is retried after they have been compacted away.
        """
        loop, cluster_id, past_marks = asyncio.get_running_loop(), self._cluster_id, self._storage.read_with_compaction
        has_context = "context" in method.request.DESCRIPTOR.fields_by_name

        async def timed_handler(request: Any) -> Any:
            began = loop.time()
            try:
                asked = request.context.cluster_id if has_context else 0
                if asked and asked != cluster_id:
                    raise RpcError(Status.INVALID_ARGUMENT, CLUSTER_MISMATCH_MESSAGE)
                try:
                    answer = await handler(request)
                except TooManyTombstones:
                    answer = await past_marks(handler, request)
            except BaseException:  # includes cancellation when the client disconnects
                failures.inc()
                raise
            duration.observe(loop.time() - began)
            return answer

        return timed_handler

    async def batch_commands(self, stream: BatchStream) -> None:
        stream.send_headers()
        await BatchCommands(stream, self._arms, self._fast_paths, self._feedback).run()


async def _handle_empty_command(request: tikvpb.BatchCommandsEmptyRequest) -> tikvpb.BatchCommandsEmptyResponse:
    return tikvpb.BatchCommandsEmptyResponse(test_id=request.test_id)


def _unsupported_handler(response: type[Message], name: str) -> Handler:
    async def handler(request: Message) -> Message:
        answer = response()
        set_unsupported_error(answer, name)
        return answer

    return handler


def to_snake_case(name: str) -> str:
    """Convert a method name to its metric label, such as RawBatchGet to raw_batch_get."""
    words = name.replace("TTL", "Ttl").replace("GC", "Gc").replace("KV", "Kv")
    return "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in words).lstrip("_")
