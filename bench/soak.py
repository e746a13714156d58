"""Soak test: track the members' memory, open files and disk use under a long, rate-limited load.

The load mixes puts of several sizes, gets, deletes, compare-and-swaps and scans on a fixed set of keys. New
connections are opened at every sample to expose connection leaks. A member without leaks levels off once its caches,
logs and tables have filled, so the first quarter of the run is excluded from the growth rate.
"""

from __future__ import annotations

import asyncio
import random
import sys
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from bench.deployment import memory_mb, pd_addresses, running_cluster
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.clients.pd import PdClient
from drillyard.clients.tikv import RawClient

TOTAL_MEMORY = Figure("soak-memory", "peak total memory (PSS) of six members under load", "MB", 1000.0)
GROWTH = Figure("soak-growth", "memory growth per hour under load (worst member)", "MB")
FILES = Figure("soak-files", "peak open files under load (worst member)", "")
DATA = Figure("soak-data", "peak disk use under load (worst member)", "MB")

WORKERS, RATE = 16, 200  # RATE is the total number of calls per second
KEYS = 20_000
VALUE_BYTES = (16, 100, 1000, 8000)
SCAN_PAIRS = 100
SAMPLES = 60
SHORTEST_PERIOD_S = 1.0
TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class Sample:
    """One member's resource use at a point in time."""

    at_s: float
    member: str
    pss_mb: float
    open_files: int
    data_mb: float


@dataclass(slots=True)
class SoakCounters:
    """Operation and failure counts. Occasional failures are tolerated, because elections can occur in a long run."""

    done: int = 0
    failed: int = 0
    last_failure: str = ""


def measure(minutes: float, results: Results) -> None:
    """Run the load for `minutes`, then record the peak resource use and the fastest memory growth."""
    with running_cluster() as deployment:
        members = deployment.members()
        samples, load = asyncio.run(_run(members, minutes * 60))
    if load.failed > load.done / 100:
        raise BenchFailed(f"{load.failed} of {load.done} calls failed under load: {load.last_failure}")
    by_member = [[sample for sample in samples if sample.member == name] for name in members]
    together = [sum(sample.pss_mb for sample in moment) for moment in zip(*by_member, strict=True)]
    results.add(TOTAL_MEMORY, max(together))
    results.add(GROWTH, max(_growth_mb_per_hour(each) for each in by_member))
    results.add(FILES, max(sample.open_files for sample in samples))
    results.add(DATA, max(sample.data_mb for sample in samples))


def _growth_mb_per_hour(samples: list[Sample]) -> float:
    """Return the memory growth in MB per hour, ignoring the first quarter of the samples as warm-up."""
    early, last = samples[len(samples) // 4], samples[-1]
    return (last.pss_mb - early.pss_mb) * 3600 / max(last.at_s - early.at_s, 1.0)


async def _run(members: dict[str, dict[str, Any]], for_s: float) -> tuple[list[Sample], SoakCounters]:
    addresses = pd_addresses(members)
    client = RawClient(addresses, timeout_s=TIMEOUT_S)
    began, load = time.monotonic(), SoakCounters()
    chance = random.Random(1)  # a fixed seed makes the load repeatable
    workers = [
        asyncio.create_task(_run_worker(client, load, chance, (began, for_s, WORKERS / RATE))) for _ in range(WORKERS)
    ]
    samples: list[Sample] = []
    period_s = max(SHORTEST_PERIOD_S, for_s / SAMPLES)
    while (gone_s := time.monotonic() - began) < for_s:
        samples += await asyncio.to_thread(_sample_members, members, gone_s)
        await _cycle_connections(addresses)
        print(f"bench: {gone_s / 60:.1f} min: {_format_samples(samples[-len(members) :])}", file=sys.stderr, flush=True)
        await asyncio.sleep(min(period_s, max(0.0, for_s - (time.monotonic() - began))))
    await asyncio.gather(*workers)
    client.close()
    samples += _sample_members(members, time.monotonic() - began)
    return samples, load


async def _run_worker(
    client: RawClient, load: SoakCounters, chance: random.Random, pace: tuple[float, float, float]
) -> None:
    began, for_s, pause_s = pace
    due = time.monotonic() + chance.random() * pause_s
    while time.monotonic() - began < for_s:
        outcome = await _run_random_operation(client, chance)
        load.done += 1
        if not outcome.is_ok:
            load.failed += 1
            load.last_failure = outcome.reason
        due = max(due + pause_s, time.monotonic() - pause_s)  # do not burst to catch up after a delay
        await asyncio.sleep(max(0.0, due - time.monotonic()))


async def _run_random_operation(client: RawClient, chance: random.Random) -> Any:
    key = b"soak-%d" % chance.randrange(KEYS)
    match chance.randrange(20):
        case 0:
            return await client.delete(key)
        case 1:
            return await client.scan(key, b"", SCAN_PAIRS)
        case 2:
            return await client.compare_and_swap(key, None, b"first")
        case number if number < 12:
            return await client.put(key, b"x" * chance.choice(VALUE_BYTES))
        case _:
            return await client.get(key)


async def _cycle_connections(addresses: list[str]) -> None:
    """Open new connections, write one key, query every PD member and disconnect."""
    client = RawClient(addresses, timeout_s=TIMEOUT_S)
    pds = [PdClient(address, address) for address in addresses]
    try:
        await client.put(b"soak-visitor", b"x")
        for pd in pds:
            await pd.members(timeout_s=TIMEOUT_S)
    finally:
        client.close()
        for pd in pds:
            pd.close()


def _sample_members(members: dict[str, dict[str, Any]], at_s: float) -> list[Sample]:
    return [_sample_member(name, row, at_s) for name, row in members.items()]


def _sample_member(name: str, row: dict[str, Any], at_s: float) -> Sample:
    _, pss_mb = memory_mb(row["pid"])
    data = Path(row["log_path"]).parents[1] / "data" / name
    return Sample(at_s, name, pss_mb, psutil.Process(row["pid"]).num_fds(), _disk_usage(data) / 1e6)


def _disk_usage(directory: Path) -> int:
    """Return a directory's disk use in bytes, ignoring files that are deleted during the scan."""
    total = 0
    for file in directory.rglob("*"):
        try:
            total += file.stat().st_blocks * 512
        except FileNotFoundError:
            continue
    return total


def _format_samples(samples: Iterable[Sample]) -> str:
    return ", ".join(f"{sample.member} {sample.pss_mb:.0f} MB {sample.open_files} files" for sample in samples)
