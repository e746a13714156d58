"""Benchmark how performance scales with concurrency, key count and member count.

Every round measures all sizes, so that background noise affects them equally. The key benchmark is an exception: it
grows one cluster in a single round, because loading keys is slow. See bench/regions.py for scaling by region count.
"""

from __future__ import annotations

import time

from bench.deployment import BenchCluster, cpu_s, pd_addresses, running_cluster, temporary_cluster
from bench.figures import Figure, Results
from bench.lifecycle import max_member_memory_mb
from bench.load import Client, LoadGenerator, available_clients
from bench.plan import limited_rounds

IN_FLIGHT = (1, 4, 16, 64, 256)
IN_FLIGHT_S = 0.7
KEYS = (10_000, 100_000, 1_000_000)
KEYS_FILLS, KEYS_SPANS, KEYS_S = 3, 5, 1.0
KEYS_LIMIT_S = 60.0  # time limit for repeating a measurement at one key count
MEMBERS = (3, 5, 9)
IDLE_S, LATENCY_RUN_S = 1.5, 1.0


def in_flight_figures(client: Client, action: str) -> tuple[Figure, Figure, Figure]:
    """Return the throughput, p50 latency and p99 latency metrics for the concurrency benchmark."""
    key, name = f"in-flight-{action}-{client.name.lower()}", f"{action}s ({client.value})"
    return (
        Figure(f"{key}-rate", f"{name}, by operations in flight", "/s", is_rate=True),
        Figure(f"{key}-p50", f"p50 latency of {name}, by operations in flight", "ms"),
        Figure(f"{key}-p99", f"p99 latency of {name}, by operations in flight", "ms"),
    )


def measure_concurrency(results: Results) -> None:
    with running_cluster() as deployment:
        for client in available_clients(results):
            load = LoadGenerator(client, pd_addresses(deployment.members()))
            load.fill()
            for count in IN_FLIGHT:
                for action in ("put", "get"):
                    seen = load.run(action, in_flight=count, seconds=IN_FLIGHT_S)
                    figures = in_flight_figures(client, action)
                    for figure, value in zip(figures, (seen.rate, seen.p50_ms, seen.p99_ms), strict=True):
                        results.add(figure.at_size(count), value)


KEYS_LOADED = Figure("keys-loaded", "keys loaded in batches of 500, by keys", "/s", is_rate=True)
KEYS_CPU = Figure("keys-cpu", "total member CPU time per loaded key, by keys", "µs")
KEYS_RATES = {
    action: Figure(f"keys-{action}", f"{action}s, 64 in flight (tikv-client), by keys", "/s", is_rate=True)
    for action in ("put", "get", "scan")
}
KEYS_PSS = Figure("keys-pss", "memory (PSS) of the largest member, by keys", "MB")
KEYS_RESTART = Figure("keys-restart", "time to start a stopped cluster, by keys", "s")


def measure_key_counts(results: Results) -> None:
    with running_cluster() as deployment:
        if Client.UNARY not in available_clients(results):
            return
        for count in KEYS:
            rows = deployment.members()
            load = LoadGenerator(Client.UNARY, pd_addresses(rows))
            for _ in range(KEYS_FILLS):
                used_s = cpu_s(rows)
                results.add(KEYS_LOADED.at_size(count), load.fill(count))
                results.add(KEYS_CPU.at_size(count), 1e6 * (cpu_s(rows) - used_s) / count)
            for _ in limited_rounds(KEYS_SPANS, KEYS_LIMIT_S):
                for action, figure in KEYS_RATES.items():
                    results.add(figure.at_size(count), load.run(action, keys=count, seconds=KEYS_S).rate)
                results.add(KEYS_PSS.at_size(count), max_member_memory_mb(deployment)[1])
            for _ in limited_rounds(KEYS_SPANS, KEYS_LIMIT_S):
                deployment.run("down")
                results.add(KEYS_RESTART.at_size(count), deployment.up().took_s)


def members_figures(kind: str) -> tuple[Figure, Figure, Figure, Figure]:
    """Return the startup time, CPU, memory and put latency metrics for the member count benchmark."""
    key = kind.partition(" ")[0].lower()
    return (
        Figure(f"members-{key}-up", f"`drillyard up`, by {kind}", "s"),
        Figure(f"members-{key}-cpu", f"idle CPU use of all members, by {kind}", "% of a core"),
        Figure(f"members-{key}-pss", f"total memory (PSS) of all members, by {kind}", "MB"),
        Figure(f"members-{key}-put", f"p50 put latency, 1 in flight (tikv-client), by {kind}", "ms"),
    )


def measure_member_counts(results: Results) -> None:
    """Vary the number of stores and of PD members, holding the other at three. Regions always have three replicas."""
    base = _measure_cluster_size(3, 3, results)
    for count in MEMBERS:
        for kind, pds, stores in (("stores", 3, count), ("PD members", count, 3)):
            taken = base if count == 3 else _measure_cluster_size(pds, stores, results)
            for figure, value in zip(members_figures(kind), taken, strict=True):
                if value is not None:
                    results.add(figure.at_size(count), value)


def _measure_cluster_size(pds: int, stores: int, results: Results) -> tuple[float, float, float, float | None]:
    with temporary_cluster(pds, stores) as deployment:
        took_s = deployment.up().took_s
        rows = deployment.members()
        time.sleep(IDLE_S)  # let startup activity settle
        began, used_s = time.perf_counter(), cpu_s(rows)
        time.sleep(IDLE_S)
        cpu = 100 * (cpu_s(rows) - used_s) / (time.perf_counter() - began)
        memory = sum(pss for _, pss in deployment.memory_mb())
        return took_s, cpu, memory, _put_latency_ms(deployment, results)


def _put_latency_ms(deployment: BenchCluster, results: Results) -> float | None:
    if Client.UNARY not in available_clients(results):
        return None
    return (
        LoadGenerator(Client.UNARY, pd_addresses(deployment.members()))
        .run("put", in_flight=1, seconds=LATENCY_RUN_S)
        .p50_ms
    )
