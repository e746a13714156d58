"""Runs YCSB workloads against TiKV's raw API and records each operation in the history.

A write that may have been applied is never resent. A write that definitely failed is retried until the operation
times out, as in any TiKV client, so a leader change makes an operation slow instead of failing it.

TiKV has no concept of fields, so updating one field reads the record, changes it and writes it back. Concurrent
updates can therefore overwrite each other, as in YCSB's other key-value bindings. A scan is recorded as one read per
returned record.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from pathlib import Path

from drillyard.clients.api_versions import detect_raw_key_codec
from drillyard.clients.calls import CallFailed
from drillyard.clients.raw_keys import RawKeyCodec
from drillyard.clients.region_requests import (
    ENTRY_TOO_LARGE,
    RegionRequestSender,
    RequestEffect,
    RequestMaybeApplied,
    RequestNotApplied,
    RetryBackoff,
)
from drillyard.clients.tikv import KEY_TOO_LARGE, AttemptResult, classify_error_text
from drillyard.load import data_check, history
from drillyard.load.data_check import LoadVerdict
from drillyard.load.distributions import LoadRandom, fnv64
from drillyard.load.history import HistoryWriter
from drillyard.load.operations import LoadOperationKind, OperationGenerator
from drillyard.load.pacing import OperationResult
from drillyard.load.properties import BadPlan, WorkloadProperties
from drillyard.load.records import RecordGenerator, digest
from drillyard.model.topology import TopologyProblem
from drillyard.system.waiting import CLOCK, Clock
from drillyard.wire import kvrpcpb

RECORDS_PER_BATCH = 64  # records per request during the initial write and the final read
BULK_CLIENTS = 8  # concurrent clients during the initial write and the final read
REQUEST_BYTES = 1 << 20  # maximum record data per request or response; a larger record is sent on its own
BULK_BYTES_IN_FLIGHT = 4 << 20  # use fewer bulk clients if one record per client would exceed this total


class YcsbLoad:
    def __init__(
        self,
        requests: RegionRequestSender,
        core: WorkloadProperties,
        chance: LoadRandom,
        run: int,
        log: HistoryWriter,
        timeout_s: float,
        clock: Clock = CLOCK,
    ) -> None:
        self.acknowledged = 0
        self.unknown = 0
        self.undecided = 0
        self.not_found = 0
        self._requests = requests
        self._properties = core
        self._operations = OperationGenerator(core, chance)
        self._records = RecordGenerator(core, chance, run)
        self._keys = RawKeyCodec()
        self._history = log
        self._clock = clock
        self._timeout_s = timeout_s
        self._written_ids: set[int] = set()  # IDs of the records that were or may have been written

    def close(self) -> None:
        self._requests.close()

    def reconnect(self, address: str) -> None:
        self._requests.reconnect(address)

    async def connect(self, until: float) -> None:
        self._keys = await detect_raw_key_codec(self._requests, self._records.key_range[0], until)

    def _key(self, name: int) -> bytes:
        return self._keys.to_wire(self._records.key(name))

    # ---- Initial write and final read ----

    async def write_initial_data(self, patience_s: float) -> None:
        """Write every record once.

        Raises `CallFailed` if a batch keeps failing for `patience_s` seconds, and `BadPlan` if the cluster rejects
        the keys or values as too large.
        """
        numbers = range(self._properties.first, self._properties.first + self._properties.count)
        await self._process_in_batches(
            map(self._records.record_id, numbers), lambda some: self._write_batch_with_retries(some, patience_s)
        )

    async def _write_batch_with_retries(self, names: list[int], patience_s: float) -> None:
        pauses = RetryBackoff(asyncio.get_running_loop().time() + patience_s)
        while (failure := await self._write_batch(names)) is not None:
            if failure.kind == ENTRY_TOO_LARGE and len(names) > 1:
                await self._write_batch_with_retries(names[::2], patience_s)
                names = names[1::2]
            elif failure.kind == ENTRY_TOO_LARGE:
                fix = "lower --value-bytes or fieldlength, or raise raftstore.raft-entry-max-size"
                raise BadPlan(
                    [TopologyProblem("fieldlength", f"the records are too large for this cluster: {failure.text}", fix)]
                )
            elif failure.kind == KEY_TOO_LARGE:
                fix = "shorten table, keyprefix or zeropadding, or raise storage.max-key-size"
                raise BadPlan(
                    [TopologyProblem("table", f"the keys are too long for this cluster: {failure.text}", fix)]
                )
            elif not await pauses.wait():
                raise failure

    async def _write_batch(self, names: list[int]) -> CallFailed | None:
        written = {self._key(name): (name, self._records.new_value()) for name in names}
        called = self._clock.monotonic()

        def request_for(some: list[bytes]) -> object:
            return kvrpcpb.RawBatchPutRequest(pairs=[kvrpcpb.KvPair(key=key, value=written[key][1]) for key in some])

        failure: CallFailed | None
        try:
            answers = await self._requests.send_per_region(
                written, "raw_batch_put", request_for, self._deadline(), RequestEffect.WRITE
            )
            failure = next(
                (
                    RequestMaybeApplied(classify_error_text(answer.error), answer.error)
                    for answer in answers
                    if answer.error
                ),
                None,
            )
        except (RequestNotApplied, RequestMaybeApplied) as failed:  # the write may have succeeded in some regions
            failure = failed
        for name, value in written.values():
            self._record_write(history.UNKNOWN if failure else history.WRITTEN, called, name, digest(value))
        return failure

    async def read_initial_state(self, until: float) -> None:
        """When using existing records, detect whether they came from go-ycsb, which hashes keys differently."""
        if self._written_ids or self._properties.insertorder != "hashed":
            return
        record = max(1, self._properties.first)  # record 0 has the same hash in both byte orders
        ours, theirs = self._key(fnv64(record)), self._key(fnv64(record, "big"))
        answers = await self._requests.send_per_region(
            (ours, theirs), "raw_batch_get", lambda some: kvrpcpb.RawBatchGetRequest(keys=some), until
        )
        if [pair.key for answer in answers for pair in answer.pairs] == [theirs]:
            self._records.hash_order = "big"

    async def read_final_state(self, until: float) -> None:
        """Read back every written record for the final check. `undecided` counts the records left unread."""
        self.undecided = len(self._written_ids)

        async def read(names: list[int]) -> None:
            if await self._read_batch(names, until):
                self.undecided -= len(names)

        await self._process_in_batches(self._written_ids, read)

    async def _process_in_batches(self, names: Iterable[int], work: Callable[[list[int]], Awaitable[None]]) -> None:
        """Call `work` concurrently on batches of records. The first failure cancels the remaining batches."""
        left, at_once = iter(names), self._properties.fitting(REQUEST_BYTES, RECORDS_PER_BATCH)

        async def run_worker() -> None:
            while part := list(islice(left, at_once)):
                await work(part)

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(self._properties.fitting(BULK_BYTES_IN_FLIGHT, BULK_CLIENTS)):
                    group.create_task(run_worker())
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None

    async def _read_batch(self, names: list[int], until: float) -> bool:
        keys = {self._key(name): name for name in names}
        called = self._clock.monotonic()
        try:
            answers = await self._requests.send_per_region(
                keys, "raw_batch_get", lambda some: kvrpcpb.RawBatchGetRequest(keys=some), until
            )
        except RequestNotApplied:
            return False
        pairs = [pair for answer in answers for pair in answer.pairs]
        if any(pair.HasField("error") for pair in pairs):
            return False
        found = {keys[pair.key]: digest(pair.value) for pair in pairs}
        returned = self._clock.monotonic()
        for name in names:
            self._history.add(history.LAST_READ, called, returned, name, found.get(name, digest(None)))
        return True

    # ---- Individual operations ----

    async def run_operation(self) -> OperationResult:
        operation = self._operations.next()
        name = self._records.record_id(operation.record)
        try:
            match operation.act:
                case LoadOperationKind.READ:
                    await self._get(name)
                case LoadOperationKind.SCAN:
                    await self._scan(name, operation.length)
                case LoadOperationKind.INSERT:
                    await self._put(name, self._records.new_value())
                case LoadOperationKind.UPDATE:
                    value = None if self._records.writes_all_fields else await self._get(name)
                    await self._put(name, self._records.updated_value(value))
                case LoadOperationKind.READ_MODIFY_WRITE:
                    await self._put(name, self._records.updated_value(await self._get(name)))
        except (RequestNotApplied, RequestMaybeApplied) as failure:
            result = AttemptResult.UNKNOWN if isinstance(failure, RequestMaybeApplied) else AttemptResult.FAILED
            return OperationResult(result, self._records.key(name).decode(), failure.text)
        finally:
            if operation.act is LoadOperationKind.INSERT:
                self._operations.mark_insert_finished(operation.record)
        return OperationResult(AttemptResult.OK)

    async def _get(self, name: int) -> bytes | None:
        key = self._key(name)
        called = self._clock.monotonic()
        answer = await self._requests.send(key, "raw_get", kvrpcpb.RawGetRequest(key=key), self._deadline())
        if answer.error:
            raise RequestNotApplied("error", answer.error)
        value = None if answer.not_found else answer.value
        self.not_found += value is None
        self._history.add(history.READ, called, self._clock.monotonic(), name, digest(value))
        return value

    async def _put(self, name: int, value: bytes) -> None:
        key = self._key(name)
        called, result = self._clock.monotonic(), history.UNKNOWN
        try:
            request = kvrpcpb.RawPutRequest(key=key, value=value)
            answer = await self._requests.send(key, "raw_put", request, self._deadline(), RequestEffect.WRITE)
            if answer.error:
                raise RequestMaybeApplied("error", answer.error)
            result = history.WRITTEN
        except RequestNotApplied:
            result = history.FAILED
            raise
        finally:
            self._record_write(result, called, name, digest(value))

    async def _scan(self, name: int, length: int) -> None:
        start, end = self._key(name), self._keys.to_wire(self._records.key_range[1])
        until, called = self._deadline(), self._clock.monotonic()
        pauses, left = RetryBackoff(until), length
        while left > 0 and start < end:
            try:
                route = await self._requests.find_route(start)
                stop = (
                    self._keys.from_region_key(route.end)
                    if route.end and route.end < self._keys.to_region_key(end)
                    else end
                )
                limit = self._properties.fitting(REQUEST_BYTES, left)
                request = kvrpcpb.RawScanRequest(start_key=start, end_key=stop, limit=limit)
                answer = await self._requests.send_once(route, "raw_scan", request, until)
            except RequestNotApplied as failure:
                if failure.is_final or not await pauses.wait():
                    raise
                continue
            returned = self._clock.monotonic()
            for pair in answer.kvs:
                if pair.HasField("error"):
                    raise RequestNotApplied("error", str(pair.error))
                if (found := self._records.parse_record_id(self._keys.from_wire(pair.key))) is not None:
                    self._history.add(history.READ, called, returned, found, digest(pair.value))
            left -= len(answer.kvs)
            start = answer.kvs[-1].key + b"\0" if len(answer.kvs) == limit else stop
        self.not_found += left == length

    def _deadline(self) -> float:
        return asyncio.get_running_loop().time() + self._timeout_s

    def _record_write(self, result: bytes, called: float, name: int, value: int) -> None:
        self._history.add(result, called, self._clock.monotonic(), name, value)
        if result != history.FAILED:
            self._written_ids.add(name)
            self.acknowledged += result == history.WRITTEN
            self.unknown += result == history.UNKNOWN

    @staticmethod
    def check_history(path: Path) -> LoadVerdict:
        return data_check.check_history(path)
