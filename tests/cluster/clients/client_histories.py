"""Workloads that record an operation history, running tikv-python and Drillyard's client on the same keys.

- All times come from one monotonic clock, and responses are recorded unchanged.
- A write that gets no response has an unknown outcome.
- If tikv-python's debug log shows that it retried a write which may already have been applied, an extra write with an
  unknown outcome is recorded.
- Keys used for compare-and-swap are only written in TiKV's atomic mode.
- Every value is unique.
"""

from __future__ import annotations

import asyncio
import logging
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import tikv

from drillyard.clients.tikv import AttemptResult
from drillyard.clients.tikv import CallResult as OurOutcome
from drillyard.clients.tikv import RawClient as OurClient
from drillyard.consistency.linearizability import ClientOperation, ClientOperationKind, Outcome
from tests.support.waiting import until

TIMEOUT_S = 2.0  # per call; also limits how long a paused leader can block a worker
PACE_S = 0.004
MOST_OPERATIONS = 4000  # per worker


@dataclass(slots=True)
class Call:
    """An in-flight client call. `repeats` counts the client's internal retries."""

    client: str
    called: float
    repeats: int = 0

    def operation(self, kind: ClientOperationKind, key: bytes, value: bytes | None = None) -> ClientOperation:
        return ClientOperation(kind, key, self.called, time.monotonic(), value, client=self.client)


class History:
    """All workers' operations on a private set of keys, and each worker's count of acknowledged operations."""

    def __init__(self, seed: str) -> None:
        self._lock = threading.Lock()
        self.seed = seed
        self.plain = [f"plain-{seed}-{i}".encode() for i in range(8)]
        self.swapped = [f"swap-{seed}-{i}".encode() for i in range(4)]
        self.operations: list[ClientOperation] = []
        self.acknowledged: Counter[str] = Counter()
        self.trouble: Counter[str] = Counter()

    def add(self, operations: Sequence[ClientOperation], repeats: int = 0) -> None:
        again = [
            replace(op, outcome=Outcome.UNKNOWN) for op in operations if op.kind is not ClientOperationKind.GET
        ] * repeats
        with self._lock:
            self.operations += [*operations, *again]
            done = [op for op in operations if op.outcome is Outcome.OK]
            if done:
                self.acknowledged[done[0].client] += 1

    def note(self, trouble: str) -> None:
        with self._lock:
            self.trouble[trouble] += 1


