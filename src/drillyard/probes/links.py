"""Probes connectivity between members, including idle links that would only be needed after a failure.

Links from a store are tested with TiKV's request forwarding, which clients use to get around partitions. The store
forwards a call to the address in the call's metadata. Another store answers the call (an empty batch) normally, and a
PD answers with UNIMPLEMENTED.

Links between PD members are tested through PD's health endpoint. A request header makes a follower call every other
PD member itself, instead of forwarding the request to the leader.

Only links between responsive members are probed. The number of links grows quadratically, so in a large cluster each
store only tests its links to the next two stores and to one PD member.
"""

from __future__ import annotations

import asyncio
from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from typing import TypeVar

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.pd import create_channel
from drillyard.clients.pd_api import PdApi
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Observation, ObservedLinks, ObservedRegions, ObservedStores, Probe, Reading
from drillyard.model.topology import Role, quorum
from drillyard.probes.readings import gather_limited, responsive_members, take_reading
from drillyard.probes.unchanged_links import ConnectivityCache, NetworkVersion
from drillyard.wire import kvrpcpb, services, tikvpb
from drillyard.wire.rpc import Channel, RpcError, Status

T = TypeVar("T")

FORWARD_TO = "tikv-forwarded-host"
MAX_STORES_FOR_FULL_MESH = 16  # with more stores than this, only a sample of the links is probed


class _LinkState(Enum):
    GOOD = auto()
    SLOW = auto()
    CUT = auto()
    UNKNOWN = auto()


class LinkProbe:
    def __init__(
        self,
        pds: Mapping[str, PdApi],
        now: Callable[[], float],
        timeout_s: float,
        dial: Dial,
        network_version: NetworkVersion,
    ) -> None:
        """`timeout_s` is the timeout for a direct request. Forwarded requests get twice as long."""
        self._pds = pds
        self._read = partial(take_reading, now)
        self._timeout_s = timeout_s
        self._dial = dial
        self._cache = ConnectivityCache(network_version)
        self._channels: dict[str, Channel] = {}

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()

    async def collect_readings(self, seen: Observation, pd_leader: str) -> Sequence[Reading]:
        pds, stores = responsive_members(seen, Role.PD), responsive_members(seen, Role.TIKV)
        inputs = (pd_leader, pds, stores, _neighbours(seen), seen.started.election_s)
        if (readings := self._cache.get(inputs)) is None:
            version, readings = self._cache.network_version(), await self._probe_all_links(*inputs)
            self._cache.put(version, inputs, readings)
        return readings

    async def _probe_all_links(
        self,
        pd_leader: str,
        pds: Mapping[str, DeployedMember],
        stores: Mapping[str, DeployedMember],
        neighbours: Mapping[str, set[str]],
        slow_s: float,
    ) -> list[Reading]:
        asked = []
        if len(pds) > quorum(len(self._pds)):  # otherwise PD tolerates no failure, whatever the state of its links
            followers = sorted(pds.keys() - {pd_leader})
            asked += [self._read(name, Probe.LINKS, partial(self._probe_pd_links, name, pds)) for name in followers]
        is_all = len(stores) <= MAX_STORES_FOR_FULL_MESH
        for number, (name, others) in enumerate(neighbours.items()):
            if name in stores:
                near, of_pd = sorted(others & stores.keys()), list(pds.values())
                if not is_all:
                    near, of_pd = _take_from_ring(near, bisect(near, name), 2), _take_from_ring(of_pd, number, 1)
                targets = [*(stores[other] for other in near), *of_pd]
                question = partial(self._probe_store_links, stores[name], targets, slow_s, is_all=is_all)
                asked.append(self._read(name, Probe.LINKS, question))
        return await gather_limited(asked)

    async def _probe_pd_links(self, name: str, pds: Iterable[str]) -> ObservedLinks:
        healthy = dict((await self._pds[name].health(own_within_s=2 * self._timeout_s)).healthy)
        return ObservedLinks(cut=tuple(other for other in pds if other != name and healthy.get(other) is False))

    async def _probe_store_links(
        self, store: DeployedMember, targets: list[DeployedMember], slow_s: float, *, is_all: bool
    ) -> ObservedLinks:
        states = await asyncio.gather(*(self._probe_link(store, target, slow_s) for target in targets))

        def targets_in_state(wanted: _LinkState) -> tuple[str, ...]:
            return tuple(target.name for target, state in zip(targets, states, strict=True) if state is wanted)

        if unknown := targets_in_state(_LinkState.UNKNOWN):
            raise CallFailed(calls.TIMED_OUT, f"a request forwarded by {store.name} to {unknown[0]} got no response")
        return ObservedLinks(targets_in_state(_LinkState.CUT), targets_in_state(_LinkState.SLOW), is_all)

    async def _probe_link(self, store: DeployedMember, target: DeployedMember, slow_s: float) -> _LinkState:
        """Probe one link. It counts as cut if two forwarded calls fail while both members respond to direct calls."""
        in_time_s = min(slow_s, self._timeout_s)
        async with asyncio.TaskGroup() as tasks:
            first = tasks.create_task(self._is_reachable(target, 2 * self._timeout_s, store))
            await asyncio.wait([first], timeout=in_time_s)
            if first.done() and first.result():
                return _LinkState.GOOD
            again, *ends = await asyncio.gather(
                self._is_reachable(target, in_time_s, store),
                self._is_reachable(store, self._timeout_s),
                self._is_reachable(target, self._timeout_s),
            )
            if again:
                first.cancel()
                return _LinkState.GOOD
        return _LinkState.SLOW if first.result() else _LinkState.CUT if all(ends) else _LinkState.UNKNOWN

    async def _is_reachable(
        self, target: DeployedMember, timeout_s: float, through: DeployedMember | None = None
    ) -> bool:
        address = (through or target).address
        if address not in self._channels:
            self._channels[address] = create_channel(address, self._dial)
        return (
            await measure_round_trip(self._channels[address], target, timeout_s, is_forwarded=through is not None)
            is not None
        )


