"""Benchmark how the number of regions affects idle cost, failover time and restart time.

Idle cost covers CPU use, elections, event loop lag and memory while the cluster receives no requests. After a fault,
a few concurrent readers retry each region until a read succeeds, starting with the regions that lost their leader.
The readers use cached routes, because querying PD for every region would mostly measure the client and PD.
"""

from __future__ import annotations

import asyncio
import time
import urllib.request
from collections import deque
from dataclasses import dataclass
from typing import Any

from bench.deployment import BenchCluster, cpu_s, pd_addresses, running_cluster
from bench.failover import PROBE_TIMEOUT_S, region_leader
from bench.figures import Figure, Results
from bench.plan import BenchFailed, limited_rounds
from bench.splitting import get_json, post_json, split_regions, stores
from drillyard.api import Yard
from drillyard.clients.tikv import RegionRoute, StoreChannels
from drillyard.wire import kvrpcpb, metapb, services

COUNTS = (1, 100, 1000)
SETTLE_S = 300.0  # timeout for the leaders to be balanced and all regions to hibernate
QUIET_PERIOD_S = 4.0
IDLE_SAMPLES, IDLE_S = 5, 4.0
FAULT_ROUNDS, FAULTS_S = 3, 240.0  # maximum number of fault rounds and their time limit, for each region count
READERS = 8
SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 0.01, 0.1  # backoff range for retrying a failed read
LIMIT_S = 60.0

CPU = Figure("idle-cpu", "idle CPU use of all six members, by regions", "% of a core", 5.0)
ELECTIONS = Figure("idle-elections", "elections while idle, by regions", "", 0.0)
IDLE_LAG = Figure("idle-loop-lag", "p99 event loop lag while idle (worst member), by regions", "ms", 10.0)
LONGEST_IDLE_LAG = Figure("idle-longest-lag", "maximum event loop lag while idle, by regions", "ms")
MEMORY = Figure("regions-pss", "memory (PSS) of the largest idle member, by regions", "MB", 55.0)
KILL_RECOVERY = Figure("regions-served", "time for all regions to recover after a store is killed, by regions", "s")
FAILOVER_LAG = Figure("lost-loop-lag", "p99 event loop lag after a store is killed (worst member), by regions", "ms")
LONGEST_FAILOVER_LAG = Figure("lost-longest-lag", "maximum event loop lag after a store is killed, by regions", "ms")
PAUSE_RECOVERY = Figure("regions-stopped", "time for all regions to recover after a store is paused, by regions", "s")
RESUME_ELECTIONS = Figure("regions-woken", "elections after a paused store resumes, by regions", "")
RESTART_TIME = Figure("regions-restart", "time to start a stopped cluster and read every region, by regions", "s")

Members = dict[str, dict[str, Any]]


def measure(results: Results) -> None:
    """Take all measurements on a single cluster, because creating 1,000 regions is slow."""
    with running_cluster() as deployment:
        members = deployment.members()
        for count in COUNTS:
            split_regions(members, [split_key(number) for number in range(1, count)])
            wait_for_hibernation(members, count)
            for _ in range(IDLE_SAMPLES):
                _measure_idle(deployment, members, count, results)
            for _ in limited_rounds(FAULT_ROUNDS, FAULTS_S):
                _measure_store_kill(deployment, count, results)
                _measure_store_pause(deployment, count, results)
                _measure_restart(deployment, count, results)
            members = deployment.members()


def split_key(number: int) -> bytes:
    return b"bench-region-%06d" % number


def wait_for_hibernation(members: Members, count: int) -> None:
    """Wait until all replicas are hibernated and PD has had nothing to schedule for several seconds."""
    deadline = time.monotonic() + SETTLE_S
    calm_since = time.monotonic()
    while time.monotonic() < deadline:
        states = [_scrape_metric(row, "tikv_raftstore_hibernated_peer_state") for row in stores(members)]
        is_asleep = all(state.get('state="hibernated"') == count for state in states)
        if not is_asleep or get_json(f"http://{pd_addresses(members)[0]}/pd/api/v1/operators"):
            calm_since = time.monotonic()
        if time.monotonic() > calm_since + QUIET_PERIOD_S:
            return
        time.sleep(0.5)
    raise BenchFailed(f"some replicas have not hibernated after {SETTLE_S:g} s: {states}")


# ---- idle cost ----


