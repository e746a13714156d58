"""Compare the emulator's throughput and latency with etcd's under the same load.

Results are ratios, because absolute numbers vary more between machines than between the two systems. Both clusters
have three durable members and run at the same time, but the load alternates between them. Both use their official Go
client with the same keys, values and worker count. As in etcd's own benchmark, requests go to the etcd leader over
several connections.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.deployment import free_ports, pd_addresses, running_cluster
from bench.figures import Figure, Results
from bench.load import KEYS, Client, ClientUnavailable, GeneratorStats, LoadGenerator, generator_command, run_generator
from bench.plan import BenchFailed
from bench.saved_results import ROOT
from bench.splitting import balance_leaders, split_regions

BUILD = ROOT / "scripts" / "build-etcd-client"
REGIONS = 16
READY_S = 20.0
GRACE_S = 5.0

RATES = {
    "put": Figure("peer-put", "put throughput relative to etcd, 64 in flight", "x", 1.2, is_rate=True),
    "get": Figure("peer-get", "linearizable get throughput relative to etcd, 64 in flight", "x", 1.5, is_rate=True),
}
MULTI_REGION_RATES = {
    "put": Figure(
        "peer-put-spread", f"put throughput on {REGIONS} regions relative to etcd, 64 in flight", "x", is_rate=True
    ),
    "get": Figure(
        "peer-get-spread", f"get throughput on {REGIONS} regions relative to etcd, 64 in flight", "x", is_rate=True
    ),
}
LATENCIES = {
    "put": Figure("peer-put-alone", "p50 put latency relative to etcd, 1 in flight", "x", 1.3),
    "get": Figure("peer-get-alone", "p50 get latency relative to etcd, 1 in flight", "x", 1.3),
}
TAIL_LATENCIES = {
    "put": Figure("peer-put-p99", "p99 put latency relative to etcd, 64 in flight", "x"),
    "get": Figure("peer-get-p99", "p99 get latency relative to etcd, 64 in flight", "x"),
}
ETCD_RATES = {
    "put": Figure("etcd-put", "etcd put throughput, 64 in flight", "/s", is_rate=True),
    "get": Figure("etcd-get", "etcd linearizable get throughput, 64 in flight", "/s", is_rate=True),
}

Run = Callable[[str, int], GeneratorStats]


def measure(results: Results) -> None:
    try:
        programs = _build_etcd()
        generator_command(Client.BATCH)
    except ClientUnavailable as missing:
        results.mark_missing("peers", str(missing))
        return
    with running_cluster() as deployment, etcd_cluster(programs / "etcd") as leader:
        members = deployment.members()
        load = LoadGenerator(Client.BATCH, pd_addresses(members))
        load.fill()

        def run_etcd_load(action: str, in_flight: int) -> GeneratorStats:
            return run_generator((str(programs / "etcd-load"),), [leader], action, in_flight)

        run_generator((str(programs / "etcd-load"),), [leader], "fill", 64)
        for action in RATES:
            _compare(results, action, load.run, run_etcd_load)
        split_regions(members, [b"bench-%08d" % (KEYS * number // REGIONS) for number in range(1, REGIONS)])
        balance_leaders(members)
        for action, figure in MULTI_REGION_RATES.items():
            mine, other = load.run(action, 64), run_etcd_load(action, 64)
            results.add(figure, mine.rate / other.rate)


def _compare(results: Results, action: str, ours: Run, theirs: Run) -> None:
    mine, other = ours(action, 64), theirs(action, 64)
    results.add(RATES[action], mine.rate / other.rate)
    results.add(TAIL_LATENCIES[action], mine.p99_ms / other.p99_ms)
    results.add(ETCD_RATES[action], other.rate)
    results.add(LATENCIES[action], ours(action, 1).p50_ms / theirs(action, 1).p50_ms)


def _build_etcd() -> Path:
    """Build etcd and its load generator if necessary, and return the directory that contains them."""
    built = subprocess.run([BUILD, "load"], capture_output=True, text=True)
    if built.returncode:
        raise ClientUnavailable(
            f"scripts/build-etcd-client load: {built.stderr.strip().rpartition('build-etcd-client: ')[2]}"
        )
    return Path(os.environ.get("DRILLYARD_REAL_PD_DIR", ROOT / ".cache" / "real-pd"))


@contextmanager
def etcd_cluster(executable: Path) -> Iterator[str]:
    """Start a three-member etcd cluster on loopback with default settings, and yield the leader's endpoint."""
    numbers = free_ports(6)
    clients, peers = ([f"http://127.0.0.1:{port}" for port in part] for part in (numbers[:3], numbers[3:]))
    cluster = ",".join(f"e{number}={peer}" for number, peer in enumerate(peers))
    with tempfile.TemporaryDirectory(prefix="drillyard-etcd-") as home:
        running: list[subprocess.Popen[bytes]] = []
        try:
            for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
                options = {
                    "name": f"e{number}",
                    "data-dir": f"{home}/e{number}",
                    "listen-client-urls": client,
                    "advertise-client-urls": client,
                    "listen-peer-urls": peer,
                    "initial-advertise-peer-urls": peer,
                    "initial-cluster": cluster,
                    "log-level": "error",
                }
                command = [executable, *(f"--{name}={value}" for name, value in options.items())]
                with Path(home, f"e{number}.log").open("wb") as log:
                    running.append(subprocess.Popen(command, stdout=log, stderr=log))
            yield _wait_for_leader(clients, Path(home, "e0.log"))
        finally:
            for process in running:
                process.terminate()
            for process in running:
                try:
                    process.wait(GRACE_S)
                except subprocess.TimeoutExpired:
                    process.kill()
                    process.wait()


def _wait_for_leader(clients: list[str], log: Path) -> str:
    deadline = time.monotonic() + READY_S
    while time.monotonic() < deadline:
        for client in clients:
            try:
                with urllib.request.urlopen(f"{client}/v3/maintenance/status", b"{}", timeout=1) as answer:
                    status = json.load(answer)
            except (OSError, ValueError):
                continue
            if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                return client
        time.sleep(0.05)
    raise BenchFailed(f"etcd has no leader after {READY_S:g} s: {log.read_text(errors='replace')[-1000:]}")
