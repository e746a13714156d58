"""Benchmark `verify` and `watch` on a large attached cluster, both healthy and after the loss of a zone."""

from __future__ import annotations

import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from bench import previous_release
from bench.figures import Figure, Results
from bench.metered_pd import MeteredPd, PdUsage, run_pd
from bench.plan import BenchFailed
from bench.previous_release import COMMIT, Variables
from bench.synthetic_cluster import SyntheticLayout, synthetic_cluster

TIME = Figure("attached-verify", "`verify` time with 200 stores and 200,000 regions", "s", 5.0)
MEMORY = Figure("attached-memory", "peak memory (RSS) of `verify` with 200,000 regions", "MB", 200.0)
GROWTH = Figure("attached-growth", "`verify` time with 200,000 regions, relative to 20,000", "x", 2.0)
OUTAGE_TIME = Figure("attached-outage-verify", "`verify` time after the loss of a zone", "s", 5.0)
OUTAGE_MEMORY = Figure("attached-outage-memory", "peak memory (RSS) of `verify` after the loss of a zone", "MB", 200.0)

MAX_LISTED_PER_MINUTE = 50_000
LISTED = Figure("pd-load-regions", "`watch` in that outage: regions that PD lists", "/min", MAX_LISTED_PER_MINUTE)
REQUESTS = Figure("pd-load-requests", "`watch` in that outage: HTTP requests to PD", "/min")
SENT = Figure("pd-load-bytes", "`watch` in that outage: data that PD sends", "MB/min")
LOAD = (LISTED, REQUESTS, SENT)
RELEASE_LOAD = tuple(Figure(f"{one.key}-release", f"{one.name}, release `{COMMIT}`", one.unit) for one in LOAD)
LOAD_FIGURES = tuple(figure for pair in zip(LOAD, RELEASE_LOAD, strict=True) for figure in pair)
FIGURES = (TIME, MEMORY, GROWTH, OUTAGE_TIME, OUTAGE_MEMORY, *LOAD_FIGURES)

STORES, REGIONS, RUNS = 200, 200_000, 5
SETTLE_S = 22.0  # long enough for PD to update its metrics and to list stopped stores as Disconnected
NOT_READY = 4  # exit code
Samples = list[tuple[float, float]]  # (duration in seconds, peak RSS in MB)


def measure(results: Results) -> None:
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder:
        asyncio.run(_measure_pd_load(Path(folder), results))
    (small, _), (large, outage) = (asyncio.run(_measure_verify(regions)) for regions in (REGIONS // 10, REGIONS))
    for took_s, memory in large:
        results.add(TIME, took_s)
        results.add(MEMORY, memory)
        results.add(GROWTH, took_s / statistics.median(one[0] for one in small))
    for took_s, memory in outage:
        results.add(OUTAGE_TIME, took_s)
        results.add(OUTAGE_MEMORY, memory)


async def _measure_pd_load(folder: Path, results: Results) -> None:
    versions = {LOAD: dict(os.environ), RELEASE_LOAD: previous_release.unpack(folder, results)}
    layout = SyntheticLayout(STORES, REGIONS).without_zone()
    async with run_pd(folder) as pd, synthetic_cluster(pd.direct_address, layout):
        await asyncio.sleep(SETTLE_S)
        for (regions, requests, sent), variables in versions.items():
            if variables is not None:
                usage = await meter_one_minute(pd, await attach(pd, folder / regions.key, variables), "watch")
                results.add(regions, usage.regions.total())
                results.add(requests, usage.requests.total())
                results.add(sent, usage.response_bytes.total() / 1e6)


async def attach(pd: MeteredPd, home: Path, variables: Variables | None = None) -> Variables:
    """Attach the cluster under the name `large`, and return the environment for further commands."""
    environment = {**(variables or os.environ), "DRILLYARD_HOME": str(home)}
    await asyncio.to_thread(_measure_command, environment, 0, "attach", "large", "--pd", pd.advertised_address)
    return environment


async def meter_one_minute(pd: MeteredPd, environment: Variables, *words: str) -> PdUsage:
    """Return what the first minute of a long-running command costs PD."""
    pd.take_usage()
    command = (sys.executable, "-m", "drillyard", *words, "--name", "large")
    process = await asyncio.create_subprocess_exec(*command, env=environment, stdout=subprocess.DEVNULL)
    try:
        code = await asyncio.wait_for(process.wait(), 60)
    except TimeoutError:
        return pd.take_usage()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    raise BenchFailed(f"{words[0]} exited with code {code}")


async def _measure_verify(regions: int) -> tuple[Samples, Samples]:
    """Measure `verify` on the healthy cluster and, at full size, during the outage."""

    async def sample(code: int) -> Samples:
        await asyncio.sleep(SETTLE_S)
        words = "verify", "--name", "large"
        return [await asyncio.to_thread(_measure_command, environment, code, *words) for _ in range(RUNS)]

    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder:
        async with (
            run_pd(Path(folder), is_metered=False) as pd,
            synthetic_cluster(pd.direct_address, SyntheticLayout(STORES, regions)) as cluster,
        ):
            environment = await attach(pd, Path(folder) / "home")
            healthy = await sample(0)
            if regions < REGIONS:
                return healthy, []
            await cluster.lose_zone()
            return healthy, await sample(NOT_READY)


def _measure_command(environment: Variables, expected_code: int, *words: str) -> tuple[float, float]:
    """Run a drillyard command and return its duration in seconds and its peak RSS in MB."""
    began = time.monotonic()
    with tempfile.TemporaryFile("w+") as out:
        process = subprocess.Popen([sys.executable, "-m", "drillyard", *words], env=environment, stdout=out, stderr=out)
        _, status, used = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode != expected_code:
            out.seek(0)
            raise BenchFailed(f"{words[0]} exited with code {process.returncode}: {out.read()[-2000:]}")
    return time.monotonic() - began, used.ru_maxrss * (1 if sys.platform == "darwin" else 1024) / 1e6