class _Repeats(logging.Filter):
    """Counts, per thread, the attempts that tikv-python retried although they may have been applied."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: dict[int, Call] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        call = self.calls.get(record.thread or 0)
        if call is not None and str(record.msg).startswith("retrying") and isinstance(record.args, tuple):
            _, reason, cause = record.args
            harmless = reason == "pd_rpc" or "not_leader" in str(cause) or "no leader" in str(cause)
            call.repeats += not harmless
        return False  # suppress the log record


@contextmanager
def repeats_told() -> Iterator[_Repeats]:
    logger = logging.getLogger("tikv")
    told, level = _Repeats(), logger.level
    logger.addFilter(told)
    logger.setLevel(logging.DEBUG)
    try:
        yield told
    finally:
        logger.setLevel(level)
        logger.removeFilter(told)


class Worker:
    """A client that runs operations sequentially until it is stopped."""

    def __init__(self, name: str, history: History) -> None:
        self.name = name
        self.history = history
        self.chance = random.Random(f"{history.seed}/{name}")
        self._written = 0

    def value(self) -> bytes:
        self._written += 1
        return f"{self.name}.{self._written}".encode()

    def some(self) -> list[bytes]:
        return sorted(self.chance.sample(self.history.plain, 3))

    def range(self) -> tuple[list[bytes], bytes, bytes]:
        """Return some consecutive keys from the history and the scan bounds that cover exactly those keys."""
        first = self.chance.randrange(len(self.history.plain) - 2)
        keys = self.history.plain[first : first + 3]
        return keys, keys[0], keys[-1] + b"\0"


class PlainPython(Worker):
    """A tikv-python worker that uses every operation except compare-and-swap."""

    def __init__(self, name: str, history: History, endpoints: list[str], told: _Repeats) -> None:
        super().__init__(name, history)
        self._client = tikv.RawClient(endpoints, timeout=TIMEOUT_S, atomic=self.atomic)
        self._told = told
        self._seen: dict[bytes, bytes | None] = {}

    atomic = False

    def run(self, stop: threading.Event) -> None:
        with self._client:
            for _ in range(MOST_OPERATIONS):
                if stop.wait(PACE_S):
                    return
                self.step()

    def step(self) -> None:
        dice = self.chance.randrange(100)
        key = self.chance.choice(self.history.plain)
        if dice < 35:
            self._get(key)
        elif dice < 60:
            value = self.value()
            self._write(ClientOperationKind.PUT, {key: value}, lambda: self._client.put(key, value))
        elif dice < 66:
            self._write(ClientOperationKind.DELETE, {key: None}, lambda: self._client.delete(key))
        elif dice < 74:
            pairs = {k: self.value() for k in self.some()}
            self._write(ClientOperationKind.PUT, pairs, lambda: self._client.put_many(pairs))
        elif dice < 78:
            keys = self.some()
            self._write(ClientOperationKind.DELETE, dict.fromkeys(keys), lambda: self._client.delete_many(keys))
        elif dice < 82:
            keys, start, end = self.range()
            self._write(ClientOperationKind.DELETE, dict.fromkeys(keys), lambda: self._client.delete_range(start, end))
        elif dice < 90:
            keys = self.some()
            self._read(keys, lambda: self._client.get_many(keys))
        else:
            keys, start, end = self.range()
            back = dice >= 95
            self._read(keys, lambda: dict(self._client.scan(start, end, reverse=back)))

    def _get(self, key: bytes) -> bool:
        def look() -> dict[bytes, bytes]:
            found = self._client.get(key)
            return {} if found is None else {key: found}

        return self._read([key], look)

    def _read(self, keys: list[bytes], look: Callable[[], dict[bytes, bytes]]) -> bool:
        with self._call() as call:
            found = self._tried(look)
        if found is None:
            return False
        self._seen.update((key, found.get(key)) for key in keys)
        self.history.add([call.operation(ClientOperationKind.GET, key, found.get(key)) for key in keys])
        return True

    def _write(
        self, kind: ClientOperationKind, pairs: Mapping[bytes, bytes | None], write: Callable[[], object]
    ) -> None:
        with self._call() as call:
            done = self._tried(lambda: (write(),)) is not None
        outcome = Outcome.OK if done else Outcome.UNKNOWN
        operations = [replace(call.operation(kind, key, value), outcome=outcome) for key, value in pairs.items()]
        self.history.add(operations, call.repeats)

    def _tried(self, act: Callable[[], Any]) -> Any | None:
        try:
            return act()
        except tikv.TiKVError as error:
            self.history.note(f"{type(error).__name__}: {error}"[:160])
            return None

    @contextmanager
    def _call(self) -> Iterator[Call]:
        call = Call(self.name, time.monotonic())
        thread = threading.get_ident()
        self._told.calls[thread] = call
        try:
            yield call
        finally:
            del self._told.calls[thread]


class AtomicPython(PlainPython):
    """A tikv-python worker in atomic mode on the compare-and-swap keys. The client never retries a swap."""

    atomic = True

    def step(self) -> None:
        dice = self.chance.randrange(100)
        key = self.chance.choice(self.history.swapped)
        if dice < 35:
            self._get(key)
        elif dice < 88:
            self._swap(key, self._seen.get(key))
        elif dice < 96:
            value = self.value()
            self._write(ClientOperationKind.PUT, {key: value}, lambda: self._client.put(key, value))
        else:
            self._write(ClientOperationKind.DELETE, {key: None}, lambda: self._client.delete(key))

    def _swap(self, key: bytes, expected: bytes | None) -> None:
        new = self.value()
        with self._call() as call:
            answer = self._tried(lambda: self._client.compare_and_swap(key, expected, new))
        operation = replace(call.operation(ClientOperationKind.SWAP, key, new), expected=expected)
        if answer is None:
            self.history.add([replace(operation, outcome=Outcome.UNKNOWN)])
            return
        self._seen[key] = new if answer.swapped else answer.previous
        self.history.add([replace(operation, swapped=answer.swapped, previous=answer.previous)])


OUTCOMES = {AttemptResult.OK: Outcome.OK, AttemptResult.FAILED: Outcome.FAILED, AttemptResult.UNKNOWN: Outcome.UNKNOWN}


class Ours(Worker):
    """A worker that uses Drillyard's own client, which never retries."""

    def __init__(self, name: str, history: History, client: OurClient) -> None:
        super().__init__(name, history)
        self._client = client
        self._seen: dict[bytes, bytes | None] = {}

    async def run(self, stop: threading.Event) -> None:
        for _ in range(MOST_OPERATIONS):
            if stop.is_set():
                return
            await self.step()
            await asyncio.sleep(PACE_S)

    async def step(self) -> None:
        dice = self.chance.randrange(100)
        key = self.chance.choice(self.history.plain)
        call = Call(self.name, time.monotonic())
        if dice < 30:
            outcome = await self._client.get(key)
            self._keep(outcome, [call.operation(ClientOperationKind.GET, key, outcome.value)])
        elif dice < 60:
            value = self.value()
            outcome = await self._client.put(key, value)
            self._keep(outcome, [call.operation(ClientOperationKind.PUT, key, value)])
        elif dice < 66:
            outcome = await self._client.delete(key)
            self._keep(outcome, [call.operation(ClientOperationKind.DELETE, key)])
        elif dice < 72:
            keys, start, end = self.range()
            outcome = await self._client.scan(start, end, 100)
            found = dict(outcome.pairs)
            self._keep(outcome, [call.operation(ClientOperationKind.GET, key, found.get(key)) for key in keys])
        elif dice < 75:
            keys, start, end = self.range()
            outcome = await self._client.delete_range(start, end)
            self._keep(outcome, [call.operation(ClientOperationKind.DELETE, key) for key in keys])
        else:
            await self._swap(call, self.chance.choice(self.history.swapped))

    async def _swap(self, call: Call, key: bytes) -> None:
        expected, new = self._seen.get(key), self.value()
        outcome = await self._client.compare_and_swap(key, expected, new)
        operation = replace(call.operation(ClientOperationKind.SWAP, key, new), expected=expected)
        if outcome.is_ok:
            self._seen[key] = new if outcome.swapped else outcome.previous
            operation = replace(operation, swapped=outcome.swapped, previous=outcome.previous)
        self._keep(outcome, [operation])

    def _keep(self, outcome: OurOutcome, operations: list[ClientOperation]) -> None:
        if not outcome.is_ok:
            self.history.note(f"{outcome.kind}: {outcome.reason}"[:160])
        self.history.add([replace(op, outcome=OUTCOMES[outcome.result]) for op in operations])