async def measure_round_trip(
    channel: Channel, target: DeployedMember, timeout_s: float, *, is_forwarded: bool, is_whole: bool = True
) -> float | None:
    """Send a no-op call to `target`, and return the response time in seconds, or None if there is no response.

    If `is_forwarded` is True, `channel` connects to a store that forwards the call. If `is_whole` is True, the stream
    must also close within the timeout, which takes another round trip.
    """
    metadata, now = [(FORWARD_TO, target.address)] if is_forwarded else [], asyncio.get_running_loop().time
    began, took_s = now(), None
    try:
        async with asyncio.timeout(timeout_s):
            if target.role is Role.PD:  # a real store only forwards the gRPC status of unary calls
                async with channel.open(services.TIKV.RawGet, metadata) as call:
                    await call.send(kvrpcpb.RawGetRequest(), end=True)
                    return None if await call.recv() is None else now() - began
            async with channel.open(services.TIKV.BatchCommands, metadata) as stream:
                await stream.send(tikvpb.BatchCommandsRequest(requests=[{"empty": {}}], request_ids=[1]))
                took_s = None if await stream.recv() is None else now() - began
                await stream.end()  # close cleanly, because a real store logs cancelled streams
                await stream.recv()
                return took_s
    except RpcError as error:
        return now() - began if error.status is Status.UNIMPLEMENTED else None
    except TimeoutError:
        return None if is_whole else took_s


def _take_from_ring(ring: list[T], at: int, count: int) -> list[T]:
    return [ring[(at + step) % len(ring)] for step in range(min(count, len(ring)))]


def _neighbours(seen: Observation) -> dict[str, set[str]]:
    """Map each store to the stores that share a region with it.

    If the region list is incomplete, any two stores that hold replicas are assumed to share a region.
    """
    names = seen.store_names()
    regions = seen.cluster_answer(Probe.REGIONS, ObservedRegions)
    if regions is not None and regions.is_complete:
        groups = {frozenset(peer.store_id for peer in region.peers) for region in regions.regions}
    else:
        stores = seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
        groups = {frozenset(store.store_id for store in stores.stores if store.region_count)}
    found: dict[str, set[str]] = defaultdict(set)
    for group in groups:
        members = {names[store_id] for store_id in group if store_id in names}
        for name in members:
            found[name] |= members - {name}
    return dict(sorted(found.items()))
