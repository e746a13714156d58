"""Compare throughput on 1, 16 and 256 regions by alternating the same load between three balanced clusters."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import Any

from bench.deployment import cpu_s, pd_addresses, running_cluster
from bench.figures import Figure, Results
from bench.load import KEYS, Client, LoadGenerator, available_clients
from bench.splitting import balance_leaders, split_regions

REGIONS = (16, 256)
ACTIONS = ("put", "get")
REPETITIONS = 5
RUN_S = 4.0
HIBERNATE_DELAY_S = 2.0  # lets regions hibernate, so that they use no CPU while the next cluster is measured

Members = dict[str, dict[str, Any]]


def ratio_figures(client: Client, action: str, regions: int) -> tuple[Figure, Figure]:
    """Return the metrics for throughput and CPU time per operation, both relative to a single-region cluster."""
    key, name = (
        f"spread-{action}-{client.name.lower()}-{regions}",
        f"on {regions} regions relative to 1 region ({client.value})",
    )
    return (
        Figure(f"{key}-rate", f"{action} throughput {name}", "x", 0.9, is_rate=True),
        Figure(f"{key}-cpu", f"CPU time per {action} {name}", "x", 1.2),
    )


def measure(results: Results) -> None:
    available = available_clients(results)
    if not available:
        return
    with ExitStack() as stack:
        clusters = {count: stack.enter_context(running_cluster()).members() for count in (1, *REGIONS)}
        for count, members in clusters.items():
            LoadGenerator(available[0], pd_addresses(members)).fill()
            split_regions(members, [b"bench-%08d" % (KEYS * number // count) for number in range(1, count)])
            balance_leaders(members)
        for client, action in [(client, action) for client in available for action in ACTIONS] * REPETITIONS:
            time.sleep(HIBERNATE_DELAY_S)
            seen = {count: _run(members, client, action) for count, members in clusters.items()}
            for count in REGIONS:
                for figure, many, one in zip(ratio_figures(client, action, count), seen[count], seen[1], strict=True):
                    results.add(figure, many / one)


def _run(members: Members, client: Client, action: str) -> tuple[float, float]:
    used_s = cpu_s(members)
    seen = LoadGenerator(client, pd_addresses(members)).run(action, seconds=RUN_S)
    return seen.rate, (cpu_s(members) - used_s) / seen.total_operations
