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

from drillyard.clients.api_versions import negotiate_raw
from drillyard.clients.calls import CallFailed
from drillyard.clients.raw_keys import RawKeys
from drillyard.clients.region_requests import ENTRY_TOO_LARGE, MaybeDone, NotDone, Pauses, RegionRequests, RequestEffect
from drillyard.clients.tikv import KEY_TOO_LARGE, AttemptResult, kind_of_text
from drillyard.load import history, verdict
from drillyard.load.distributions import Chance, fnv64
from drillyard.load.history import History
from drillyard.load.operations import LoadOperationKind, Operations
from drillyard.load.pacing import OperationResult
from drillyard.load.properties import BadPlan, WorkloadProperties
from drillyard.load.records import Records, digest
from drillyard.load.verdict import LoadVerdict
from drillyard.model.topology import TopologyProblem
from drillyard.system.waiting import CLOCK, Clock
from drillyard.wire import kvrpcpb

AT_ONCE = 64  # records per request during the initial write and the final read
CLIENTS = 8  # concurrent clients during the initial write and the final read
REQUEST_BYTES = 1 << 20  # maximum record data per request or response; a larger record is sent on its own
SHARED_BYTES = 4 << 20  # use fewer bulk clients if one record per client would exceed this total


class RecordLoad:
    def __init__(
        self,
        requests: RegionRequests,
        core: WorkloadProperties,
        chance: Chance,
        run: int,
        log: History,
        timeout_s: float,
        clock: Clock = CLOCK,
    ) -> None:
        self.acknowledged = 0
        self.unknown = 0
        self.undecided = 0
        self.not_found = 0
        self._requests = requests
        self._core = core
        self._operations = Operations(core, chance)
        self._records = Records(core, chance, run)
        self._keys = RawKeys()
        self._log = log
        self._clock = clock
        self._timeout_s = timeout_s
        self._names: set[int] = set()  # IDs of the records that were or may have been written

    def close(self) -> None:
        self._requests.close()

    def reconnect(self, address: str) -> None:
        self._requests.reconnect(address)

    async def connect(self, until: float) -> None:
        self._keys = await negotiate_raw(self._requests, self._records.range[0], until)

    def _key(self, name: int) -> bytes:
        return self._keys.sent(self._records.key(name))

    # ---- Initial write and final read ----

    async def fill(self, patience_s: float) -> None:
        """Write every record once.

        Raises `CallFailed` if a batch keeps failing for `patience_s` seconds, and `BadPlan` if the cluster rejects
        the keys or values as too large.
        """
        numbers = range(self._core.first, self._core.first + self._core.count)
        await self._in_parts(map(self._records.name, numbers), lambda some: self._fill_some(some, patience_s))

    async def _fill_some(self, names: list[int], patience_s: float) -> None:
        pauses = Pauses(asyncio.get_running_loop().time() + patience_s)
        while (failure := await self._write_some(names)) is not None:
            if failure.kind == ENTRY_TOO_LARGE and len(names) > 1:
                await self._fill_some(names[::2], patience_s)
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
            elif not await pauses.rest():
                raise failure

    async def _write_some(self, names: list[int]) -> CallFailed | None:
        written = {self._key(name): (name, self._records.new()) for name in names}
        called = self._clock.monotonic()

        def request_for(some: list[bytes]) -> object:
            return kvrpcpb.RawBatchPutRequest(pairs=[kvrpcpb.KvPair(key=key, value=written[key][1]) for key in some])

        failure: CallFailed | None
        try:
            answers = await self._requests.ask_all(
                written, "raw_batch_put", request_for, self._until(), RequestEffect.WRITE
            )
            failure = next((MaybeDone(kind_of_text(each.error), each.error) for each in answers if each.error), None)
        except (NotDone, MaybeDone) as failed:  # the write may have succeeded in some regions
            failure = failed
        for name, value in written.values():
            self._add_write(history.UNKNOWN if failure else history.WRITTEN, called, name, digest(value))
        return failure

    async def begin(self, until: float) -> None:
        """When using existing records, detect whether they came from go-ycsb, which hashes keys differently."""
        if self._names or self._core.insertorder != "hashed":
            return
        record = max(1, self._core.first)  # record 0 has the same hash in both byte orders
        ours, theirs = self._key(fnv64(record)), self._key(fnv64(record, "big"))
        answers = await self._requests.ask_all(
            (ours, theirs), "raw_batch_get", lambda some: kvrpcpb.RawBatchGetRequest(keys=some), until
        )
        if [pair.key for answer in answers for pair in answer.pairs] == [theirs]:
            self._records.hash_order = "big"

    async def read_all(self, until: float) -> None:
        """Read back every written record for the final check. `undecided` counts the records left unread."""
        self.undecided = len(self._names)

        async def read(names: list[int]) -> None:
            if await self._read_some(names, until):
                self.undecided -= len(names)

        await self._in_parts(self._names, read)

    async def _in_parts(self, names: Iterable[int], work: Callable[[list[int]], Awaitable[None]]) -> None:
        """Call `work` concurrently on batches of records. The first failure cancels the remaining batches."""
        left, at_once = iter(names), self._core.fitting(REQUEST_BYTES, AT_ONCE)

        async def client() -> None:
            while part := list(islice(left, at_once)):
                await work(part)

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(self._core.fitting(SHARED_BYTES, CLIENTS)):
                    group.create_task(client())
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None

    async def _read_some(self, names: list[int], until: float) -> bool:
        keys = {self._key(name): name for name in names}
        called = self._clock.monotonic()
        try:
            answers = await self._requests.ask_all(
                keys, "raw_batch_get", lambda some: kvrpcpb.RawBatchGetRequest(keys=some), until
            )
        except NotDone:
            return False
        pairs = [pair for answer in answers for pair in answer.pairs]
        if any(pair.HasField("error") for pair in pairs):
            return False
        found = {keys[pair.key]: digest(pair.value) for pair in pairs}
        returned = self._clock.monotonic()
        for name in names:
            self._log.add(history.LAST_READ, called, returned, name, found.get(name, digest(None)))
        return True

    # ---- Individual operations ----

    async def one(self) -> OperationResult:
        operation = self._operations.next()
        name = self._records.name(operation.record)
        try:
            match operation.act:
                case LoadOperationKind.READ:
                    await self._get(name)
                case LoadOperationKind.SCAN:
                    await self._scan(name, operation.length)
                case LoadOperationKind.INSERT:
                    await self._put(name, self._records.new())
                case LoadOperationKind.UPDATE:
                    value = None if self._records.writes_all else await self._get(name)
                    await self._put(name, self._records.changed(value))
                case LoadOperationKind.READ_MODIFY_WRITE:
                    await self._put(name, self._records.changed(await self._get(name)))
        except (NotDone, MaybeDone) as failure:
            result = AttemptResult.UNKNOWN if isinstance(failure, MaybeDone) else AttemptResult.FAILED
            return OperationResult(result, self._records.key(name).decode(), failure.text)
        finally:
            if operation.act is LoadOperationKind.INSERT:
                self._operations.finished(operation.record)
        return OperationResult(AttemptResult.OK)

    async def _get(self, name: int) -> bytes | None:
        key = self._key(name)
        called = self._clock.monotonic()
        answer = await self._requests.ask(key, "raw_get", kvrpcpb.RawGetRequest(key=key), self._until())
        if answer.error:
            raise NotDone("error", answer.error)
        value = None if answer.not_found else answer.value
        self.not_found += value is None
        self._log.add(history.READ, called, self._clock.monotonic(), name, digest(value))
        return value

    async def _put(self, name: int, value: bytes) -> None:
        key = self._key(name)
        called, result = self._clock.monotonic(), history.UNKNOWN
        try:
            request = kvrpcpb.RawPutRequest(key=key, value=value)
            answer = await self._requests.ask(key, "raw_put", request, self._until(), RequestEffect.WRITE)
            if answer.error:
                raise MaybeDone("error", answer.error)
            result = history.WRITTEN
        except NotDone:
            result = history.FAILED
            raise
        finally:
            self._add_write(result, called, name, digest(value))

    async def _scan(self, name: int, length: int) -> None:
        start, end = self._key(name), self._keys.sent(self._records.range[1])
        until, called = self._until(), self._clock.monotonic()
        pauses, left = Pauses(until), length
        while left > 0 and start < end:
            try:
                route = await self._requests.find(start)
                stop = self._keys.at(route.end) if route.end and route.end < self._keys.place(end) else end
                limit = self._core.fitting(REQUEST_BYTES, left)
                request = kvrpcpb.RawScanRequest(start_key=start, end_key=stop, limit=limit)
                answer = await self._requests.attempt(route, "raw_scan", request, until)
            except NotDone as failure:
                if failure.is_final or not await pauses.rest():
                    raise
                continue
            returned = self._clock.monotonic()
            for pair in answer.kvs:
                if pair.HasField("error"):
                    raise NotDone("error", str(pair.error))
                if (found := self._records.name_in(self._keys.received(pair.key))) is not None:
                    self._log.add(history.READ, called, returned, found, digest(pair.value))
            left -= len(answer.kvs)
            start = answer.kvs[-1].key + b"\0" if len(answer.kvs) == limit else stop
        self.not_found += left == length

    def _until(self) -> float:
        return asyncio.get_running_loop().time() + self._timeout_s

    def _add_write(self, result: bytes, called: float, name: int, value: int) -> None:
        self._log.add(result, called, self._clock.monotonic(), name, value)
        if result != history.FAILED:
            self._names.add(name)
            self.acknowledged += result == history.WRITTEN
            self.unknown += result == history.UNKNOWN

    @staticmethod
    def judge(path: Path) -> LoadVerdict:
        return verdict.judge(path)