def _measure_idle(deployment: BenchCluster, members: Members, count: int, results: Results) -> None:
    terms, lags, began = _sum_raft_terms(members, count), _scrape_loop_lags(members), time.perf_counter()
    used_s = cpu_s(members)
    time.sleep(IDLE_S)
    used_s = cpu_s(members) - used_s
    results.add(CPU.at_size(count), 100 * used_s / (time.perf_counter() - began))
    worst, longest = _worst_lag_ms(lags, _scrape_loop_lags(members))
    results.add(IDLE_LAG.at_size(count), worst)
    results.add(LONGEST_IDLE_LAG.at_size(count), longest)
    results.add(ELECTIONS.at_size(count), _sum_raft_terms(members, count) - terms)
    results.add(MEMORY.at_size(count), max(pss for _, pss in deployment.memory_mb()))


def _sum_raft_terms(members: Members, count: int) -> int:
    """Return the sum of all regions' Raft terms, as reported by the first store in `members`."""
    row = next(iter(stores(members)))
    regions = get_json(f"http://{pd_addresses(members)[0]}/pd/api/v1/regions")["regions"]
    if len(regions) != count:
        raise BenchFailed(f"PD reports {len(regions)} regions, expected {count}")
    address = row["addresses"]["status"]
    return sum(
        get_json(f"http://{address}/region/{region['id']}")["raft_status"]["hard_state"]["term"] for region in regions
    )


@dataclass(frozen=True, slots=True)
class LoopLagSample:
    longest_s: float
    buckets: dict[float, float]


def _scrape_loop_lags(members: Members) -> dict[str, LoopLagSample]:
    return {name: found for name, row in members.items() if (found := _scrape_loop_lag(row)) is not None}


def _scrape_loop_lag(row: dict[str, Any]) -> LoopLagSample | None:
    try:
        buckets = _scrape_metric(row, "drillyard_loop_lag_seconds_distribution_bucket")
        longest = _scrape_metric(row, "drillyard_loop_lag_seconds")
    except OSError:  # the member was killed
        return None
    bounds = {float(label.split('"')[1].replace("+Inf", "inf")): value for label, value in buckets.items()}
    return LoopLagSample(longest[""], bounds)


def _worst_lag_ms(before: dict[str, LoopLagSample], after: dict[str, LoopLagSample]) -> tuple[float, float]:
    """Return the worst p99 and the worst recent maximum of the members' event loop lag, in milliseconds.

    The p99 is rounded up to a histogram bucket boundary.
    """
    bounds = []
    for name, now in after.items():
        seen = {bound: value - before[name].buckets[bound] for bound, value in now.buckets.items()}
        total = seen[float("inf")]
        bounds.append(min((bound for bound, value in seen.items() if value >= 0.99 * total), default=float("inf")))
    return 1000 * max(bounds), 1000 * max(now.longest_s for now in after.values())


# ---- faults ----


def _measure_store_kill(deployment: BenchCluster, count: int, results: Results) -> None:
    """Kill a store that leads a region, measure the recovery, then restart the store."""
    members = deployment.members()
    victim = asyncio.run(region_leader(members))
    before, known = _scrape_loop_lags(members), _fetch_region_routes(members, victim)
    began = time.perf_counter()
    asyncio.run(Yard(deployment.home).cluster().kill(victim))
    results.add(KILL_RECOVERY.at_size(count), asyncio.run(_wait_until_readable(known)) - began)
    worst, longest = _worst_lag_ms(before, _scrape_loop_lags(members))
    results.add(FAILOVER_LAG.at_size(count), worst)
    results.add(LONGEST_FAILOVER_LAG.at_size(count), longest)
    deployment.run("start", victim)
    deployment.run("verify", "--wait")
    wait_for_hibernation(deployment.members(), count)


def _measure_store_pause(deployment: BenchCluster, count: int, results: Results) -> None:
    """Pause a store that leads a region, measure the recovery, then count the elections after the store resumes."""
    members = deployment.members()
    victim = asyncio.run(region_leader(members))
    known = _fetch_region_routes(members, victim)
    began = time.perf_counter()
    asyncio.run(Yard(deployment.home).cluster().pause(victim))
    results.add(PAUSE_RECOVERY.at_size(count), asyncio.run(_wait_until_readable(known)) - began)
    others = {name: row for name, row in members.items() if name != victim}
    post_json(_leader_scheduler_url(members), {"delay": round(SETTLE_S)})  # leader balancing would add elections
    terms = _sum_raft_terms(others, count)
    asyncio.run(Yard(deployment.home).cluster().resume(victim))
    time.sleep(QUIET_PERIOD_S)
    results.add(RESUME_ELECTIONS.at_size(count), _sum_raft_terms(others, count) - terms)
    post_json(_leader_scheduler_url(members), {"delay": 0})
    wait_for_hibernation(members, count)