@dataclass(slots=True)
class Load:
    """The set of running workers."""

    history: History
    workers: list[str]
    stop: threading.Event = field(default_factory=threading.Event)

    def wait_for(self, each: int, timeout_s: float, what: str) -> None:
        """Wait until every worker has had `each` more operations acknowledged."""
        goal = {name: self.history.acknowledged[name] + each for name in self.workers}

        def late() -> list[str]:
            return [name for name, count in goal.items() if self.history.acknowledged[name] < count]

        until(lambda: not late(), lambda: f"{late()} ({what}); {self.history.trouble.most_common(5)}", timeout_s)


@contextmanager
def load(endpoints: list[str], seed: str) -> Iterator[Load]:
    """Run five workers against the cluster for the duration of the block."""
    history = History(seed)
    with repeats_told() as told:
        pythons = [PlainPython(f"plain{i}", history, endpoints, told) for i in range(2)]
        pythons += [AtomicPython(f"atomic{i}", history, endpoints, told) for i in range(2)]
        running = Load(history, [*(worker.name for worker in pythons), "ours"])
        threads = [threading.Thread(target=worker.run, args=(running.stop,)) for worker in pythons]
        threads.append(threading.Thread(target=lambda: asyncio.run(_ours(endpoints, running))))
        for thread in threads:
            thread.start()
        try:
            yield running
        finally:
            running.stop.set()
            for thread in threads:
                thread.join()


async def _ours(endpoints: list[str], running: Load) -> None:
    client = OurClient(endpoints, timeout_s=TIMEOUT_S)
    try:
        await Ours("ours", running.history, client).run(running.stop)
    finally:
        client.close()
