"""Report round-trip times from a member to the other members and to clients, like `ping` on the member's host.

The time between a member and its clients is measured from this process, since round trips are symmetric. To measure
between two members, one of them must be a store. That store forwards a request to the other member, and the time to
reach the store is subtracted.

In three cases a link cannot be measured, so the samples are simulated from the link's injected delay and loss:

- Both members are PDs.
- A member is unresponsive, but its host is up.
- The route to the forwarding store has a fault of its own.

Measured times are capped at the link's maximum delay. Any excess is time that the member spent waiting for the CPU,
and a real ping would not include that time.
"""

from __future__ import annotations

import asyncio
import statistics
from collections.abc import Sequence
from contextlib import closing
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.clients.pd import create_channel
from drillyard.faults.links import current_link_conditions
from drillyard.model.links import CLIENT_PORT, CLIENTS, Conditions, LinkCondition
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role
from drillyard.operations.host_status import hosts_down
from drillyard.probes.links import measure_round_trip
from drillyard.system import environment

SAMPLES = 5
INTERVAL_S = 0.1
CONNECT_S = 0.7  # timeout for the warm-up call, which opens the connections and is not counted
RESPONSE_TIMEOUT_S = 1.6
MIN_RTT_MS = 0.1
HEALTHY_RTT_MS = (0.3, 1.5)  # range of round-trip times on a healthy link

Samples = Sequence[float | None]  # round-trip times in milliseconds; None means no response


async def ping(cluster: ClusterAccess, name: str) -> dict[str, dict[str, Any]]:
    deployment = await cluster.require_running()
    await cluster.connect()
    member, others = deployment.member(name), [one for one in deployment.members if one.name != name]
    conditions = dict(current_link_conditions(cluster)) if cluster.runtime.home.has_faults else {}
    for down in hosts_down(cluster):
        conditions |= {(down, other): LinkCondition(is_cut=True) for other in (name, CLIENTS)}
    found = await asyncio.gather(
        *(_ping_member(cluster, conditions, member, other) for other in others),
        _ping_clients(cluster, conditions, member),
    )
    return dict(zip((*(other.name for other in others), CLIENTS), map(_summarise_samples, found), strict=True))


def _is_responsive(member: DeployedMember, conditions: Conditions) -> bool:
    return member.running and not member.paused and (CLIENT_PORT, member.name) not in conditions


async def _ping_clients(cluster: ClusterAccess, conditions: Conditions, member: DeployedMember) -> Samples:
    ways = _conditions_both_ways(conditions, member.name, CLIENTS)
    return (
        _cap_at_link_delay(await _measure_round_trips(cluster, member, member), ways)
        if _is_responsive(member, conditions)
        else _simulate_round_trips(ways)
    )


async def _ping_member(
    cluster: ClusterAccess, conditions: Conditions, one: DeployedMember, other: DeployedMember
) -> Samples:
    ways = _conditions_both_ways(conditions, one.name, other.name)
    for store, target in ((one, other), (other, one)):
        is_near = not {(CLIENTS, store.name), (store.name, CLIENTS)} & conditions.keys()
        if (
            store.role is Role.TIKV
            and is_near
            and _is_responsive(store, conditions)
            and _is_responsive(target, conditions)
        ):
            near, far = await asyncio.gather(
                _measure_round_trips(cluster, store, store), _measure_round_trips(cluster, store, target)
            )
            way_ms = min((took for took in near if took is not None), default=0.0)
            return _cap_at_link_delay([None if took is None else max(MIN_RTT_MS, took - way_ms) for took in far], ways)
    return _simulate_round_trips(ways)


async def _measure_round_trips(cluster: ClusterAccess, through: DeployedMember, target: DeployedMember) -> Samples:
    with closing(create_channel(through.address, cluster.resolve_address)) as channel:

        async def sample(after_s: float, timeout_s: float) -> float | None:
            await asyncio.sleep(after_s)
            took_s = await measure_round_trip(
                channel, target, timeout_s, is_forwarded=through is not target, is_whole=False
            )
            return None if took_s is None else 1000 * took_s

        await sample(0.0, CONNECT_S)
        return await asyncio.gather(*(sample(number * INTERVAL_S, RESPONSE_TIMEOUT_S) for number in range(SAMPLES)))


def _conditions_both_ways(conditions: Conditions, one: str, other: str) -> list[LinkCondition]:
    return [conditions.get(way, LinkCondition()) for way in ((one, other), (other, one))]


def _cap_at_link_delay(measured: Samples, ways: list[LinkCondition]) -> Samples:
    if any(way.loss for way in ways):  # retransmissions can take arbitrarily long, so apply no cap
        return measured
    longest_ms, chance = sum(way.delay_ms + way.jitter_ms for way in ways), environment.random()
    return [None if took is None else min(took, longest_ms + chance.uniform(*HEALTHY_RTT_MS)) for took in measured]


def _simulate_round_trips(ways: list[LinkCondition]) -> Samples:
    chance = environment.random()

    def sample() -> float | None:
        took_ms = chance.uniform(*HEALTHY_RTT_MS) + sum(way.delay_ms + chance.random() * way.jitter_ms for way in ways)
        is_lost = any(way.is_cut or chance.random() < way.loss for way in ways)
        return None if is_lost or took_ms > 1000 * RESPONSE_TIMEOUT_S else took_ms

    return [sample() for _ in range(SAMPLES)]


def _summarise_samples(samples: Samples) -> dict[str, Any]:
    times = [took for took in samples if took is not None]
    found = {"reachable": bool(times), "answered": f"{len(times)} of {len(samples)}"}
    if not times:
        return found
    figures = {"min_ms": min(times), "median_ms": statistics.median(times), "max_ms": max(times)}
    return found | {name: round(took, 1) for name, took in figures.items()}