def _leader_scheduler_url(members: Members) -> str:
    return f"http://{pd_addresses(members)[0]}/pd/api/v1/schedulers/balance-leader-scheduler"


def _measure_restart(deployment: BenchCluster, count: int, results: Results) -> None:
    known = _fetch_region_routes(deployment.members())
    deployment.run("down")
    began = time.perf_counter()
    deployment.up()
    results.add(RESTART_TIME.at_size(count), asyncio.run(_wait_until_readable(known)) - began)
    wait_for_hibernation(deployment.members(), count)


@dataclass(slots=True)
class _RegionRoutes:
    """A region to probe: one of its keys and the routes to its replicas, leader first."""

    key: bytes
    routes: list[RegionRoute]
    pause_s: float = SHORTEST_PAUSE_S


def _fetch_region_routes(members: Members, victim: str = "") -> deque[_RegionRoutes]:
    """Return the routes to all regions, omitting replicas on `victim`. Regions led by `victim` come first."""
    pd = f"http://{pd_addresses(members)[0]}/pd/api/v1"
    addresses = {row["store"]["id"]: row["store"]["address"] for row in get_json(f"{pd}/stores")["stores"]}
    gone = members[victim]["addresses"]["client"] if victim else ""
    known: deque[_RegionRoutes] = deque()
    for row in get_json(f"{pd}/regions")["regions"]:
        start, end = bytes.fromhex(row["start_key"]), bytes.fromhex(row["end_key"])
        peers = [metapb.Peer(id=peer["id"], store_id=peer["store_id"]) for peer in row["peers"]]
        epoch = metapb.RegionEpoch(conf_ver=row["epoch"]["conf_ver"], version=row["epoch"]["version"])
        region = metapb.Region(id=row["id"], start_key=start, end_key=end, region_epoch=epoch, peers=peers)
        leader = row["leader"]["id"]
        ways = [RegionRoute(start, end, region, peer, addresses[peer.store_id]) for peer in peers]
        ways = sorted((way for way in ways if way.address != gone), key=lambda way: way.peer.id != leader)
        is_hit = addresses[row["leader"]["store_id"]] == gone
        (known.appendleft if is_hit else known.append)(_RegionRoutes(start, ways))
    return known


async def _wait_until_readable(left: deque[_RegionRoutes]) -> float:
    """Wait until a read has succeeded in every region, then return the current `perf_counter` time."""
    stores = StoreChannels(PROBE_TIMEOUT_S)
    until = time.perf_counter() + LIMIT_S

    async def is_served(one: _RegionRoutes) -> bool:
        for way in one.routes:
            request = kvrpcpb.RawGetRequest(key=one.key)
            outcome, _ = await stores.send_once(services.TIKV.RawGet, request, way, is_write=False)
            if outcome.is_ok:
                return True
        return False

    async def read() -> None:
        while left:
            one = left.popleft()
            while not await is_served(one):
                if time.perf_counter() > until:
                    raise BenchFailed(f"timed out after {LIMIT_S:g} s; regions still unavailable: {len(left) + 1}")
                await asyncio.sleep(one.pause_s)
                one.pause_s = min(2 * one.pause_s, LONGEST_PAUSE_S)

    try:
        await asyncio.gather(*(read() for _ in range(READERS)))
        return time.perf_counter()
    finally:
        stores.close()


# ---- metrics ----


def _scrape_metric(row: dict[str, Any], name: str) -> dict[str, float]:
    """Scrape one metric from a member and return its samples, keyed by their raw label text."""
    address = row["addresses"].get("status") or row["addresses"]["client"]
    text = urllib.request.urlopen(f"http://{address}/metrics", timeout=10).read().decode()
    found = {}
    for line in text.splitlines():
        whole, _, value = line.rpartition(" ")
        metric, _, labels = whole.partition("{")
        if metric == name:
            found[labels.rstrip("}")] = float(value)
    return found
