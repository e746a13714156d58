"""Tests that idle regions hibernate and wake up on demand, even after their leader's store has failed."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from functools import partial
from typing import Any

from drillyard.clients.tikv import RawClient
from tests.support.attempts import served
from tests.support.client_cluster import ClientCluster
from tests.support.waiting import until

KEYS = [b"sleeping-%02d" % number for number in range(12)]


def regions_of(cluster: ClientCluster) -> list[dict[str, Any]]:
    found = until(lambda: cluster.ask("regions"), "PD lists the regions")
    return list(found["regions"])


def status_of(cluster: ClientCluster, member: str) -> str:
    return next(row.addresses["status"] for row in cluster.cluster.status().members if row.name == member)


def stores(cluster: ClientCluster) -> list[str]:
    return [member for member in cluster.all_members() if member.startswith("tikv")]


def metric(cluster: ClientCluster, member: str, name: str) -> float:
    page = urllib.request.urlopen(f"http://{status_of(cluster, member)}/metrics", timeout=10).read().decode()
    return next(float(line.rpartition(" ")[2]) for line in page.splitlines() if line.startswith(name))


def are_asleep(cluster: ClientCluster, members: list[str], count: int) -> bool:
    state = 'tikv_raftstore_hibernated_peer_state{state="hibernated"}'
    return all(metric(cluster, member, state) == count for member in members)


def terms(cluster: ClientCluster, member: str) -> dict[int, int]:
    address = status_of(cluster, member)
    found = {}
    for region in regions_of(cluster):
        with urllib.request.urlopen(f"http://{address}/region/{region['id']}", timeout=10) as answer:
            found[region["id"]] = json.load(answer)["raft_status"]["hard_state"]["term"]
    return found


async def put_all(cluster: ClientCluster) -> None:
    client = RawClient(cluster.pd_endpoints, timeout_s=10.0)
    try:
        for key in KEYS:
            await served(partial(client.put, key, b"of " + key))
    finally:
        client.close()


async def is_all_read(cluster: ClientCluster) -> bool:
    client = RawClient(cluster.pd_endpoints, timeout_s=2.0)
    try:
        outcomes = await asyncio.gather(*(client.get(key) for key in KEYS))
    finally:
        client.close()
    return all(outcome.is_ok and outcome.value == b"of " + key for key, outcome in zip(KEYS, outcomes, strict=True))


def test_sleeping_regions_keep_their_terms_and_outlive_the_store_that_leads_them(cluster: ClientCluster) -> None:
    cluster.split(*KEYS)
    asyncio.run(put_all(cluster))
    count = len(regions_of(cluster))
    assert count > len(KEYS)
    members = stores(cluster)
    until(lambda: cluster.ask("operators") == [], "PD has nothing to move")
    until(lambda: are_asleep(cluster, members, count), "all regions hibernate")
    before = terms(cluster, members[0])
    now = metric(cluster, members[0], "process_cpu_seconds_total")
    until(
        lambda: metric(cluster, members[0], "process_cpu_seconds_total") > now + 0.03,
        "the store has used some CPU time",
    )
    assert terms(cluster, members[0]) == before, "an idle cluster should hold no elections"
    leader = cluster.region_leader()
    cluster.cluster.kill(leader)
    until(lambda: asyncio.run(is_all_read(cluster)), "every key is read again")
    others = [member for member in members if member != leader]
    until(lambda: are_asleep(cluster, others, count), "the remaining stores hibernate")
    cluster.start(leader)
    cluster.heal()
    until(lambda: are_asleep(cluster, members, count), "all regions hibernate again")
