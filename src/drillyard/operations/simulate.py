"""Run deterministic cluster simulations in subprocesses, one simulation per seed, and check the results.

The emulator checks its own invariants and returns the client history. `consistency.linearizability`, which shares no
code with the emulator, then checks that history. A seed fails if either check fails, and the report includes the
Drillyard version and a replay command.

Seeds are handed out in order and in small batches, so a run that stops early still covers a nearly contiguous range.
No subprocess outlives the run.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import secrets
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from drillyard import __version__
from drillyard.consistency import linearizability
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.system.waiting import Clock

BATCH = 5  # seeds per batch; kept small so that all workers finish at about the same time
STEPS_PER_KEY = 100_000
LINE_BYTES = 64 << 20
COUNTS = ("events", "messages", "elections", "splits", "merges", "moves", "steps", "crashes", "lost_batches", "calls")
NOT_LINEARIZABLE = "linearizable history"
NO_LAST_SEED = 1 << 40


@dataclass(frozen=True, slots=True)
class SimulationOptions:
    """The seed range, time limit and parallelism for `drillyard sim`.

    If no last seed is given, new seeds are simulated until the time limit.
    """

    first: int
    last: int = NO_LAST_SEED
    minutes: float | None = None
    jobs: int = 0  # 0 means one worker per CPU core
    stores: int | None = None  # None means a random number of stores for each seed

    def check(self) -> None:
        if self.last < self.first:
            raise Misuse(f"{self.first}..{self.last} is not a valid seed range", "put the lower seed first")
        if self.last == NO_LAST_SEED and self.minutes is None:
            raise Misuse("the run needs a last seed or a time limit", "give --seed, --seeds or --minutes")
        if self.minutes is not None and self.minutes <= 0:
            raise Misuse("--minutes must be above 0", "give a larger number")


def parse_simulation_options(
    seed: int | None, seeds: str | None, minutes: float | None, jobs: int = 0, stores: int | None = None
) -> SimulationOptions:
    """Validate the command-line options and build a `SimulationOptions` from them."""
    if (seed is not None) + (seeds is not None) + (minutes is not None and seeds is None) != 1:
        raise Misuse("missing or conflicting seed options", "give one of --seed N, --seeds A..B, --minutes MINUTES")
    if seed is not None:
        return SimulationOptions(seed, seed, jobs=jobs, stores=stores)
    if seeds is None:
        return SimulationOptions(secrets.randbelow(NO_LAST_SEED >> 10), minutes=minutes, jobs=jobs, stores=stores)
    first, dots, last = seeds.partition("..")
    if not (first.isdecimal() and dots and last.isdecimal()) or len(seeds) > 200:
        raise Misuse(f"{seeds!r:.60} is not a valid seed range", "give the first and last seed, as in --seeds 0..99")
    return SimulationOptions(int(first), int(last), minutes, jobs, stores)


@dataclass(frozen=True, slots=True)
class SeedReport:
    """The result of one seed. `invariant` is the name of the violated invariant, or empty if the seed passed."""

    seed: int
    trace: str
    virtual_s: float
    counts: dict[str, int]
    stores: int | None = None  # the value of --stores, if given
    invariant: str = ""
    text: str = ""
    log: tuple[tuple[float, str], ...] = ()

    @property
    def has_passed(self) -> bool:
        return not self.invariant

    @property
    def replay(self) -> str:
        asked_for = "" if self.stores is None else f" --stores {self.stores}"
        return f"drillyard sim --seed {self.seed}{asked_for}"


@dataclass(slots=True)
class SimulationReport:
    """The totals and failures of a simulation run."""

    order: SimulationOptions
    version: str = __version__
    seeds: int = 0
    undecided: int = 0  # number of histories on which the linearizability checker hit its step limit
    elapsed_s: float = 0.0
    virtual_s: float = 0.0
    totals: Counter[str] = field(default_factory=Counter)
    failures: list[SeedReport] = field(default_factory=list)
    only: SeedReport | None = None  # set only if the run had a single seed

    @property
    def has_passed(self) -> bool:
        return not self.failures

    @property
    def times_real_time(self) -> float:
        """Simulated seconds per wall-clock second, summed over all workers."""
        return self.virtual_s / self.elapsed_s if self.elapsed_s else 0.0


async def simulate(
    order: SimulationOptions, clock: Clock, on_progress: Callable[[SimulationReport], None] = lambda report: None
) -> SimulationReport:
    """Simulate the requested seeds, calling `on_progress` with the updated report after each seed."""
    order.check()
    report = SimulationReport(order)
    began = clock.monotonic()
    deadline = None if order.minutes is None else began + 60 * order.minutes
    batches = _seed_batches(order)

    def is_over() -> bool:
        return deadline is not None and clock.monotonic() >= deadline

    async def run_worker() -> None:
        async with _start_simulator(order) as simulator:
            for batch in batches:
                if is_over():
                    return
                async for result in simulator.run(batch):
                    _record_result(report, result)
                    report.elapsed_s = clock.monotonic() - began
                    on_progress(report)
                    if is_over():
                        return

    jobs = order.jobs or os.cpu_count() or 1
    async with asyncio.TaskGroup() as group:
        for _ in range(min(jobs, order.last - order.first + 1)):
            group.create_task(run_worker())
    report.elapsed_s = clock.monotonic() - began
    report.failures.sort(key=lambda failure: failure.seed)
    return report


def _seed_batches(order: SimulationOptions) -> Iterator[tuple[int, int]]:
    for first in range(order.first, order.last + 1, BATCH):
        yield first, min(first + BATCH - 1, order.last)


@contextlib.asynccontextmanager
async def _start_simulator(order: SimulationOptions) -> AsyncIterator[_Simulator]:
    """Start a simulator subprocess, and kill it when the block exits."""
    arguments = ["--seeds", "-", "--history"]
    if order.first == order.last:
        arguments.append("--log")
    if order.stores is not None:
        arguments += ["--stores", str(order.stores)]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "drillyard.emulator.simulation", *arguments),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=LINE_BYTES,
    )
    try:
        yield _Simulator(process)
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


class _Simulator:
    """A subprocess that reads seed ranges from stdin and writes one JSON result per seed."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def run(self, batch: tuple[int, int]) -> AsyncIterator[dict[str, Any]]:
        """Simulate an inclusive range of seeds and yield each result as it arrives."""
        wanted, answers = self._process.stdin, self._process.stdout
        assert wanted is not None
        assert answers is not None
        wanted.write(b"%d..%d\n" % batch)
        for seed in range(batch[0], batch[1] + 1):
            line = await answers.readline()
            if not line:
                code = await self._process.wait()
                wrong = f"the simulator exited with code {code} before reporting a result for seed {seed}"
                raise RuntimeRefusal(wrong, f"reproduce it with `drillyard sim --seed {seed}`")
            yield json.loads(line)


