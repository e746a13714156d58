"""Handlers for transactional commands. Each command goes through the Raft log and is evaluated when applied.

- All keys of a request are checked and written atomically (see `store.transactions`).
- If a command reads data, the read is registered with the concurrency manager when the command is proposed.
- Region-wide commands (resolving or releasing all of a transaction's locks) scan for the locks and process them in
  several proposals. This is safe because the transaction's outcome is already decided. The scan for locks to resolve
  skips in-memory pessimistic locks (see `store.memory_locks`).

`TxnKv.reads` handles transactional reads, and `TxnKv.locks` handles pessimistic lock requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

from google.protobuf.message import Message

from drillyard.emulator.store.commands import DeleteRange, Write
from drillyard.emulator.store.memory_locks import MemoryLocks
from drillyard.emulator.store.messages import Outcome
from drillyard.emulator.store.mvcc import Lock, LockKind
from drillyard.emulator.store.reads import scan_garbage_slice, scan_locks_slice
from drillyard.emulator.store.state import FAMILIES
from drillyard.emulator.store.transactions import Kind, TxnCommandResult, build_gc_command, build_txn_command
from drillyard.emulator.store.txn_buffer import TxnBuffer
from drillyard.emulator.tikv.api_version import ApiVersion, VersionMismatch
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.heartbeats import TrafficCounters
from drillyard.emulator.tikv.lock_waits import LockWaitManager
from drillyard.emulator.tikv.region_access import RegionRequestError
from drillyard.emulator.tikv.throttling import FlowControl, WriteQuota
from drillyard.emulator.tikv.txn_locks import TxnLocks
from drillyard.emulator.tikv.txn_metrics import COMMAND_LABELS, TxnMetrics
from drillyard.emulator.tikv.txn_reads import TxnReads
from drillyard.emulator.tikv.txn_responses import TxnResponder, check_key_sizes, clip_to_region
from drillyard.wire import errorpb, keys, kvrpcpb

GC_BATCH_KEYS = 128

Response = TypeVar("Response", bound=Message)


class TxnKv:
    def __init__(
        self,
        waits: LockWaitManager,
        concurrency: ConcurrencyManager,
        traffic: TrafficCounters,
        metrics: TxnMetrics,
        version: ApiVersion = ApiVersion.V1,
    ) -> None:
        self.quota: WriteQuota | None = None
        self.flow_control: FlowControl | None = None
        self._access = waits.access
        self._waits = waits
        self._concurrency = concurrency
        self._traffic = traffic
        self._metrics = metrics
        self._version = version
        self._memory_locks = MemoryLocks()
        self._responder = TxnResponder(version)
        self.reads = TxnReads(waits.access, concurrency, traffic, self._responder)
        self.locks = TxnLocks(waits, self._responder, self._propose_lock)
        metrics.waiters.read_from(lambda: waits.waiter_count)
        waits.on_end = metrics.lifetime.observe

    # ---- commands with keys ----

    async def prewrite(self, request: kvrpcpb.PrewriteRequest) -> kvrpcpb.PrewriteResponse:
        async def fill_response(answer: kvrpcpb.PrewriteResponse) -> None:
            check_key_sizes(request.mutations)
            answer.CopyFrom((await self._prewrite(request)).answer)

        return await self._responder.build_response(request, kvrpcpb.PrewriteResponse(), fill_response)

    async def _prewrite(self, request: kvrpcpb.PrewriteRequest) -> TxnCommandResult:
        state = self._concurrency.state
        if any(mutation.op in (kvrpcpb.Op.Insert, kvrpcpb.Op.CheckNotExists) for mutation in request.mutations):
            state.on_read(request.start_version)
        is_late = request.for_update_ts != 0 and state.was_committed(request.start_version)
        if not request.use_async_commit and not request.try_one_pc:
            return await self._propose(Kind.PREWRITE, request, is_retry=is_late)
        await self._concurrency.sync_max_ts(request.context)
        in_flight = state.begin_prewrite(keys.encode(mutation.key) for mutation in request.mutations)

        def on_finished(_: Outcome) -> None:
            state.end_prewrite(in_flight)

        try:
            outcome = await self._propose(Kind.PREWRITE, request, on_finished, read_ts=state.read_ts, is_retry=is_late)
        except RegionRequestError:  # `on_finished` may never run. A cancelled prewrite, however, stays in flight.
            state.end_prewrite(in_flight)
            raise
        if outcome.answer.one_pc_commit_ts:
            state.on_commit(request.start_version)
        return outcome

    async def commit(self, request: kvrpcpb.CommitRequest) -> kvrpcpb.CommitResponse:
        answer = await self._run_command(Kind.COMMIT, request, kvrpcpb.CommitResponse())
        if answer.commit_version:
            self._concurrency.state.on_commit(request.start_version)
        return answer

    async def batch_rollback(self, request: kvrpcpb.BatchRollbackRequest) -> kvrpcpb.BatchRollbackResponse:
        return await self._run_command(Kind.BATCH_ROLLBACK, request, kvrpcpb.BatchRollbackResponse())

    async def cleanup(self, request: kvrpcpb.CleanupRequest) -> kvrpcpb.CleanupResponse:
        self._concurrency.state.on_read(request.start_version)
        return await self._run_command(Kind.CLEANUP, request, kvrpcpb.CleanupResponse())

    async def check_txn_status(self, request: kvrpcpb.CheckTxnStatusRequest) -> kvrpcpb.CheckTxnStatusResponse:
        for ts in (request.lock_ts, request.current_ts, request.caller_start_ts):
            self._concurrency.state.on_read(ts)
        answer = await self._run_command(Kind.CHECK_TXN_STATUS, request, kvrpcpb.CheckTxnStatusResponse())
        if answer.commit_version:
            self._concurrency.state.on_commit(request.lock_ts)
        return answer

    async def check_secondary_locks(
        self, request: kvrpcpb.CheckSecondaryLocksRequest
    ) -> kvrpcpb.CheckSecondaryLocksResponse:
        self._concurrency.state.on_read(request.start_version)
        answer = await self._run_command(Kind.CHECK_SECONDARY_LOCKS, request, kvrpcpb.CheckSecondaryLocksResponse())
        if answer.commit_ts:
            self._concurrency.state.on_commit(request.start_version)
        return answer

    async def txn_heart_beat(self, request: kvrpcpb.TxnHeartBeatRequest) -> kvrpcpb.TxnHeartBeatResponse:
        return await self._run_command(Kind.TXN_HEART_BEAT, request, kvrpcpb.TxnHeartBeatResponse())

    async def _run_command(self, kind: Kind, request: Any, answer: Response) -> Response:
        async def fill_response(answer: Any) -> None:
            answer.CopyFrom((await self._propose(kind, request)).answer)

        return await self._responder.build_response(request, answer, fill_response)

    async def _propose(
        self,
        kind: Kind,
        request: Any,
        on_outcome: Callable[[Outcome], None] = lambda outcome: None,
        **more: Any,
    ) -> TxnCommandResult:
        """Propose a transactional command, wake the waiters for any locks that it releases, and return its outcome.

        `on_outcome` is called in apply order, even if the client has disconnected.
        """

        def on_finished(outcome: Outcome) -> None:
            on_outcome(outcome)
            if isinstance(outcome, TxnCommandResult) and outcome.applied is not None:
                self._update_memory_locks(kind, request, outcome.applied)
                for released in outcome.released:
                    self._waits.wake_waiters(released)

        with self._metrics.track_command(kind) as record:
            outcome = await self._access.propose(request.context, build_txn_command(kind, request, **more), on_finished)
            assert isinstance(outcome, TxnCommandResult)
            if kind == Kind.PREWRITE:
                record.has_conflict = any(error.HasField("conflict") for error in outcome.answer.errors)
        self._traffic.keys_written += max(1, len(outcome.released))
        self._traffic.bytes_written += (size := request.ByteSize())
        if self.quota and (delay_s := self.quota.delay_s(COMMAND_LABELS[kind], size)):
            await asyncio.sleep(delay_s)
        if self.flow_control:
            await self.flow_control.wait_for_turn(size)
        return outcome

    def _update_memory_locks(self, kind: Kind, request: Any, applied: TxnBuffer) -> None:
        region_id = request.context.region_id
        if kind == Kind.PESSIMISTIC_LOCK and self._waits.limits.in_memory:
            self._memory_locks.add(region_id, self._access.leader_epoch(region_id), applied, request.primary_lock)
        else:
            self._memory_locks.remove(region_id, applied)

    async def _propose_lock(
        self, request: kvrpcpb.PessimisticLockRequest, on_outcome: Callable[[Outcome], None]
    ) -> TxnCommandResult:
        reads = request.return_values or request.check_existence
        if reads or any(mutation.assertion == kvrpcpb.Assertion.NotExist for mutation in request.mutations):
            self._concurrency.state.on_read(request.for_update_ts)
        return await self._propose(Kind.PESSIMISTIC_LOCK, request, on_outcome)

    # ---- region-wide commands ----

    async def pessimistic_rollback(
        self, request: kvrpcpb.PessimisticRollbackRequest
    ) -> kvrpcpb.PessimisticRollbackResponse:
        answer = kvrpcpb.PessimisticRollbackResponse()
        if request.keys:
            return await self._run_command(Kind.PESSIMISTIC_ROLLBACK, request, answer)

        async def fill_response(answer: kvrpcpb.PessimisticRollbackResponse) -> None:
            """Release all of the transaction's pessimistic locks in the region."""

            def is_wanted(key: bytes, lock: Lock) -> bool:
                is_older = lock.for_update_ts <= request.for_update_ts
                return lock.kind is LockKind.PESSIMISTIC and lock.start_ts == request.start_version and is_older

            async def release(start_ts: int, plain: list[bytes]) -> bool:
                part = kvrpcpb.PessimisticRollbackRequest(
                    context=request.context, start_version=start_ts, for_update_ts=request.for_update_ts, keys=plain
                )
                answer.CopyFrom((await self._propose(Kind.PESSIMISTIC_ROLLBACK, part)).answer)
                return not answer.errors

            await self._for_each_lock_batch(request.context, request.start_version, is_wanted, release)

        return await self._responder.build_response(request, answer, fill_response)

    async def resolve_lock(self, request: kvrpcpb.ResolveLockRequest) -> kvrpcpb.ResolveLockResponse:
        commit_versions = {request.start_version: request.commit_version}
        if request.txn_infos and not request.start_version:
            commit_versions = {info.txn: info.status for info in request.txn_infos}
        for start_ts, commit_ts in commit_versions.items():
            if commit_ts:
                self._concurrency.state.on_commit(start_ts)
        if request.keys:
            return await self._run_command(Kind.RESOLVE_LOCK, request, kvrpcpb.ResolveLockResponse())

        def is_wanted(key: bytes, lock: Lock) -> bool:
            region_id = request.context.region_id
            leader_epoch = self._access.leader_epoch(region_id)
            return lock.start_ts in commit_versions and not self._memory_locks.has(
                region_id, leader_epoch, key, lock.start_ts
            )

        async def fill_response(answer: kvrpcpb.ResolveLockResponse) -> None:
            async def resolve(start_ts: int, plain: list[bytes]) -> bool:
                part = kvrpcpb.ResolveLockRequest(
                    context=request.context,
                    start_version=start_ts,
                    commit_version=commit_versions[start_ts],
                    keys=plain,
                )
                answer.CopyFrom((await self._propose(Kind.RESOLVE_FOUND, part)).answer)
                return not answer.HasField("error")

            await self._for_each_lock_batch(request.context, max(commit_versions), is_wanted, resolve)

        return await self._responder.build_response(request, kvrpcpb.ResolveLockResponse(), fill_response)

    async def _for_each_lock_batch(
        self,
        context: kvrpcpb.Context,
        max_ts: int,
        is_wanted: Callable[[bytes, Lock], bool],
        act: Callable[[int, list[bytes]], Any],
    ) -> None:
        """Scan the region's locks and call `act(start_ts, user_keys)` for each transaction's matching locks.

        The scan stops when `act` returns False.
        """
        async with self._access.open_live_reader(context) as (region, reading):
            span = clip_to_region(region, b"", b"")
            while span is not None:
                part = scan_locks_slice(reading, span, max_ts)
                found: dict[int, list[bytes]] = {}
                for key, lock in part.locks:
                    if is_wanted(key, lock):
                        found.setdefault(lock.start_ts, []).append(keys.decode(key)[0])
                for start_ts, plain in found.items():
                    if not await act(start_ts, plain):
                        return
                span = part.rest
                await asyncio.sleep(0)

    async def gc(self, request: kvrpcpb.GCRequest) -> kvrpcpb.GCResponse:
        async def fill_response(answer: kvrpcpb.GCResponse) -> None:
            await self.collect_garbage(request.context, request.safe_point)

        return await self._responder.build_response(request, kvrpcpb.GCResponse(), fill_response)

    async def collect_garbage(self, context: kvrpcpb.Context, safe_point: int) -> int:
        """Garbage-collect the region's old versions and return the number of keys affected.

        Raises `RegionRequestError`.
        """
        count = 0
        async with self._access.open_live_reader(context) as (region, reading):
            span = clip_to_region(region, b"", b"")
            while span is not None:
                part = scan_garbage_slice(reading, span, safe_point)
                for first in range(0, len(part.keys), GC_BATCH_KEYS):
                    command = build_gc_command(part.keys[first : first + GC_BATCH_KEYS], safe_point)
                    await self._access.propose(context, command)
                count += len(part.keys)
                span = part.rest
                await asyncio.sleep(0)
        return count

    async def delete_range(self, request: kvrpcpb.DeleteRangeRequest) -> kvrpcpb.DeleteRangeResponse:
        """Permanently delete a key range, with all its locks and versions. The range must no longer be in use."""
        answer = kvrpcpb.DeleteRangeResponse()
        try:
            self._version.check_transaction(request)
            if not request.notify_only:
                start, end = keys.encode(request.start_key), keys.encode(request.end_key)  # an empty end is invalid
                if start >= end:
                    shown = f"start_key: {list(start)}, end_key: {list(end)}"
                    raise RegionRequestError(errorpb.Error(message=f"invalid delete range command, {shown}"))
                self._access.check_range_end(request.context, end)
                await self._access.propose(
                    request.context, Write(tuple(DeleteRange(start, end, family) for family in FAMILIES))
                )
        except RegionRequestError as rejected:
            answer.region_error.CopyFrom(rejected.error)
        except VersionMismatch as mismatch:
            answer.error = str(mismatch)
        return answer
