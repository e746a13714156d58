"""Temporary clusters for benchmarks, controlled through the command line."""

from __future__ import annotations

import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from pathlib import Path
from typing import Any

import psutil

from bench.plan import BenchFailed
from bench.previous_release import Variables
from drillyard.system import ports

COMMAND = Path(sys.executable).with_name("drillyard")
COMMAND_TIMEOUT_S = 120.0

_LINE = re.compile(r'^\[(?P<at>[^\]]+)\] \[[A-Z]+\] \[[^\]]+\] \["?(?P<text>[^"\]]*)')


@dataclass(frozen=True, slots=True)
class TimedCommand:
    document: dict[str, Any]
    began: float  # seconds since the epoch
    took_s: float
    cpu_s: float  # CPU time of the command and the subprocesses that it waited for


@dataclass(frozen=True, slots=True)
class MemberLogEntry:
    """One line from a member's log."""

    at: float  # seconds since the epoch
    member: str
    text: str  # the log message, without its key-value fields


@dataclass(frozen=True, slots=True)
class BenchCluster:
    """A benchmark cluster with its own Drillyard home directory and topology file."""

    home: Path
    topology: Path
    variables: Variables | None = None  # selects an earlier release; see `previous_release`

    def run(self, *arguments: str) -> TimedCommand:
        environment = {**(self.variables or os.environ), "DRILLYARD_HOME": str(self.home)}
        program = (sys.executable, "-m", "drillyard") if self.variables else (str(COMMAND),)
        started, began, used_s = time.time(), time.perf_counter(), _children_cpu_s()
        done = subprocess.run(
            [*program, *arguments, "--json"], env=environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S
        )
        took_s = time.perf_counter() - began
        if done.returncode:
            raise BenchFailed(f"drillyard {' '.join(arguments)} exited with {done.returncode}: {done.stdout[-2000:]}")
        return TimedCommand(json.loads(done.stdout), started, took_s, _children_cpu_s() - used_s)

    def up(self) -> TimedCommand:
        return self.run("up", "--topology", str(self.topology))

    def members(self) -> dict[str, dict[str, Any]]:
        status = self.run("status").document
        rows = _find_field(status, "members")
        return {row["name"]: row for row in rows}

    def read_logs(self) -> Iterator[MemberLogEntry]:
        """Yield the lines that the members have logged so far."""
        for name, row in self.members().items():
            for line in Path(row["log_path"]).read_text(encoding="utf-8").splitlines():
                if found := _LINE.match(line):
                    at = datetime.strptime(found["at"], "%Y/%m/%d %H:%M:%S.%f %z").timestamp()
                    yield MemberLogEntry(at, name, found["text"])

    def memory_mb(self) -> list[tuple[float, float]]:
        """Return the RSS and PSS of each member in MB."""
        return [memory_mb(row["pid"]) for row in self.members().values()]


def memory_mb(pid: int) -> tuple[float, float]:
    """Return a process's RSS and PSS in MB. On systems without PSS, both values are the RSS."""
    memory = psutil.Process(pid).memory_full_info()
    return memory.rss / 1e6, getattr(memory, "pss", memory.rss) / 1e6


def cpu_s(members: dict[str, dict[str, Any]]) -> float:
    """Return the total user and system CPU time that the members have used so far."""
    times = [psutil.Process(row["pid"]).cpu_times() for row in members.values()]
    return sum(each.user + each.system for each in times)


def exited_children_cpu_s(members: dict[str, dict[str, Any]]) -> float:
    """Return the CPU time used by exited children of the keeper (the cluster's supervisor process).

    This accounts for the process that imported the emulator and then forked the members.
    """
    keeper = psutil.Process(next(iter(members.values()))["pid"]).parent()
    times = keeper.cpu_times() if keeper else None
    return times.children_user + times.children_system if times else 0.0


def _children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def pd_addresses(members: dict[str, dict[str, Any]]) -> list[str]:
    return [row["addresses"]["client"] for row in members.values() if row["role"] == "pd"]


def healthy_reported_at(up: TimedCommand) -> float:
    """Return the Unix time at which `up` saw the last health check pass."""
    timeline = _find_field(up.document, "timeline")
    return max(float(entry["at"]) for entry in timeline if entry["gate"])


def _find_field(document: dict[str, Any], part: str) -> Any:
    """Look up the key `part` at the top level of a JSON document or one level below."""
    if part in document:
        return document[part]
    inner = (value for value in document.values() if isinstance(value, dict) and part in value)
    found = next(inner, None)
    if found is None:
        raise BenchFailed(f"the JSON output of {document.get('command')} has no {part} field")
    return found[part]


@contextmanager
def temporary_cluster(pds: int = 3, stores: int = 3, variables: Variables | None = None) -> Iterator[BenchCluster]:
    """Yield a temporary cluster that is not started yet. On exit, stop the cluster and delete its files."""
    home = Path(tempfile.mkdtemp(prefix="drillyard-bench-"))
    topology = home / "topology.toml"
    topology.write_text(_topology_toml(pds, stores), encoding="utf-8")
    deployment = BenchCluster(home, topology, variables)
    try:
        yield deployment
    finally:
        if deployment.run("list").document["deployments"]:
            deployment.run("down", "--delete-data")
        shutil.rmtree(home)


@contextmanager
def running_cluster(pds: int = 3, stores: int = 3) -> Iterator[BenchCluster]:
    """Start a temporary cluster and yield it once it is healthy."""
    with temporary_cluster(pds, stores) as deployment:
        deployment.up()
        yield deployment


def _topology_toml(pds: int, stores: int) -> str:
    free = free_ports(2 * (pds + stores))
    tables = [f"[[pd]]\nclient-port = {free.pop()}\npeer-port = {free.pop()}\n" for _ in range(pds)]
    tables += [f"[[tikv]]\nclient-port = {free.pop()}\nstatus-port = {free.pop()}\n" for _ in range(stores)]
    return "\n".join(tables)


def free_ports(count: int) -> list[int]:
    """Return free ports below the ephemeral range, so that outgoing connections cannot take them during a restart."""
    free = (port for port in random.sample(range(21000, 32000), 400) if ports.is_free("127.0.0.1", port))
    return list(islice(free, count))
