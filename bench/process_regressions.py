"""Compare members that run as processes with an earlier release, by alternating one load between two clusters."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from pathlib import Path

from bench import previous_release
from bench.deployment import pd_addresses, temporary_cluster
from bench.figures import Figure, Results
from bench.load import KEYS, Client, LoadGenerator, available_clients
from bench.previous_release import COMMIT
from bench.splitting import balance_leaders, split_regions

REGIONS = {1: "1 region", 16: "16 regions"}
RUN_S = 2.0

STARTUP = Figure("release-up", f"duration of `drillyard up`, relative to {COMMIT}", "x")
RATES = {
    (regions, client, action): Figure(
        f"release-{action}-{client.name.lower()}-{regions}",
        f"{action} throughput on {label} ({client.value}), relative to {COMMIT}",
        "x",
        is_rate=True,
    )
    for regions, label in REGIONS.items()
    for client in Client
    for action in ("put", "get")
}
FIGURES = (STARTUP, *RATES.values())


def measure(results: Results) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="drillyard-bench-")))
        clients, earlier = available_clients(results), previous_release.unpack(folder, results)
        if not clients or earlier is None:
            return
        clusters, startups_s = [], []
        for variables in (None, earlier):
            cluster = stack.enter_context(temporary_cluster(variables=variables))
            startups_s.append(cluster.up().took_s)
            clusters.append(members := cluster.members())
            LoadGenerator(clients[0], pd_addresses(members)).fill()
        results.add(STARTUP, startups_s[0] / startups_s[1])
        for regions in REGIONS:
            for members in clusters:
                split_regions(members, [b"bench-%08d" % (KEYS * number // regions) for number in range(1, regions)])
                balance_leaders(members)
            for client in clients:
                loads = [LoadGenerator(client, pd_addresses(members)) for members in clusters]
                for action in ("put", "get"):
                    current, before = (load.run(action, seconds=RUN_S).rate for load in loads)
                    results.add(RATES[regions, client, action], current / before)
