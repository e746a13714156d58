"""A simulated application that scans fixed keys, times out and retries. Its settings may change while it runs."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Any

from drillyard.clients.calls import CallFailed
from drillyard.clients.tikv import AttemptResult
from drillyard.clients.txn import TxnClient
from drillyard.load.call_counts import RpcStats
from drillyard.load.pacing import LoadStats, OperationResult
from drillyard.model.jobs import BACKOFF_MS, ENABLED, RATE_LIMIT, RETRIES, TIMEOUT_MS, JobValue
from drillyard.system import environment
from drillyard.wire import kvrpcpb

WINDOW_S = 10  # the service is judged over this period
SERVED_SHARE = 0.9
BATCH_CONNECTIONS = 12
_ROUTING_ERRORS = ("not_leader", "epoch_not_match")  # a client library follows these without the application's help
_ROUTING_ATTEMPTS = 4


@dataclass(frozen=True, slots=True)
class Demand:
    """What an application wants. A batch application has endless work, and drops what it cannot start."""

    rate: float  # requests per second
    rows: int  # the limit of each scan
    within_ms: int = 0  # for users: how soon they need an answer
    least_rate: float = 0.0  # for a batch application: how many scans it must complete per second

    @property
    def is_batch(self) -> bool:
        return bool(self.least_rate)


class Application:
    """`factor` multiplies the demand, and `report` gets the progress lines that `clients` summarises."""

    def __init__(self, demand: Demand, keys: Sequence[bytes], report: Callable[[dict[str, Any]], None]) -> None:
        self.settings: Mapping[str, JobValue] = {}
        self.factor = 1.0
        self.calls = RpcStats()
        self._demand, self._keys, self._report = demand, cycle(keys), report
        self._stats = LoadStats(lambda line: report(line | {"is_idle": demand.is_batch and not self._is_late}))
        self._requests: set[asyncio.Task[None]] = set()
        self._outcomes: deque[tuple[float, bool]] = (
            deque()
        )  # when each recent request was judged, and whether it was good
        self._began_at = environment.monotonic()
        self._version = 0

    @property
    def is_served(self) -> bool:
        now = environment.monotonic()
        while self._outcomes and self._outcomes[0][0] < now - WINDOW_S:
            self._outcomes.popleft()
        good = sum(is_good for _, is_good in self._outcomes)
        if self._demand.is_batch:  # one scan more or less may fall into the window
            return now - self._began_at < WINDOW_S or good + 1 >= SERVED_SHARE * self._demand.least_rate * WINDOW_S
        return good >= SERVED_SHARE * len(self._outcomes)

    @property
    def _is_late(self) -> bool:
        """A second in which a batch application completes nothing is an interruption only if work has piled up."""
        return len(self._requests) > 2

    def report_second(self) -> None:
        calls = {"stores": self.calls.collect_and_reset(), "timestamps": {}}
        self._report({"kind": "calls", "at": environment.now()} | calls)
        self._stats.report_second()

    async def run(self, client: TxnClient) -> None:
        """Send requests at even intervals until cancelled."""
        tokens = 1.0
        try:
            while True:
                interval_s, limit = 1 / (self._demand.rate * self.factor), float(self.settings[RATE_LIMIT])
                if self._demand.is_batch and limit:
                    interval_s = max(interval_s, min(1 / limit, 1.0))
                await asyncio.sleep(interval_s)
                tokens = min(2.0, tokens + limit * interval_s) if limit else 1.0
                if self.settings[ENABLED] and tokens > 0.999:
                    tokens -= 1
                    self._start_request(client)
                elif not self._demand.is_batch:
                    self._record("rate limit exceeded" if self.settings[ENABLED] else "the service is disabled", 0.0)
                    self._judge(False)
        finally:
            for request in self._requests:
                request.cancel()

    def _start_request(self, client: TxnClient) -> None:
        if not self._demand.is_batch or len(self._requests) < BATCH_CONNECTIONS:
            self._requests.add(task := asyncio.create_task(self._serve(client, next(self._keys))))
            task.add_done_callback(self._requests.discard)

    async def _serve(self, client: TxnClient, key: bytes) -> None:
        began, retries, within_s = environment.monotonic(), 0, self._demand.within_ms / 1000
        # A user's request is bad once it is late, however long it then goes on retrying.
        lateness = asyncio.get_running_loop().call_later(within_s, self._judge, False) if within_s else None
        while (error := await self._attempt(client, key)) and retries < float(self.settings[RETRIES]):
            await asyncio.sleep(float(self.settings[BACKOFF_MS]) / 1000 * 2**retries)
            retries += 1
            if not self.settings[ENABLED]:
                break
        self._record(error, took_s := environment.monotonic() - began, key)
        if lateness is None:
            self._judge(not error)
        elif took_s <= within_s:
            lateness.cancel()
            self._judge(not error)

    async def _attempt(self, client: TxnClient, key: bytes) -> str:
        """Scan once, and return the error or "". The store keeps working on a scan that has timed out."""
        until = asyncio.get_running_loop().time() + float(self.settings[TIMEOUT_MS]) / 1000
        error = ""
        for _ in range(_ROUTING_ATTEMPTS):
            try:
                self._version = self._version or await client.timestamps.get(until)
                scan = kvrpcpb.ScanRequest(
                    start_key=key, end_key=key + b"\0", limit=self._demand.rows, version=self._version
                )
                await client.requests.send_once(await client.requests.find_route(key), "scan", scan, until)
            except CallFailed as failure:
                error = failure.text
                if failure.kind in _ROUTING_ERRORS:
                    continue
                break
            return ""
        return error

    def _record(self, error: str, took_s: float, key: bytes = b"") -> None:
        self._stats.add(
            OperationResult(AttemptResult.FAILED if error else AttemptResult.OK, key.decode(), error), took_s
        )

    def _judge(self, is_good: bool) -> None:
        self._outcomes.append((environment.monotonic(), is_good))
