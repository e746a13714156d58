"""Benchmark the official clients on one region: throughput, latency and CPU time per operation."""

from __future__ import annotations

from bench import figures
from bench.costs import Parts
from bench.deployment import pd_addresses, standing
from bench.figures import Figure, Results
from bench.load import Client, Load, clients
from bench.start import largest

RATES = {
    (Client.UNARY, "put"): figures.PUTS,
    (Client.UNARY, "get"): figures.GETS,
    (Client.BATCH, "put"): figures.BATCH_PUTS,
    (Client.BATCH, "get"): figures.BATCH_GETS,
}
ACTIONS = ("put", "get")
P50_MS = {"put": 3.0, "get": 1.5}
ALONE_S = 1.0
LARGE = {
    "scan": "scans of 100 pairs",
    "txn-put": "optimistic transactions that write one key",
    "transfer": "pessimistic transactions that read and write two keys",
}


def alone(client: Client, action: str) -> tuple[Figure, Figure]:
    """Return the p50 and p99 latency metrics for a client with one operation in flight."""
    name = f"{action} latency, 1 in flight ({client.value})"
    key = f"{action}-alone-{client.name.lower()}"
    return (
        Figure(f"{key}-p50", f"p50 {name}", "ms", P50_MS[action]),
        Figure(f"{key}-p99", f"p99 {name}", "ms"),
    )


def large(client: Client, action: str) -> tuple[Figure, Figure]:
    """Return the throughput (64 in flight) and p50 latency (1 in flight) metrics for a scan or transaction."""
    key, name = f"{action}-{client.name.lower()}", LARGE[action]
    return (
        Figure(f"{key}-rate", f"{name}, 64 in flight ({client.value})", "/s", is_rate=True),
        Figure(f"{key}-p50", f"p50 latency of {name}, 1 in flight ({client.value})", "ms"),
    )


def measure(results: Results) -> None:
    with standing() as deployment:
        members = deployment.members()
        loads = [Load(client, pd_addresses(members)) for client in clients(results)]
        if not loads:
            return
        loads[0].fill()
        for load in loads:
            for action in ACTIONS:
                seen = load.run(action, in_flight=1, seconds=ALONE_S)
                for figure, value in zip(alone(load.client, action), (seen.p50_ms, seen.p99_ms), strict=True):
                    results.add(figure, value)
        parts = Parts.of(members)
        for load in loads:
            for action in ACTIONS:
                results.add(RATES[load.client, action], parts.run(load, action, results).rate)
        results.add(figures.PSS_AFTER, largest(deployment)[1])


def transactions(results: Results) -> None:
    """Benchmark the operations that involve several reads or writes: transactions and scans."""
    with standing() as deployment:
        members = deployment.members()
        for load in [Load(client, pd_addresses(members)) for client in clients(results)]:
            load.fill()
            parts = Parts.of(members)
            for action in LARGE:
                rate, p50 = large(load.client, action)
                results.add(rate, parts.run(load, action, results).rate)
                results.add(p50, load.run(action, in_flight=1, seconds=ALONE_S).p50_ms)
