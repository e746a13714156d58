"""The times that a user waits: help, status and the other commands, start and stop, a cluster for a test, made afresh
or emptied; and what idle members hold."""

from __future__ import annotations

import asyncio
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
    Deployment,
    Ran,
    cpu_s,
    ended_children_cpu_s,
    memory_mb,
    pd_addresses,
    reported_s,
    standing,
    temporary,
)
from bench.failover import PD_SERVES
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.api import Yard
from drillyard.api.options import ContextKwargs
from drillyard.clients.tikv import RawClient
from drillyard.health.report import ReportOutcome

MEMBER, SERVER = "tikv0", "drillyard.emulator.tikv.server"
COMMANDS = ("list", "connect", "logs", "verify", "diagnose", f"restart {MEMBER}", f"kill {MEMBER}", f"start {MEMBER}")
# What a member writes when it has done its part of a gate; the last of these lines is the truth about "ready".
STEPS = {
    "PD's leader serves, and all know it": (PD_SERVES, "start to watch pd leader"),
    "the last store serves": ("TiKV is ready to serve",),
    "the region has its three replicas": ("operator finish",),
}
IMPORTED, TOLD = "the last member has loaded its modules", "the last gate is seen open"
ALL_STEPS = (IMPORTED, *STEPS, TOLD)
RESET_KEYS = 1000  # to be deleted by a reset
FORKED = (
    Figure("forks-members-cpu", "CPU of the six members until `up` has ended: forked, times started alone", "x", 0.5),
    Figure("forks-cpu", "the same with the CPU of the command", "x", 0.5),
    Figure("forks-up", "time of `drillyard up`: forked, times started alone", "x"),
    Figure(
        "forks-fresh-cpu", "CPU of a fresh cluster for a test, with the test's process: forked, times alone", "x", 0.5
    ),
)
IDLE_S = 5.0  # from ready until memory is read


def commands(results: Results) -> None:
    with standing() as deployment:
        for _ in range(5):
            began = time.perf_counter()
            subprocess.run([COMMAND, "--help"], check=True, capture_output=True)
            results.add(figures.HELP, time.perf_counter() - began)
            results.add(figures.STATUS, deployment.run("status").took_s)
            for words in COMMANDS:
                results.add(figures.command(words), deployment.run(*words.split()).took_s)
                if words in (f"restart {MEMBER}", f"start {MEMBER}"):
                    deployment.run("verify", "--wait")
                    results.add(figures.ALONE_CPU, cpu_s({MEMBER: deployment.members()[MEMBER]}))


def start(results: Results) -> None:
    with temporary() as deployment:
        up = deployment.up()
        members = deployment.members()
        results.add(figures.UP, up.took_s)
        results.add(figures.UP_COMMAND_CPU, up.cpu_s)
        results.add(figures.UP_MEMBERS_CPU, cpu_s(members) + ended_children_cpu_s(members))
        _steps(deployment, up, results)
        results.add(figures.STOP, deployment.run("down", "--delete-data").took_s)


def forks(results: Results) -> None:
    """Members that are given as executables start alone, also when they are ours."""
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder:
        executables = {role: Path(folder, f"{role}-server") for role in ("pd", "tikv")}
        for role, path in executables.items():
            path.write_text(
                f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -P -m drillyard.emulator.{role}.server "$@"\n'
            )
            path.chmod(0o700)
        alone = _start_costs(*(f"--{role}-binary={path}" for role, path in executables.items()))
        fresh_alone = _fresh_cpu_s(pd_binary=executables["pd"], tikv_binary=executables["tikv"])
    for figure, one, other in zip(FORKED, (*_start_costs(), _fresh_cpu_s()), (*alone, fresh_alone), strict=True):
        results.add(figure, one / other)


def _fresh_cpu_s(**options: Unpack[ContextKwargs]) -> float:
    began = time.process_time()
    with drillyard.cluster_sync(**options) as cluster:
        own_s = time.process_time() - began
        assert cluster.report is not None
        members = {row.name: {"pid": row.pid} for row in cluster.report.members}
        return own_s + cpu_s(members) + ended_children_cpu_s(members)


def _start_costs(*options: str) -> tuple[float, float, float]:
    with temporary() as deployment:
        up = deployment.run("up", "--topology", str(deployment.topology), *options)
        members = deployment.members()
        used_s = cpu_s(members) + ended_children_cpu_s(members)
        return used_s, used_s + up.cpu_s, up.took_s


def _steps(deployment: Deployment, up: Ran, results: Results) -> None:
    """When the members were how far, by their own logs, and when `up` told so."""
    log = list(deployment.log())
    first = {said.member: said.at for said in reversed(log)}
    reached = {IMPORTED: max(first.values())}
    for step, texts in STEPS.items():
        reached[step] = max(said.at for said in log if said.text in texts)
    for step, at in reached.items():
        results.add(figures.step(step), at - up.began)
    told = reported_s(up)
    results.add(figures.step(TOLD), told - up.began)
    results.add(figures.LAG, told - max(reached.values()))


def fresh(results: Results) -> None:
    began = time.perf_counter()
    with drillyard.cluster_sync():
        made = time.perf_counter()
    results.add(figures.FRESH, made - began)
    results.add(figures.FRESH_GONE, time.perf_counter() - made)
    with standing() as deployment:
        results.add(figures.RESET, asyncio.run(_reset(deployment)))


async def _reset(deployment: Deployment) -> float:
    """A cluster that is untouched but for its data, until it is proven to be as new."""
    client = RawClient(pd_addresses(deployment.members()), timeout_s=10.0)
    try:
        outcomes = await asyncio.gather(*(client.put(b"bench-%d" % number, b"x" * 100) for number in range(RESET_KEYS)))
    finally:
        client.close()
    if not all(outcome.is_ok for outcome in outcomes):
        raise BenchFailed("the keys to delete could not be written")
    began = time.perf_counter()
    done = await Yard(deployment.home).cluster().reset()
    took_s = time.perf_counter() - began
    if done.ending is not ReportOutcome.OK or not done.is_data_deleted:
        raise BenchFailed(f"the cluster could not be reset: {done.report.trouble}")
    return took_s


def memory(results: Results) -> None:
    with standing() as deployment:
        time.sleep(IDLE_S)
        rss, pss = largest(deployment)
        results.add(figures.RSS, rss)
        results.add(figures.PSS, pss)
        results.add(figures.PSS_IMPORTS, _imports_mb())


def _imports_mb() -> float:
    """The memory of a process that has imported a TiKV and done nothing, beside six members."""
    command = [sys.executable, "-P", "-c", f"import {SERVER}, sys; print(flush=True); sys.stdin.read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        _, pss = memory_mb(process.pid)
        process.kill()
    return pss


def largest(deployment: Deployment) -> tuple[float, float]:
    """RSS and PSS, in MB, each of the member that has most of it."""
    held = deployment.memory_mb()
    return max(rss for rss, _ in held), max(pss for _, pss in held)
