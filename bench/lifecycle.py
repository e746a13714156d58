"""Benchmark command run times, cluster startup, shutdown and reset, and idle memory use."""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Unpack

import drillyard
from bench import figures
from bench.deployment import (
    COMMAND,
    COMMAND_TIMEOUT_S,
    BenchCluster,
    TimedCommand,
    cpu_s,
    exited_children_cpu_s,
    healthy_reported_at,
    memory_mb,
    pd_addresses,
    running_cluster,
    temporary_cluster,
)
from bench.failover import PD_READY_MESSAGE
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.api import Yard
from drillyard.api.options import ContextKwargs
from drillyard.clients.tikv import RawClient
from drillyard.health.report import ReportOutcome

MEMBER, SERVER = "tikv0", "drillyard.emulator.tikv.server"
COMMANDS = ("list", "connect", "logs", "verify", "diagnose", f"restart {MEMBER}", f"kill {MEMBER}", f"start {MEMBER}")
# The log messages that mark each startup milestone. The last of them shows when the cluster actually became healthy.
STEPS = {
    "PD's leader serves, and all know it": (PD_READY_MESSAGE, "start to watch pd leader"),
    "the last store serves": ("TiKV is ready to serve",),
    "the region has its three replicas": ("operator finish",),
}
IMPORT_STEP, HEALTHY_STEP = "the last member has loaded its modules", "the last gate is seen open"
ALL_STEPS = (IMPORT_STEP, *STEPS, HEALTHY_STEP)
# The milestone names above are keys in the saved results and must not change. These labels are displayed instead.
STEP_LABELS = {
    IMPORT_STEP: "time until all members have finished their imports",
    "PD's leader serves, and all know it": "time until all PD members agree on a leader",
    "the last store serves": "time until all stores are ready",
    "the region has its three replicas": "time until the region has three replicas",
    HEALTHY_STEP: "time until all health checks pass",
}
RESET_KEYS = 1000  # number of keys for the reset to delete
FORK_FIGURES = (
    Figure("forks-members-cpu", "member CPU time during `up`, forked relative to unforked", "x", 0.5),
    Figure("forks-cpu", "member and command CPU time during `up`, forked relative to unforked", "x", 0.5),
    Figure("forks-up", "`drillyard up` time, forked relative to unforked", "x"),
    Figure("forks-fresh-cpu", "total CPU time to create a test cluster, forked relative to unforked", "x", 0.5),
)
IDLE_S = 5.0  # delay between startup and measuring memory


def measure_commands(results: Results) -> None:
    with running_cluster() as deployment:
        for _ in range(5):
            began = time.perf_counter()
            subprocess.run([COMMAND, "--help"], check=True, capture_output=True)
            results.add(figures.HELP, time.perf_counter() - began)
            results.add(figures.STATUS, deployment.run("status").took_s)
            for words in COMMANDS:
                results.add(figures.command_figure(words), deployment.run(*words.split()).took_s)
                if words in (f"restart {MEMBER}", f"start {MEMBER}"):
                    deployment.run("verify", "--wait")
                    results.add(figures.STORE_START_CPU, cpu_s({MEMBER: deployment.members()[MEMBER]}))


def measure_startup(results: Results) -> None:
    with temporary_cluster() as deployment:
        up = deployment.up()
        members = deployment.members()
        results.add(figures.UP, up.took_s)
        results.add(figures.UP_COMMAND_CPU, up.cpu_s)
        results.add(figures.UP_MEMBERS_CPU, cpu_s(members) + exited_children_cpu_s(members))
        _record_milestones(deployment, up, results)
        results.add(figures.STOP, deployment.run("down", "--delete-data").took_s)


def measure_run(results: Results) -> None:
    """Time `run -- true` beside `up` and `down`, which start and remove the same cluster."""
    with temporary_cluster() as deployment:
        separate_s = deployment.up().took_s + deployment.run("down", "--delete-data").took_s
        command = [COMMAND, "run", "--topology", deployment.topology, "--", "true"]
        environment = os.environ | {"DRILLYARD_HOME": str(deployment.home)}
        began = time.perf_counter()
        subprocess.run(command, env=environment, check=True, capture_output=True, timeout=COMMAND_TIMEOUT_S)
        run_s = time.perf_counter() - began
    results.add(figures.RUN, run_s)
    results.add(figures.RUN_RATIO, run_s / separate_s)


