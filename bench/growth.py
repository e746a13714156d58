"""Benchmark the marginal cost of a region or a connection as their number grows into the thousands."""

from __future__ import annotations

import asyncio
import resource
import time

from bench.deployment import cpu_s, memory_mb, running_cluster
from bench.figures import Figure, Results
from bench.regions import split_key
from bench.splitting import split_regions
from drillyard.clients.calls import split_address
from drillyard.wire import pdpb, services
from drillyard.wire.rpc import Channel

REGIONS = (1000, 2000, 3000, 4000, 5000)
CONNECTIONS = (100, 500, 2000)
CONNECT_BATCH_SIZE = 100
SPARE_FILE_DESCRIPTORS = 100  # file descriptors that this process needs in addition to its connections

SPLIT = Figure("growth-split", "time per region split, by regions", "ms")
SPLIT_CPU = Figure("growth-split-cpu", "total member CPU time per region split, by regions", "ms")
CONNECTED_CPU = Figure("growth-connection-cpu", "PD CPU time per new connection and first call, by connections", "ms")
CONNECTED_PSS = Figure("growth-connection-pss", "PD memory (PSS), by connections", "MB")


def measure_regions(results: Results) -> None:
    with running_cluster() as deployment:
        members, there = deployment.members(), 1
        for count in REGIONS:
            began, used_s = time.perf_counter(), cpu_s(members)
            split_regions(members, [split_key(number) for number in range(there, count)])
            made, there = count - there, count
            results.add(SPLIT.at_size(count), 1000 * (time.perf_counter() - began) / made)
            results.add(SPLIT_CPU.at_size(count), 1000 * (cpu_s(members) - used_s) / made)


def measure_connections(results: Results) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, max(CONNECTIONS) + SPARE_FILE_DESCRIPTORS)), hard))
    with running_cluster(pds=1, stores=1) as deployment:
        (leader,) = (row for row in deployment.members().values() if row["role"] == "pd")
        address = split_address(leader["addresses"]["client"])

        async def connect(count: int) -> None:
            used_s = cpu_s({"": leader})
            channels = [Channel(*address) for _ in range(count)]
            for start in range(0, count, CONNECT_BATCH_SIZE):
                calls = (
                    channel.unary(services.PD.GetMembers, pdpb.GetMembersRequest())
                    for channel in channels[start : start + CONNECT_BATCH_SIZE]
                )
                await asyncio.gather(*calls)
            results.add(CONNECTED_CPU.at_size(count), 1000 * (cpu_s({"": leader}) - used_s) / count)
            results.add(CONNECTED_PSS.at_size(count), memory_mb(leader["pid"])[1])
            for channel in channels:
                channel.close()

        for count in CONNECTIONS:
            asyncio.run(connect(count))
