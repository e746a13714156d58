"""A load beside your program, in a process of its own.

    async with load.running(cluster.pd_endpoints, LoadPlan(rate=400)) as running:
        ...                                  # break something
        print(running.latest)                # the last second: operations, failed, p50_ms, p95_ms, p99_ms
        end = await running.stop()
    assert end.is_good, end

The lines of the process are those of `drillyard.load.process`. `follow` gives each as it comes, but for `calls`.
When the block ends the process has ended too: with its verdict, or killed if the block was left by an exception. It
also ends when this program is gone, however it went.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Any, BinaryIO

from msgspec.structs import astuple

from drillyard import released
from drillyard.errors import DrillyardError
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BadPlan
from drillyard.model.topology import TopologyProblem
from drillyard.system import environment
from drillyard.system.waiting import CLOCK, Clock, to_its_end
from drillyard.wire import tls

if TYPE_CHECKING:
    from asyncio.subprocess import Process

    from drillyard.load.task import LoadTask

Line = Mapping[str, Any]

LINE_BYTES = 16 << 20
VERDICT_S = 180.0  # after a stop; a load gets as much longer as it ran, because its history is judged


class LoadFailed(DrillyardError):
    """The load could not begin, or its process ended without a verdict."""


@dataclass(frozen=True, slots=True)
class LoadResult:
    """The result of a load. Writes: `acknowledged`, `unknown` (they may have been applied), `lost` (acknowledged, and
    gone). Records: `wrong` (what was read fits no order), `undecided` (could not be read at the end). Reads:
    `not_found` (they succeeded, and the record was not there)."""

    operations: int
    failed: int
    seconds: float
    p50_ms: float | None
    p95_ms: float | None
    p99_ms: float | None
    acknowledged: int
    unknown: int
    lost: int
    wrong: int
    undecided: int
    explanations: Sequence[str]
    history: str
    not_found: int = 0

    @property
    def is_good(self) -> bool:
        """Nothing is lost or wrong, and all of it was checked."""
        return not (self.lost or self.wrong or self.undecided)


class RunningLoad:
    """A load that runs in its process; `lines` are those that it has written so far."""

    def __init__(self, process: Process | LoadTask, copy: BinaryIO | None = None, clock: Clock = CLOCK) -> None:
        self._clock = clock
        self.lines: list[Line] = []
        self._process = process
        self._copy = copy
        self._began = self._clock.monotonic()
        self._news = asyncio.Event()
        self._is_ending = False  # by itself: a signal would come too late
        self._is_over = False
        self.is_killed = False
        self._abort_reason: Exception | None = None
        self._reading = asyncio.get_running_loop().create_task(self._read())

    @property
    def latest(self) -> Line | None:
        """The line of the last second; None before there was one."""
        return next((line for line in reversed(self.lines) if line["kind"] == "second"), None)

    @property
    def is_killed_by_others(self) -> bool:
        return not self.is_killed and (self._process.returncode or 0) < 0

    async def follow(self) -> AsyncIterator[Line]:
        """Every line from the first on, as they come, until the process has ended."""
        at = 0
        while True:
            news = self._news
            while at < len(self.lines):
                at += 1
                yield self.lines[at - 1]
            if self._is_over:
                return
            await news.wait()

    async def seconds(self) -> AsyncIterator[Line]:
        """The lines of the seconds alone."""
        async for line in self.follow():
            if line["kind"] == "second":
                yield line

    async def ready(self) -> None:
        """Wait until the records are written and the load has begun. Raises `BadPlan` or `LoadFailed`."""
        async for line in self.follow():
            if line["kind"] == "ready":
                return
            _raise_if_refused(line)
        raise self._abort_reason or LoadFailed(
            "the load's process ended before it was ready; its standard error says why"
        )

    async def end(self) -> LoadResult:
        """Wait until the load ends by itself, and take its verdict."""
        async for line in self.follow():
            _raise_if_refused(line)
            if line["kind"] == "end":
                return LoadResult(**{field.name: line[field.name] for field in fields(LoadResult)})
        raise self._abort_reason or LoadFailed(
            "the load's process ended without a verdict; its standard error says why"
        )

    async def stop(self) -> LoadResult:
        """End the load now, and take its verdict."""
        patience_s = VERDICT_S + self._clock.monotonic() - self._began
        try:
            async with asyncio.timeout(patience_s):
                async for _ in self.follow():  # a process that has said nothing yet would not understand the signal
                    break
                self.interrupt()
                return await self.end()
        except TimeoutError:
            await self.kill()
            raise LoadFailed(f"the load gave no verdict within {patience_s:.0f} s, and was killed") from None

    def interrupt(self) -> None:
        """Have the load end; called again, do not wait for data that cannot be read."""
        self._signal(self._process.terminate)

    def redial(self, dials: Mapping[str, str]) -> None:
        """The members are reached elsewhere now: `dials` as for `running`."""
        assert self._process.stdin is not None
        if not self._process.stdin.is_closing():
            self._process.stdin.write(json.dumps(dict(dials)).encode() + b"\n")

    async def kill(self) -> None:
        """End the process without a verdict."""
        self.is_killed = True
        self._signal(self._process.kill)
        await self._reading

    async def abort(self, reason: Exception) -> None:
        """Kill the process. `ready`, `end` and `stop` then raise `reason`."""
        self._abort_reason = reason
        await self.kill()

    def _signal(self, send: Callable[[], None]) -> None:
        if not self._is_ending:
            with contextlib.suppress(ProcessLookupError):
                send()

    async def _read(self) -> None:
        assert self._process.stdout is not None
        while text := await self._process.stdout.readline():
            if self._copy is not None:
                self._copy.write(text)
            if (line := json.loads(text))["kind"] == "calls":
                continue
            self.lines.append(line)
            self._is_ending = self.lines[-1]["kind"] in ("end", "refused")
            self._notify()
        self._is_ending = True
        await self._process.wait()
        self._is_over = True
        self._notify()

    def _notify(self) -> None:
        self._news.set()
        self._news = asyncio.Event()


@asynccontextmanager
async def running(
    pd_endpoints: Sequence[str],
    plan: LoadPlan,
    *,
    dials: Mapping[str, str] | None = None,
    cluster_id: int = 0,
    copy: BinaryIO | None = None,
) -> AsyncIterator[RunningLoad]:
    """The load for the block; it begins by itself. `dials` says where addresses are reached that this machine cannot
    resolve; empty for a member that does not run. Another cluster than that of `cluster_id` is left alone; 0: the first
    that answers. `copy` gets each line as it comes. Raises `BadPlan`."""
    plan.core()
    running = RunningLoad(await _start(plan, {"pd": list(pd_endpoints), "cluster_id": cluster_id}, dials or {}), copy)
    try:
        yield running
        if not running.is_killed:
            await running.stop()
    finally:
        await to_its_end(running.kill())


async def _start(plan: LoadPlan, job: dict[str, Any], dials: Mapping[str, str]) -> Process | LoadTask:
    if environment.current().is_virtual:
        from drillyard.load.task import LoadTask

        return LoadTask(plan, job, LINE_BYTES)
    job |= {"plan": json.loads(plan.to_json()), "dials": dict(dials)}
    job["tls"] = (files := tls.files_of(job["pd"][0])) and astuple(files)
    return await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "drillyard.load",
        json.dumps(job),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=LINE_BYTES,
        start_new_session=True,  # Ctrl-C is for this program, which decides what becomes of the load
    )


def _raise_if_refused(line: Line) -> None:
    if line["kind"] == "refused":
        if line["problems"]:
            raise BadPlan([TopologyProblem(*problem.values()) for problem in line["problems"]])
        raise LoadFailed(line["why"])


released.add_old_names(globals())