def measure_forking(results: Results) -> None:
    """Compare the startup cost of forked members with that of members launched as separate programs.

    Drillyard never forks a custom binary, so wrapping the emulator in shell scripts disables forking.
    """
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder:
        executables = {role: Path(folder, f"{role}-server") for role in ("pd", "tikv")}
        for role, path in executables.items():
            path.write_text(
                f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -P -m drillyard.emulator.{role}.server "$@"\n'
            )
            path.chmod(0o700)
        alone = _start_costs(*(f"--{role}-binary={path}" for role, path in executables.items()))
        fresh_alone = _test_cluster_cpu_s(pd_binary=executables["pd"], tikv_binary=executables["tikv"])
    for figure, one, other in zip(
        FORK_FIGURES, (*_start_costs(), _test_cluster_cpu_s()), (*alone, fresh_alone), strict=True
    ):
        results.add(figure, one / other)


def _test_cluster_cpu_s(**options: Unpack[ContextKwargs]) -> float:
    began = time.process_time()
    with drillyard.cluster_sync(**options) as cluster:
        own_s = time.process_time() - began
        assert cluster.report is not None
        members = {row.name: {"pid": row.pid} for row in cluster.report.members}
        return own_s + cpu_s(members) + exited_children_cpu_s(members)


def _start_costs(*options: str) -> tuple[float, float, float]:
    with temporary_cluster() as deployment:
        up = deployment.run("up", "--topology", str(deployment.topology), *options)
        members = deployment.members()
        used_s = cpu_s(members) + exited_children_cpu_s(members)
        return used_s, used_s + up.cpu_s, up.took_s


def _record_milestones(deployment: BenchCluster, up: TimedCommand, results: Results) -> None:
    """Record when the members logged each startup milestone, and when `up` reported the cluster as healthy."""
    log = list(deployment.read_logs())
    first = {said.member: said.at for said in reversed(log)}
    reached = {IMPORT_STEP: max(first.values())}
    for step, texts in STEPS.items():
        reached[step] = max(said.at for said in log if said.text in texts)
    for step, at in reached.items():
        results.add(figures.startup_step_figure(step, STEP_LABELS[step]), at - up.began)
    told = healthy_reported_at(up)
    results.add(figures.startup_step_figure(HEALTHY_STEP, STEP_LABELS[HEALTHY_STEP]), told - up.began)
    results.add(figures.LAG, told - max(reached.values()))


def measure_test_cluster(results: Results) -> None:
    began = time.perf_counter()
    with drillyard.cluster_sync():
        made = time.perf_counter()
    results.add(figures.TEST_CLUSTER_START, made - began)
    results.add(figures.TEST_CLUSTER_REMOVAL, time.perf_counter() - made)
    with running_cluster() as deployment:
        results.add(figures.RESET, asyncio.run(_time_reset(deployment)))


async def _time_reset(deployment: BenchCluster) -> float:
    """Write keys to a healthy cluster, then return how long it takes to reset and verify the cluster."""
    client = RawClient(pd_addresses(deployment.members()), timeout_s=10.0)
    try:
        outcomes = await asyncio.gather(*(client.put(b"bench-%d" % number, b"x" * 100) for number in range(RESET_KEYS)))
    finally:
        client.close()
    if not all(outcome.is_ok for outcome in outcomes):
        raise BenchFailed("could not write the test keys before the reset")
    began = time.perf_counter()
    done = await Yard(deployment.home).cluster().reset()
    took_s = time.perf_counter() - began
    if done.ending is not ReportOutcome.OK or not done.is_data_deleted:
        raise BenchFailed(f"the cluster could not be reset: {done.report.trouble}")
    return took_s


def measure_idle_memory(results: Results) -> None:
    with running_cluster() as deployment:
        time.sleep(IDLE_S)
        rss, pss = max_member_memory_mb(deployment)
        results.add(figures.RSS, rss)
        results.add(figures.PSS, pss)
        results.add(figures.PSS_IMPORTS, _import_memory_mb())


def _import_memory_mb() -> float:
    """Return the PSS of a process that only imports the TiKV emulator, as a baseline for the running members."""
    command = [sys.executable, "-P", "-c", f"import {SERVER}, sys; print(flush=True); sys.stdin.read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        _, pss = memory_mb(process.pid)
        process.kill()
    return pss


def max_member_memory_mb(deployment: BenchCluster) -> tuple[float, float]:
    """Return the highest RSS and the highest PSS among the members, in MB."""
    held = deployment.memory_mb()
    return max(rss for rss, _ in held), max(pss for _, pss in held)
