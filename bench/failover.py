"""Benchmark how long the cluster is unavailable after a leader is killed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from bench import figures
from bench.deployment import BenchCluster, pd_addresses, running_cluster
from bench.figures import Results
from bench.plan import BenchFailed
from drillyard.api import Yard
from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd import PdClient
from drillyard.clients.tikv import RawClient

PROBE_TIMEOUT_S = 0.5  # timeout for one attempt
PAUSE_S = 0.005
RECOVERY_TIMEOUT_S = 60.0
PD_READY_MESSAGE = "PD leader is ready to serve"


@dataclass(frozen=True, slots=True)
class Outage:
    began: float  # Unix time at which the member was killed
    took_s: float


def measure(results: Results) -> None:
    with running_cluster() as deployment:
        results.add(figures.STORE_LOST, asyncio.run(measure_store_failover(deployment)).took_s)
        outage = asyncio.run(measure_pd_failover(deployment))
        results.add(figures.PD_LOST, outage.took_s)
        elected = next(
            said.at for said in deployment.read_logs() if said.at > outage.began and said.text == PD_READY_MESSAGE
        )
        results.add(figures.PD_ELECTED, elected - outage.began)


async def measure_store_failover(deployment: BenchCluster) -> Outage:
    """Kill the region leader and measure the time until an already connected client can write again."""
    members = deployment.members()
    victim = await region_leader(members)
    client = RawClient(pd_addresses(members), timeout_s=PROBE_TIMEOUT_S)
    try:
        if not (await client.put(b"bench-store", b"before")).is_ok:
            raise BenchFailed("a write failed before the fault was injected")

        async def attempt() -> bool:
            return (await client.put(b"bench-store", b"after")).is_ok

        outage = await _kill_and_time_recovery(deployment, victim, attempt)
    finally:
        client.close()
    await _restart_member(deployment, victim)
    return outage


async def measure_pd_failover(deployment: BenchCluster) -> Outage:
    """Kill the PD leader and measure the time until PD issues timestamps and a new client can write."""
    members = deployment.members()
    pds = [PdClient(row["name"], row["addresses"]["client"]) for row in members.values() if row["role"] == "pd"]
    leader, _ = await _pd_leader(pds)

    async def attempt() -> bool:
        leader, cluster_id = await _pd_leader(pds)
        await leader.timestamps(cluster_id, 1, timeout_s=PROBE_TIMEOUT_S)
        client = RawClient(pd_addresses(members), timeout_s=PROBE_TIMEOUT_S)
        try:
            return (await client.put(b"bench-pd", b"after")).is_ok
        finally:
            client.close()

    try:
        outage = await _kill_and_time_recovery(deployment, leader.name, attempt)
    finally:
        for pd in pds:
            pd.close()
    await _restart_member(deployment, leader.name)
    return outage


async def _kill_and_time_recovery(
    deployment: BenchCluster, victim: str, attempt: Callable[[], Awaitable[bool]]
) -> Outage:
    killed, began = time.time(), time.perf_counter()
    await Yard(deployment.home).cluster().kill(victim)
    while time.perf_counter() - began < RECOVERY_TIMEOUT_S:
        try:
            if await attempt():
                return Outage(killed, time.perf_counter() - began)
        except CallFailed:
            pass  # failures are expected during the outage
        await asyncio.sleep(PAUSE_S)
    raise BenchFailed(f"the cluster did not recover within {RECOVERY_TIMEOUT_S:g} s")


async def _restart_member(deployment: BenchCluster, member: str) -> None:
    await asyncio.to_thread(deployment.run, "start", member)
    await asyncio.to_thread(deployment.run, "verify", "--wait")


async def _pd_leader(pds: list[PdClient]) -> tuple[PdClient, int]:
    """Return the PD leader's client and the cluster ID, from the first member that reports a leader."""
    failures: list[CallFailed] = []
    for pd in pds:
        try:
            view = await pd.members(timeout_s=PROBE_TIMEOUT_S)
        except CallFailed as failure:
            failures.append(failure)
            continue
        urls = {calls.strip_scheme(url) for url in view.leader.client_urls}
        leader = next((other for other in pds if other.address in urls), None)
        if leader is not None:
            return leader, view.header.cluster_id
    raise failures[0] if failures else CallFailed(calls.NO_LEADER, "no PD leader is known")


async def region_leader(members: dict[str, dict[str, Any]]) -> str:
    pds = [PdClient("any", address) for address in pd_addresses(members)]
    try:
        leader, cluster_id = await _pd_leader(pds)
        region = await leader.region(cluster_id, b"bench", timeout_s=PROBE_TIMEOUT_S)
        store = await leader.store(cluster_id, region.leader.store_id, timeout_s=PROBE_TIMEOUT_S)
    finally:
        for pd in pds:
            pd.close()
    return next(name for name, row in members.items() if row["addresses"]["client"] == store.store.address)
