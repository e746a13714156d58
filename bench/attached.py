"""Benchmark `drillyard verify` on attached clusters with 20,000 and 200,000 regions."""

from __future__ import annotations

import asyncio
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from bench.figures import Figure, Results
from bench.plan import BenchFailed
from bench.synthetic_cluster import SyntheticLayout, synthetic_cluster
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd import PdClient

TIME = Figure("attached-verify", "`verify` time with 200 stores and 200,000 regions", "s", 5.0)
MEMORY = Figure("attached-memory", "peak memory (RSS) of `verify` with 200,000 regions", "MB", 200.0)
GROWTH = Figure("attached-growth", "`verify` time with 200,000 regions, relative to 20,000", "x", 2.0)
FIGURES = (TIME, MEMORY, GROWTH)

STORES, REGIONS, RUNS = 200, 200_000, 5
SETTLE_S = 12.0  # PD only updates a store's region count when the store sends a heartbeat
PD = Path(os.environ.get("DRILLYARD_REAL_PD_DIR") or Path(__file__).parents[1] / ".cache" / "real-pd") / "pd-server-81"


def measure(results: Results) -> None:
    if not PD.exists():
        raise BenchFailed(f"{PD} is missing; run scripts/build-real-pd")
    small, large = (asyncio.run(_measure_verify(regions)) for regions in (REGIONS // 10, REGIONS))
    for took_s, memory in large:
        results.add(TIME, took_s)
        results.add(MEMORY, memory / 1e6)
        results.add(GROWTH, took_s / statistics.median(one[0] for one in small))


async def _measure_verify(regions: int) -> list[tuple[float, int]]:
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder, _real_pd(Path(folder)) as address:
        await _wait_for_pd_leader(address)
        async with synthetic_cluster(address, SyntheticLayout(STORES, regions)):
            await asyncio.sleep(SETTLE_S)
            await asyncio.to_thread(_measure_command, folder, "attach", "large", "--pd", address)
            return [await asyncio.to_thread(_measure_command, folder, "verify", "--name", "large") for _ in range(RUNS)]


def _measure_command(folder: str, *words: str) -> tuple[float, int]:
    """Run a drillyard command and return its duration in seconds and its peak RSS in bytes."""
    began, environment = time.monotonic(), os.environ | {"DRILLYARD_HOME": f"{folder}/home"}
    printed = Path(folder) / "printed"
    with printed.open("w") as out:
        command = [sys.executable, "-m", "drillyard", *words]
        process = subprocess.Popen(command, env=environment, stdout=out, stderr=out)
    _, status, used = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise BenchFailed(f"{words[0]} exited with code {process.returncode}: {printed.read_text()[-2000:]}")
    return time.monotonic() - began, used.ru_maxrss * (1 if sys.platform == "darwin" else 1024)


@contextmanager
def _real_pd(folder: Path) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        client, peer = (f"127.0.0.1:{held.getsockname()[1]}" for held in (one, other))
    flags = f"--data-dir={folder}/pd", f"--client-urls=http://{client}", f"--peer-urls=http://{peer}", "-L=error"
    with subprocess.Popen([PD, "--name=pd0", *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield client
        finally:
            process.kill()


async def _wait_for_pd_leader(address: str) -> None:
    async with asyncio.timeout(60):
        while True:
            with suppress(CallFailed), closing(PdClient("pd0", address)) as client:
                view = await client.members(timeout_s=2)
                await client.timestamps(view.header.cluster_id, 1, timeout_s=2)
                return
            await asyncio.sleep(0.2)
