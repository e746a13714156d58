"""Start and control a load that runs in a subprocess alongside your program.

    async with load.running(cluster.pd_endpoints, LoadPlan(rate=400)) as running:
        ...                                  # break something
        print(running.latest)                # the last second: operations, failed, p50_ms, p95_ms, p99_ms
        end = await running.stop()
    assert end.is_good, end

The subprocess reports its progress as JSON lines, which are documented in `drillyard.load.process`. `follow` yields
them as they arrive, except for `calls` lines.

Leaving the block stops the load and waits for its result, or kills the load if the block raised an exception. The
subprocess also exits if your program exits or is killed.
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

from drillyard import compat
from drillyard.errors import DrillyardError
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BadPlan
from drillyard.model.topology import TopologyProblem
from drillyard.system import environment
from drillyard.system.waiting import CLOCK, Clock, run_shielded
from drillyard.wire import tls

if TYPE_CHECKING:
    from asyncio.subprocess import Process

    from drillyard.load.task import LoadTask

Line = Mapping[str, Any]

MAX_LINE_BYTES = 16 << 20
# How long to wait for the result after stopping a load. The load's duration is added, because a longer history takes
# longer to check.
VERDICT_S = 180.0


class LoadFailed(DrillyardError):
    """The load could not start, or its process exited without a result."""


@dataclass(frozen=True, slots=True)
class LoadResult:
    """The statistics and consistency check results of a finished load.

    - `acknowledged`: writes that the cluster confirmed.
    - `unknown`: writes that may or may not have been applied.
    - `lost`: acknowledged writes that were missing at the end.
    - `wrong`: records whose reads are inconsistent with every possible order of operations.
    - `undecided`: records that could not be read at the end, and so were not checked.
    - `not_found`: successful reads that found no record.
    """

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
        """True if all data was checked and none of it was lost or wrong."""
        return not (self.lost or self.wrong or self.undecided)


class RunningLoad:
    """A handle to a running load. `lines` holds the progress lines received so far."""

    def __init__(self, process: Process | LoadTask, copy: BinaryIO | None = None, clock: Clock = CLOCK) -> None:
        self._clock = clock
        self.lines: list[Line] = []
        self._process = process
        self._copy = copy
        self._began = self._clock.monotonic()
        self._updated = asyncio.Event()
        self._is_exiting = False  # True once the process is exiting by itself and must not be signalled
        self._has_exited = False
        self.is_killed = False
        self._abort_reason: Exception | None = None
        self._reader_task = asyncio.get_running_loop().create_task(self._read_output())

    @property
    def latest(self) -> Line | None:
        """The most recent per-second statistics, or None if there are none yet."""
        return next((line for line in reversed(self.lines) if line["kind"] == "second"), None)

    @property
    def is_killed_by_others(self) -> bool:
        return not self.is_killed and (self._process.returncode or 0) < 0

    async def follow(self) -> AsyncIterator[Line]:
        """Yield all progress lines from the beginning, and then new ones as they arrive, until the load exits."""
        at = 0
        while True:
            news = self._updated
            while at < len(self.lines):
                at += 1
                yield self.lines[at - 1]
            if self._has_exited:
                return
            await news.wait()

    async def seconds(self) -> AsyncIterator[Line]:
        """Like `follow`, but yield only the per-second statistics."""
        async for line in self.follow():
            if line["kind"] == "second":
                yield line

    async def ready(self) -> None:
        """Wait until the initial records are written and the workload starts. Raises `BadPlan` or `LoadFailed`."""
        async for line in self.follow():
            if line["kind"] == "ready":
                return
            _raise_if_refused(line)
        raise self._abort_reason or LoadFailed(
            "the load process exited before it was ready; see its stderr output for the reason"
        )

    async def end(self) -> LoadResult:
        """Wait for the load to finish by itself and return its result."""
        async for line in self.follow():
            _raise_if_refused(line)
            if line["kind"] == "end":
                return LoadResult(**{field.name: line[field.name] for field in fields(LoadResult)})
        raise self._abort_reason or LoadFailed(
            "the load process exited without a result; see its stderr output for the reason"
        )

    async def stop(self) -> LoadResult:
        """Stop the load now and return its result."""
        patience_s = VERDICT_S + self._clock.monotonic() - self._began
        try:
            async with asyncio.timeout(patience_s):
                async for _ in self.follow():  # the first line shows that the signal handlers are installed
                    break
                self.interrupt()
                return await self.end()
        except TimeoutError:
            await self.kill()
            raise LoadFailed(f"the load produced no result within {patience_s:.0f} s and was killed") from None

    def interrupt(self) -> None:
        """Tell the load to stop and check its data. A second call makes the check skip data that cannot be read."""
        self._signal(self._process.terminate)

    def redial(self, dials: Mapping[str, str]) -> None:
        """Update the addresses used to reach the members. `dials` has the same format as in `running`."""
        assert self._process.stdin is not None
        if not self._process.stdin.is_closing():
            self._process.stdin.write(json.dumps(dict(dials)).encode() + b"\n")

    async def kill(self) -> None:
        """Kill the process without waiting for a result."""
        self.is_killed = True
        self._signal(self._process.kill)
        await self._reader_task

    async def abort(self, reason: Exception) -> None:
        """Kill the load process. The methods `ready`, `end` and `stop` then raise the exception `reason`."""
        self._abort_reason = reason
        await self.kill()

    def _signal(self, send: Callable[[], None]) -> None:
        if not self._is_exiting:
            with contextlib.suppress(ProcessLookupError):
                send()

    async def _read_output(self) -> None:
        assert self._process.stdout is not None
        while text := await self._process.stdout.readline():
            if self._copy is not None:
                self._copy.write(text)
            if (line := json.loads(text))["kind"] == "calls":
                continue
            self.lines.append(line)
            self._is_exiting = self.lines[-1]["kind"] in ("end", "refused")
            self._notify()
        self._is_exiting = True
        await self._process.wait()
        self._has_exited = True
        self._notify()

    def _notify(self) -> None:
        self._updated.set()
        self._updated = asyncio.Event()


@asynccontextmanager
async def running(
    pd_endpoints: Sequence[str],
    plan: LoadPlan,
    *,
    dials: Mapping[str, str] | None = None,
    cluster_id: int = 0,
    copy: BinaryIO | None = None,
) -> AsyncIterator[RunningLoad]:
    """Run a load for the duration of the `async with` block. Raises `BadPlan` if `plan` is invalid.

    `dials` maps each advertised member address to an address that this machine can reach. An empty string means that
    the member is down.

    The load only touches the cluster whose ID is `cluster_id`. If `cluster_id` is 0, it uses the first cluster that
    responds. Each progress line is also written to the file `copy`, if given.
    """
    plan.core()
    running = RunningLoad(
        await _start_load(plan, {"pd": list(pd_endpoints), "cluster_id": cluster_id}, dials or {}), copy
    )
    try:
        yield running
        if not running.is_killed:
            await running.stop()
    finally:
        await run_shielded(running.kill())


async def _start_load(plan: LoadPlan, job: dict[str, Any], dials: Mapping[str, str]) -> Process | LoadTask:
    if environment.current().is_virtual:
        from drillyard.load.task import LoadTask

        return LoadTask(plan, job, MAX_LINE_BYTES)
    job |= {"plan": json.loads(plan.to_json()), "dials": dict(dials)}
    job["tls"] = (files := tls.files_for_address(job["pd"][0])) and astuple(files)
    return await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "drillyard.load",
        json.dumps(job),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=MAX_LINE_BYTES,
        start_new_session=True,  # Ctrl-C goes only to the parent, which decides how to stop the load
    )


def _raise_if_refused(line: Line) -> None:
    if line["kind"] == "refused":
        if line["problems"]:
            raise BadPlan([TopologyProblem(*problem.values()) for problem in line["problems"]])
        raise LoadFailed(line["why"])


compat.add_old_names(globals())
