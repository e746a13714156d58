"""Every fault kind causes its symptom, and healing it removes the symptom.

A symptom is observed as a client or an operator would see it, never through the fault's own report of its effect.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.faults import inject
from drillyard.faults.fault import Fault, Value
from drillyard.faults.kinds import KINDS
from drillyard.health.log_lines import parse_log_time
from drillyard.model.deployment import Operation
from drillyard.operations.up import verify
from drillyard.system.waiting import Deadline, poll_until
from tests.support.pd_steps import act, log_of

STORE, PD, SERVICE, PREFIX = "tikv1", "pd1", "export", "usertable:"
KEY = f"{PREFIX}0".encode()
PATIENCE_S = 120
MIB = 1 << 20

Symptom = Callable[[ClusterAccess], Awaitable[bool]]


async def get_status(cluster, name):
    """Return the member's response to a trivial request, or None if there is none."""
    member = (await cluster.refresh()).member(name)
    with suppress(CallFailed):
        return await cluster.ask(member, "GET", "/health" if name == PD else "/status", timeout_s=5)


async def seconds_taken(cluster, work):
    began = cluster.clock.monotonic()
    await work
    return cluster.clock.monotonic() - began


async def write(cluster, key=KEY, value=b"value"):
    async with cluster.txn_client() as client:
        transaction = await client.begin()
        transaction.put(key, value)
        await transaction.commit()


async def read(cluster, key=KEY):
    async with cluster.txn_client() as client:
        return await (await client.snapshot()).get(key)


async def offer_leadership(cluster):
    """Ask PD to move the only region's leader to the store, and return True if the store then leads it."""
    (region,), store = await cluster.pd.regions(16), await cluster.store_of(STORE)
    with suppress(CallFailed):  # the store already leads, or may not lead
        await cluster.pd.move_leader(region["id"], store.store_id)
    await asyncio.sleep(3)
    return (await cluster.store_of(STORE)).leader_count > 0


def is_diagnosed_as(*causes):
    async def symptom(cluster):
        problem = (await verify(cluster)).trouble
        return problem is not None and problem.cause is not None and problem.cause.name in causes

    return symptom


def is_silent(name):
    async def symptom(cluster):
        return await get_status(cluster, name) is None

    return symptom


async def responds_late(cluster):
    return max([await seconds_taken(cluster, get_status(cluster, STORE)) for _ in range(20)]) > 0.05


async def writes_slowly(cluster):
    return await offer_leadership(cluster) and await seconds_taken(cluster, write(cluster)) >= 0.5


async def refuses_leadership(cluster):
    return not await offer_leadership(cluster)


async def starts_slowly(cluster):
    await act(cluster, Operation.RESTART, STORE)
    await asyncio.sleep(3)
    return await get_status(cluster, STORE) is None


async def is_killed_by_reads(cluster):
    with suppress(CallFailed):
        if await offer_leadership(cluster):
            for key in (b"large-%d" % number for number in range(8)):
                await write(cluster, key, bytes(MIB // 4))
                await read(cluster, key)
    await asyncio.sleep(3)
    return await is_diagnosed_as("out-of-memory")(cluster)


async def has_lost_space(cluster):
    available = [store.available for store in await cluster.pd.stores()]
    return (await cluster.store_of(STORE)).available < max(available) - 100 * MIB


async def logs_future_times(cluster):
    leader = "pd0" if await cluster.pd.leader() == PD else PD
    await cluster.pd.transfer_leader(leader)  # an idle member logs nothing
    await asyncio.sleep(3)
    return parse_log_time(log_of(cluster, PD).splitlines()[-1], 0.0) > cluster.clock.now() + 60


async def blocks_readers(cluster):
    try:
        await read(cluster)
    except CallFailed:
        return True
    return False


async def keeps_updating(cluster):
    before = await read(cluster)
    await asyncio.sleep(2)
    return await read(cluster) != before


async def holds_back_gc(cluster):
    listed = (await cluster.pd.request("GET", "/gc/safepoint"))["service_gc_safe_points"]
    return any(one["service_id"] == SERVICE for one in listed)


@dataclass(frozen=True)
class Case:
    target: str
    symptom: Symptom
    options: Mapping[str, Value] = field(default_factory=dict)


CASES = {
    "kill": Case(STORE, is_diagnosed_as("killed")),
    "pause": Case(STORE, is_silent(STORE)),
    "stutter": Case(STORE, responds_late),
    "slow-start": Case(STORE, starts_slowly, {"region_ms": 600_000}),
    "host-down": Case(STORE, is_silent(STORE)),
    "take-port": Case(STORE, is_diagnosed_as("port-taken")),
    "old-logs": Case(STORE, has_lost_space),
    "memory-limit": Case(STORE, is_killed_by_reads, {"left_mb": 1, "latent": True}),
    "clock-ahead": Case(PD, logs_future_times),
    "cut": Case(STORE, is_silent(STORE)),
    "latency": Case(STORE, responds_late),
    "packet-loss": Case(STORE, responds_late),
    "block-port": Case(PD, is_silent(PD)),
    "low-space": Case(STORE, has_lost_space),
    "growing-logs": Case(STORE, has_lost_space),
    "slow-disk": Case(STORE, writes_slowly),
    "wipe": Case(STORE, is_diagnosed_as("duplicate-store-address")),
    "wrong-data-dir": Case(STORE, is_diagnosed_as("duplicate-store-address")),
    "corrupt": Case(STORE, is_diagnosed_as("data-corrupted")),
    "wipe-pd": Case("pd", is_diagnosed_as("pd-data-lost", "cluster-id-mismatch", "foreign-cluster")),
    "evict-leaders": Case(STORE, refuses_leadership),
    "lock-left": Case(PREFIX, blocks_readers),
    "batch": Case(PREFIX, blocks_readers),
    "job": Case(SERVICE, keeps_updating, {"prefix": PREFIX, "keys": 1}),
    "safe-point": Case(SERVICE, holds_back_gc),
}


@pytest.mark.parametrize("kind", sorted(KINDS.keys() | CASES.keys()))
def test_the_symptom_comes_and_goes_with_the_fault(virtual_cluster, kind):
    assert kind in CASES, f"add a case for the fault kind {kind!r} to CASES"
    case = CASES[kind]

    async def symptom_becomes(cluster, wanted):
        async def is_reached():
            return await case.symptom(cluster) == wanted or None

        return await poll_until(is_reached, Deadline.after(cluster.clock, PATIENCE_S), poll_s=1.0)

    async def steps(cluster):
        await write(cluster)
        assert not await case.symptom(cluster), "a healthy cluster has the symptom"
        assert (await verify(cluster, PATIENCE_S)).is_ready
        async with inject.temporary_fault(cluster, Fault(kind, case.target, case.options), force=True) as injected:
            assert await symptom_becomes(cluster, True), "the fault did not cause its symptom"
            assert injected.has_effect, "the fault did not report its effect"
        assert await symptom_becomes(cluster, False), "the symptom outlasted the fault"
        assert (await verify(cluster, PATIENCE_S)).is_ready
        assert await read(cluster) is not None

    virtual_cluster(steps)
