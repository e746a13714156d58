"""Benchmark the official clients on one region: throughput, latency and CPU time per operation."""

from __future__ import annotations

from bench import figures
from bench.cpu_costs import RegionProcesses
from bench.deployment import pd_addresses, running_cluster
from bench.figures import Figure, Results
from bench.lifecycle import max_member_memory_mb
from bench.load import Client, LoadGenerator, available_clients

RATES = {
    (Client.UNARY, "put"): figures.PUTS,
    (Client.UNARY, "get"): figures.GETS,
    (Client.BATCH, "put"): figures.BATCH_PUTS,
    (Client.BATCH, "get"): figures.BATCH_GETS,
}
ACTIONS = ("put", "get")
P50_MS = {"put": 3.0, "get": 1.5}
LATENCY_RUN_S = 1.0
COMPOUND_ACTIONS = {
    "scan": "scans of 100 pairs",
    "txn-put": "optimistic transactions that write one key",
    "transfer": "pessimistic transactions that read and write two keys",
}


def latency_figures(client: Client, action: str) -> tuple[Figure, Figure]:
    """Return the p50 and p99 latency metrics for a client with one operation in flight."""
    name = f"{action} latency, 1 in flight ({client.value})"
    key = f"{action}-alone-{client.name.lower()}"
    return (
        Figure(f"{key}-p50", f"p50 {name}", "ms", P50_MS[action]),
        Figure(f"{key}-p99", f"p99 {name}", "ms"),
    )


def compound_action_figures(client: Client, action: str) -> tuple[Figure, Figure]:
    """Return the throughput (64 in flight) and p50 latency (1 in flight) metrics for a scan or transaction."""
    key, name = f"{action}-{client.name.lower()}", COMPOUND_ACTIONS[action]
    return (
        Figure(f"{key}-rate", f"{name}, 64 in flight ({client.value})", "/s", is_rate=True),
        Figure(f"{key}-p50", f"p50 latency of {name}, 1 in flight ({client.value})", "ms"),
    )


def measure(results: Results) -> None:
    with running_cluster() as deployment:
        members = deployment.members()
        loads = [LoadGenerator(client, pd_addresses(members)) for client in available_clients(results)]
        if not loads:
            return
        loads[0].fill()
        for load in loads:
            for action in ACTIONS:
                seen = load.run(action, in_flight=1, seconds=LATENCY_RUN_S)
                for figure, value in zip(latency_figures(load.client, action), (seen.p50_ms, seen.p99_ms), strict=True):
                    results.add(figure, value)
        parts = RegionProcesses.from_members(members)
        for load in loads:
            for action in ACTIONS:
                results.add(RATES[load.client, action], parts.run(load, action, results).rate)
        results.add(figures.PSS_AFTER, max_member_memory_mb(deployment)[1])


def measure_transactions(results: Results) -> None:
    """Benchmark the operations that involve several reads or writes: transactions and scans."""
    with running_cluster() as deployment:
        members = deployment.members()
        for load in [LoadGenerator(client, pd_addresses(members)) for client in available_clients(results)]:
            load.fill()
            parts = RegionProcesses.from_members(members)
            for action in COMPOUND_ACTIONS:
                rate, p50 = compound_action_figures(load.client, action)
                results.add(rate, parts.run(load, action, results).rate)
                results.add(p50, load.run(action, in_flight=1, seconds=LATENCY_RUN_S).p50_ms)
