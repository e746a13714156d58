"""Compare the cost of a trial on the virtual runtime (simulated time) and the local runtime (real processes)."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import psutil

from bench import previous_release, virtual_costs
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from bench.previous_release import Variables
from bench.virtual_costs import Comparison
from drillyard.access import OperationContext
from drillyard.health.report import ReportOutcome
from drillyard.model.topology import Profile, Topology
from drillyard.operations.up import up
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.registry import VIRTUAL

WALL_TIME_RATIO = Figure(
    "virtual-wall", "trial duration on the virtual runtime, relative to the local runtime", "x", 0.1
)
CPU_RATIO = Figure("virtual-cpu", "trial CPU time on the virtual runtime, relative to the local runtime", "x", 0.25)
TRIAL_CPU = Figure("virtual-seconds", "CPU time per virtual trial", "s")
IDLE_CPU = Figure("virtual-quiet", "CPU time to simulate 30 idle minutes with upstream timings", "s", 20.0)
WAITING_MEMORY = Comparison.of("virtual-memory", "memory (RSS) of a virtual trial waiting for its operator", "MB")
FIGURES = (WALL_TIME_RATIO, CPU_RATIO, TRIAL_CPU, IDLE_CPU, *virtual_costs.FIGURES, *WAITING_MEMORY)

DRILLS = ("store-lost", "pd-frozen")
IDLE_S = 30 * 60
ALERT_TIMEOUT_S = 120.0
OPERATOR = """
import json, os, pathlib, sys, time, urllib.request
while not json.load(urllib.request.urlopen(os.environ["DRILLYARD_SESSION"] + "pages"))["pages"]:
    pass
pathlib.Path(sys.argv[1]).touch()
time.sleep(600)
"""


def measure(results: Results) -> None:
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder:
        home = Path(folder)
        earlier = previous_release.unpack(home, results, previous_release.LATEST_COMMIT)
        versions = [dict(os.environ), *([earlier] if earlier else [])]
        for drill in DRILLS:
            (wall_s, cpu_s), (virtual_s, virtual_cpu_s) = (
                _measure_trial(home, drill, one) for one in ("local", VIRTUAL.name)
            )
            results.add(WALL_TIME_RATIO, virtual_s / wall_s)
            results.add(CPU_RATIO, virtual_cpu_s / cpu_s)
            results.add(TRIAL_CPU, virtual_cpu_s)
        results.add(IDLE_CPU, asyncio.run(_measure_idle_cpu(home)))
        virtual_costs.measure(results, versions)
        WAITING_MEMORY.record(results, *(_measure_waiting_memory_mb(home, variables) for variables in versions))


def _start_drill(home: Path, *words: str, variables: Variables | None = None) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "drillyard", "drill", "run", "--seed", "1", *words]
    environment = {**(variables or os.environ), "DRILLYARD_HOME": str(home)}
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def _measure_trial(home: Path, drill: str, runtime: str) -> tuple[float, float]:
    """Run one trial and return its wall-clock time and CPU time.

    CPU time is measured for the whole machine, because the keeper and the fault guard are detached processes.
    """
    began, before_s = time.monotonic(), _machine_cpu_s()
    process = _start_drill(home, drill, "--runtime", runtime)
    output, _ = process.communicate()
    if process.returncode:
        raise BenchFailed(f"{drill} did not pass on the {runtime} runtime: {output}")
    return time.monotonic() - began, _machine_cpu_s() - before_s


def _machine_cpu_s() -> float:
    times = psutil.cpu_times()
    return times.user + times.nice + times.system


async def _measure_idle_cpu(home: Path) -> float:
    async def wait(scope: OperationContext) -> float:
        async with scope.open_cluster("quiet") as cluster:
            topology = Topology.of(profile=Profile.UPSTREAM)
            report = await up(cluster, UpRequest("quiet", topology, timeout_s=300, runtime=VIRTUAL.name))
        if report.ending is not ReportOutcome.OK:
            raise BenchFailed(f"the cluster did not become ready: {report.trouble}")
        before_s = time.process_time()
        await asyncio.sleep(IDLE_S)
        return time.process_time() - before_s

    with VIRTUAL.module("world").create(home, 1) as world:
        return float(
            await world.run(
                wait(
                    replace(
                        OperationContext.for_home(home), runtime=RuntimeDispatcher(world.home, virtual=world.runtime)
                    )
                )
            )
        )


def _measure_waiting_memory_mb(home: Path, variables: Variables) -> float:
    script, paged = home / "operator.py", home / "paged"
    paged.unlink(missing_ok=True)
    script.write_text(OPERATOR, encoding="utf-8")
    process = _start_drill(
        home,
        "slow-store",
        "--runtime",
        VIRTUAL.name,
        "--operator",
        f"exec:{sys.executable} -P {script} {paged}",
        variables=variables,
    )
    try:
        over = time.monotonic() + ALERT_TIMEOUT_S
        while not paged.exists():
            if time.monotonic() > over or process.poll() is not None:
                raise BenchFailed("the operator did not receive an alert")
            time.sleep(0.2)
        return float(psutil.Process(process.pid).memory_info().rss / 1e6)
    finally:
        process.terminate()
        process.communicate()
