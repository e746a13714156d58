"""Detect write outages while a cluster is watched, using one probe client per store that has region leaders.

The clients write slowly enough to add no noticeable load. Leaders move, so the clients are rebalanced every few
seconds: a store without a client gets one, and extra clients on the same store are stopped. Probe keys are deleted
when a client stops. A client can detect an outage only after its first successful write.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.tikv import RawClient, StoreChannels
from drillyard.errors import RuntimeRefusal
from drillyard.health.outage import ServiceGap, interruptions, is_acknowledged
from drillyard.model.deployment import Deployment
from drillyard.model.topology import Role
from drillyard.probes.outage_clients import (
    ATTEMPT_S,
    ROUND_S,
    OutageClientContext,
    PdWatch,
    RegionWriter,
    choose_writer_keys,
)
from drillyard.system import environment
from drillyard.system.waiting import Clock, run_shielded
from drillyard.wire import metapb

PACE_S = 0.1  # pause between a client's writes
SETTLE_S = 3.0
MAX_SCANNED_REGIONS = 1024
END_S = 2 * (ATTEMPT_S + ROUND_S)  # time allowed for a client's last write and for deleting its keys
MAX_INTERRUPTIONS = 1000  # number of past interruptions to keep


@asynccontextmanager
async def watch_outages(
    cluster: ClusterAccess, is_wanted: Callable[[], bool] = lambda: True
) -> AsyncIterator[OutageWatcher]:
    """Watch for outages for the duration of the block, using the members found by the last `cluster.refresh()`."""
    await cluster.connect()
    watch = OutageWatcher(cluster.clock, cluster.deployment, cluster.resolve_address)

    async def rebalance_forever() -> None:
        while True:
            while not is_wanted():
                await watch.stop_clients()
                await asyncio.sleep(PACE_S)
            with contextlib.suppress(RuntimeRefusal):  # the health observer reports this error
                await cluster.refresh()
            await (watch.rebalance_clients() if cluster.deployment.may_probe_writes else watch.stop_clients())
            await asyncio.sleep(SETTLE_S)

    settling = asyncio.create_task(rebalance_forever())
    try:
        yield watch
    finally:
        settling.cancel()
        await run_shielded(watch.close())


class OutageWatcher:
    def __init__(self, clock: Clock, deployment: Deployment, dial: Dial) -> None:
        self._clock = clock
        self._base = clock.now() - clock.monotonic()
        pds = {member.name: member.addresses["client"] for member in deployment.members_with_role(Role.PD)}
        names = {member.addresses["client"]: member.name for member in deployment.members_with_role(Role.TIKV)}
        self._pd = PdWatch(pds, names, self._now, dial)
        self._stores = StoreChannels(ATTEMPT_S, dial)
        self._cleaner = RawClient(list(pds.values()), timeout_s=ATTEMPT_S, dial=dial)
        self._stage = OutageClientContext(self._stores, self._pd.addresses, names, self._now, PACE_S)
        self._clients: dict[RegionWriter, asyncio.Task[None]] = {}
        self._finished: deque[ServiceGap] = deque(maxlen=MAX_INTERRUPTIONS)

    def _now(self) -> float:
        """Return the wall-clock time, unaffected by any clock adjustments made while this watcher runs."""
        return self._base + self._clock.monotonic()

    def all_interruptions(self) -> tuple[ServiceGap, ...]:
        """Return the interruptions seen so far, with ongoing ones last."""
        going_on = [gap for client in self._clients for gap in self._collect_interruptions(client)]
        return (*self._finished, *going_on)

    async def rebalance_clients(self) -> None:
        """Assign one client to each store that has region leaders. If PD does not respond, change nothing."""
        with contextlib.suppress(CallFailed):
            await self._pd.fetch_initial_state()
            found, _ = await self._pd.regions(MAX_SCANNED_REGIONS)
            self._assign_clients(found)

    async def stop_clients(self) -> None:
        tasks = tuple(self._clients.values())
        for client in self._clients:
            client.request_stop()
        if tasks:
            await asyncio.wait(tasks, timeout=END_S)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def close(self) -> None:
        await self.stop_clients()
        self._cleaner.close()
        self._stores.close()
        self._pd.close()

    def _assign_clients(self, found: Sequence[tuple[metapb.Region, int]]) -> None:
        self._pd.changes.clear()
        served: set[str] = set()
        for client in self._clients:
            region = next((region for region, _ in found if _contains_key(region, client.key)), None)
            if region is not None:
                client.update_region(region)
            store = client.history[-1].member if client.history else ""
            if client.is_served and store in served:
                client.request_stop()
            served.add(store)
        for region, leader in found:
            store = self._pd.member_of(leader)
            keys = (
                choose_writer_keys(region.start_key, region.end_key, environment.random().randbytes(8))
                if store not in served
                else None
            )
            if leader and keys is not None:
                served.add(store)
                client = RegionWriter(self._stage, region, leader, keys)
                self._clients[client] = asyncio.create_task(self._run(client))

    async def _run(self, client: RegionWriter) -> None:
        """Run the client until it is stopped, then delete its keys."""
        await client.run()
        self._collect_interruptions(client)
        del self._clients[client]
        for key in client.keys:
            await self._cleaner.delete(key)

    def _collect_interruptions(self, client: RegionWriter) -> list[ServiceGap]:
        """Record the client's finished interruptions, trim its history, and return any ongoing interruption."""
        history = client.history
        gaps = interruptions(history, self._now())
        self._finished.extend(gap for gap in gaps if gap.ends is not None)
        last = max((at for at, attempt in enumerate(history) if is_acknowledged(attempt)), default=0)
        del history[:last]
        return [gap for gap in gaps if gap.ends is None]


def _contains_key(region: metapb.Region, key: bytes) -> bool:
    return bool(region.start_key <= key and (not region.end_key or key < region.end_key))