def _record_result(report: SimulationReport, result: dict[str, Any]) -> None:
    one, is_decided = _check_result(result, report.order.stores)
    report.seeds += 1
    report.undecided += not is_decided
    report.virtual_s += one.virtual_s
    report.totals.update(one.counts)
    if not one.has_passed:
        report.failures.append(one)
    if report.order.first == report.order.last:
        report.only = one


def _check_result(result: dict[str, Any], stores: int | None) -> tuple[SeedReport, bool]:
    """Check one seed's result. Return its report and whether the linearizability check was conclusive."""
    invariant, text = result.get("invariant", ""), result.get("text", "")
    verdict = linearizability.HistoryVerdict.LINEARIZABLE
    if not invariant:
        judgement = linearizability.check(map(_parse_operation, result["history"]), steps_per_key=STEPS_PER_KEY)
        verdict = judgement.verdict
        if verdict is linearizability.HistoryVerdict.NOT_LINEARIZABLE:
            invariant, text = NOT_LINEARIZABLE, judgement.explain()
    report = SeedReport(
        result["seed"],
        result["trace"],
        result["virtual_us"] / 1e6,
        {name: result.get(name, 0) for name in COUNTS},
        stores,
        invariant,
        text,
        tuple((at, line) for at, line in result.get("log", ())),
    )
    return report, verdict is not linearizability.HistoryVerdict.UNDECIDED


def _parse_operation(call: list[Any]) -> linearizability.ClientOperation:
    client, kind, key, value, called, returned, outcome, expected, swapped, previous = call
    return linearizability.ClientOperation(
        linearizability.ClientOperationKind("compare-and-swap" if kind == "swap" else kind),
        key,
        called,
        returned,
        value,
        linearizability.Outcome(outcome),
        expected,
        swapped,
        previous,
        str(client),
    )


def format_simulation_report(report: SimulationReport) -> list[str]:
    """Format the report as text: the event log (for a single seed), the failures and the totals."""
    lines: list[str] = []
    if report.only is not None:
        lines += [f"{at:9.3f} s  {text}" for at, text in report.only.log]
        lines += ["", f"trace {report.only.trace}"]
    for failure in report.failures:
        lines += [
            f"seed {failure.seed} failed on version {report.version}: {failure.text}",
            f"  replay: {failure.replay}",
        ]
    lines.append(format_progress(report))
    totals = report.totals
    parts = [f"{name.replace('_', ' ')}: {totals[name]:,}" for name in COUNTS if totals[name]]
    lines.append(", ".join(parts))
    if report.undecided:
        lines.append(f"histories too complex for the linearizability check: {report.undecided}")
    return lines


def format_progress(report: SimulationReport) -> str:
    rate = 60 * report.seeds / report.elapsed_s if report.elapsed_s else 0.0
    failed = f", {len(report.failures)} failed" if report.failures else ""
    return (
        f"{report.seeds:,} {'seed' if report.seeds == 1 else 'seeds'}{failed}: {report.virtual_s:,.0f} s of "
        f"virtual time in {report.elapsed_s:,.1f} s ({report.times_real_time:,.0f}x real time, {rate:,.0f} "
        "seeds/min)"
    )
