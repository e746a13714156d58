"""The load subprocess, which takes a JSON job as its argument and prints its progress as JSON lines.

    python -m drillyard.load '{"pd": ["127.0.0.1:2379"], "plan": {"workload": "a", "rate": 400}}'

Every line has a Unix timestamp `at` and one of these values for `kind`:

- `started`: signal handlers are installed and the initial records are being written.
- `ready`: the records are written and the workload is starting. `ignored` lists the properties that have no effect.
- `second`: the number of successful `operations` and of `failed` ones in the last second. `p50_ms`, `p95_ms` and
  `p99_ms` cover the successful operations.
- `calls`: RPC statistics by address for the same second, under `stores` and `timestamps` (see `call_counts`).
- `failure`: the first failure after a success, with its `key` and the error message in `why`.
- `end`: the totals and the consistency check results, with the fields of `LoadResult`.
- `refused`: the job cannot run, for the reasons in `problems` or `why`.

SIGINT or SIGTERM stops the workload, after which the process checks the data, prints the result and exits. A second
signal abandons any final reads that are still pending. If the parent process dies, the load exits without a result.

The exit code is 0 if no data is lost or wrong, 1 if some is, and 2 if the job cannot run.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, Protocol

from drillyard.clients.calls import CallFailed
from drillyard.inputs.quantities import parse_seconds, parse_timeout
from drillyard.load.call_counts import RpcStats
from drillyard.load.data_check import LoadVerdict
from drillyard.load.history import HistoryWriteFailed, HistoryWriter
from drillyard.load.pacing import MAX_IN_FLIGHT, LoadPacer, LoadStats, OperationResult
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BANK, BadPlan, WorkloadProperties
from drillyard.model.topology import TopologyProblem
from drillyard.system import environment
from drillyard.system.processes import STOP_SIGNALS
from drillyard.system.waiting import CLOCK
from drillyard.wire import tls

RECOVERY_TIMEOUT_S = 60.0  # how long to wait for a recovering cluster at the start and end of the load
MAX_BYTES_IN_FLIGHT = (
    32 << 20
)  # limit on the total size of the records in flight, unless the plan sets the thread count
SLOW_BYTES_PER_S = 100_000  # slowest expected transfer rate, used to lengthen the read timeout for large records
NOTHING_LOST, LOST, REFUSED = 0, 1, 2

Report = Callable[[Mapping[str, Any]], None]


def main(arguments: list[str]) -> int:
    parent = os.getppid()

    def check_parent() -> None:
        if os.getppid() != parent:
            os._exit(LOST)

    async def run() -> int:
        for number in STOP_SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, load.stop)
        return await load.run(ignored)

    try:
        job = json.loads(arguments[0])
        plan = LoadPlan.from_json(json.dumps(job.get("plan", {})))
        core, ignored = plan.core()
    except BadPlan as bad:
        return _report_rejection(print_line, str(bad), bad.problems)
    load = LoadRunner(plan, core, job, print_line, check_parent)
    return _event_loop_runner()(run())


def print_line(line: Mapping[str, Any]) -> None:
    print(json.dumps(line), flush=True)


def _event_loop_runner() -> Callable[[Any], int]:
    try:
        import uvloop
    except ImportError:
        return asyncio.run
    return uvloop.run


class Workload(Protocol):
    """The interface shared by the YCSB and bank workloads. Each workload owns its TiKV client."""

    acknowledged: int
    unknown: int
    undecided: int
    not_found: int

    async def connect(self, until: float) -> None: ...
    async def write_initial_data(self, patience_s: float) -> None: ...
    async def read_initial_state(self, until: float) -> None: ...
    async def run_operation(self) -> OperationResult: ...
    async def read_final_state(self, until: float) -> None: ...
    def check_history(self, path: Path) -> LoadVerdict: ...
    def close(self) -> None: ...

    def reconnect(self, address: str) -> None:
        """Reconnect to the member that advertises `address`, because it must now be reached at a different address."""


class LoadRunner:
    """Runs a load from start to finish: writes the records, runs the workload and checks the data.

    `report` receives each progress line. `each_second` is called once per second while the load runs.
    """

    def __init__(
        self,
        plan: LoadPlan,
        core: WorkloadProperties,
        job: Mapping[str, Any],
        report: Report,
        each_second: Callable[[], None] = lambda: None,
    ) -> None:
        self._plan = plan
        self._properties = core
        self._pd: list[str] = job["pd"]
        self._cluster_id: int = job.get("cluster_id", 0)
        self._dials: dict[str, str] = job.get("dials", {})
        if job.get("tls"):
            tls.configure_addresses((tls.EVERY_ADDRESS,), tls.TlsFiles(*job["tls"]))
        self._report = report
        self._each_second = each_second
        self._stats = LoadStats(report)
        self._store_calls, self._timestamp_calls = RpcStats(), RpcStats()
        self._is_counting = False
        self._stop_requests = 0
        self._prepare_task: asyncio.Task[None] | None = None
        self._final_read_task: asyncio.Task[None] | None = None

    async def run(self, ignored: tuple[str, ...]) -> int:
        code = 0
        try:
            code = await self._run(ignored)
        except* HistoryWriteFailed as group:  # several concurrent operations can raise this error
            lost: BaseException = group
            while isinstance(lost, BaseExceptionGroup):
                lost = lost.exceptions[0]
            code = _report_rejection(self._report, str(lost))
        return code

    async def _run(self, ignored: tuple[str, ...]) -> int:
        loop = asyncio.get_running_loop()
        self._report({"kind": "started", "at": CLOCK.now()})
        try:
            log = HistoryWriter(
                self._history_path(), {"at": CLOCK.now(), "plan": asdict(self._plan)}, CLOCK.monotonic()
            )
        except OSError as error:
            return _report_rejection(self._report, f"the history file cannot be written: {error}")
        seconds = loop.create_task(self._report_every_second(log))
        work = self._create_workload(log)
        redialling = loop.create_task(self._follow_address_updates(work)) if self._dials else None
        try:
            if not self._stop_requests:
                self._prepare_task = loop.create_task(self._prepare(work))
                await _wait_ignoring_cancellation(self._prepare_task)
            if not self._stop_requests:
                self._report({"kind": "ready", "at": CLOCK.now(), "ignored": ignored})
            began = CLOCK.monotonic()
            if self._properties.dotransactions:
                await self._run_workload(work)
            took_s = CLOCK.monotonic() - began
            await self._read_final_state(work)
        except CallFailed as failure:
            return _report_rejection(self._report, failure.text)
        except BadPlan as bad:
            return _report_rejection(self._report, str(bad), bad.problems)
        finally:
            seconds.cancel()
            if redialling is not None:
                redialling.cancel()
            work.close()
            log.close()
        verdict = work.check_history(log.path)
        self._report(
            {"kind": "end", "at": CLOCK.now(), "seconds": round(took_s, 3)}
            | self._stats.total()
            | {"acknowledged": work.acknowledged, "unknown": work.unknown, "lost": verdict.lost}
            | {"wrong": verdict.wrong, "undecided": work.undecided, "not_found": work.not_found}
            | {"explanations": verdict.explanations, "history": str(log.path)}
        )
        return NOTHING_LOST if verdict.is_good else LOST

    def _create_workload(self, log: HistoryWriter) -> Workload:
        """Create the plan's workload, importing only the modules that it needs."""
        chance = random.Random(self._plan.seed)  # noqa: S311 (a load, not a secret)
        if self._plan.workload == BANK:
            from drillyard.clients.txn import TxnClient
            from drillyard.load.bank_load import BankLoad

            timeout_s = parse_timeout(self._plan.timeout_s)
            client = TxnClient(
                self._pd,
                timeout_s=timeout_s,
                dial=self._resolve_address,
                cluster_id=self._cluster_id,
                on_store_call=self._store_calls.add,
                on_timestamp_call=self._timestamp_calls.add,
            )
            return BankLoad(client, self._properties, chance, log, timeout_s)
        from drillyard.clients.region_requests import ATTEMPT_TIMEOUT_S, RegionRequestSender
        from drillyard.load.ycsb_load import YcsbLoad

        run = environment.random().getrandbits(16)
        patience_s = max(ATTEMPT_TIMEOUT_S, self._properties.record_bytes / SLOW_BYTES_PER_S)
        requests = RegionRequestSender(
            self._pd,
            dial=self._resolve_address,
            cluster_id=self._cluster_id,
            patience_s=patience_s,
            on_call=self._store_calls.add,
        )
        return YcsbLoad(requests, self._properties, chance, run, log, parse_timeout(self._plan.timeout_s))

    async def _prepare(self, work: Workload) -> None:
        await work.connect(asyncio.get_running_loop().time() + RECOVERY_TIMEOUT_S)
        if self._plan.fill:
            await work.write_initial_data(RECOVERY_TIMEOUT_S)
        await work.read_initial_state(asyncio.get_running_loop().time() + RECOVERY_TIMEOUT_S)

    async def _run_workload(self, work: Workload) -> None:
        ends_at = CLOCK.monotonic() + (self._properties.maxexecutiontime or float("inf"))
        core, at_once = self._properties, self._properties.fitting(MAX_BYTES_IN_FLIGHT, MAX_IN_FLIGHT)
        pace = LoadPacer(
            core.target,
            core.threadcount,
            core.operationcount,
            parse_timeout(self._plan.timeout_s),
            at_once,
            parse_seconds(self._plan.cycle_s),
        )
        self._is_counting = True
        await pace.run(work.run_operation, self._stats, lambda: self._stop_requests > 0 or CLOCK.monotonic() >= ends_at)
        self._is_counting = False

    async def _read_final_state(self, work: Workload) -> None:
        """Read back all data for the final check. A second stop signal cancels the read."""
        loop = asyncio.get_running_loop()
        self._final_read_task = loop.create_task(work.read_final_state(loop.time() + RECOVERY_TIMEOUT_S))
        await _wait_ignoring_cancellation(self._final_read_task)

    def stop(self) -> None:
        self._stop_requests += 1
        if self._prepare_task is not None:
            self._prepare_task.cancel()
        if self._stop_requests > 1 and self._final_read_task is not None:
            self._final_read_task.cancel()

    async def _report_every_second(self, log: HistoryWriter) -> None:
        began, number = CLOCK.monotonic(), 0
        while True:
            number += 1
            await asyncio.sleep(max(0.0, began + number - CLOCK.monotonic()))
            self._each_second()
            calls = {
                "stores": self._store_calls.collect_and_reset(),
                "timestamps": self._timestamp_calls.collect_and_reset(),
            }
            if self._is_counting:
                self._report({"kind": "calls", "at": CLOCK.now()} | calls)
                self._stats.report_second()
                log.flush()

    async def _follow_address_updates(self, work: Workload) -> None:
        """Read updated address maps from stdin, one per line, and reconnect to the members that have moved."""
        lines = asyncio.StreamReader()
        loop = asyncio.get_running_loop()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        while line := await lines.readline():
            before, self._dials = self._dials, json.loads(line)
            for address, dial in self._dials.items():
                if dial != before.get(address):
                    work.reconnect(address)

    def _resolve_address(self, address: str) -> str:
        dial = self._dials.get(address, address)
        if not dial:
            raise ConnectionRefusedError(f"{address} is not running")
        return dial

    def _history_path(self) -> Path:
        if self._plan.history is not None:
            return Path(self._plan.history)
        number, name = tempfile.mkstemp(prefix="drillyard-load-", suffix=".history")
        os.close(number)
        return Path(name)


def _report_rejection(report: Report, why: str, problems: Iterable[TopologyProblem] = ()) -> int:
    report({"kind": "refused", "at": CLOCK.now(), "problems": [asdict(problem) for problem in problems], "why": why})
    return REFUSED


async def _wait_ignoring_cancellation(task: asyncio.Task[None]) -> None:
    """Wait for the task to finish or be cancelled, and re-raise its exception if it failed."""
    await asyncio.wait((task,))
    if not task.cancelled():
        task.result()
