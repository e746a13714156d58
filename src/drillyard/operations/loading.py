"""Load on a deployment: its process finds the members the way that this machine does."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

from drillyard.access import ClusterAccess
from drillyard.errors import RuntimeRefusal, WrongState
from drillyard.load import feed
from drillyard.load.control import RunningLoad, running
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BANK
from drillyard.model.deployment import RuntimeEventKind, TidbPresence, name_option
from drillyard.system import locks

LOCK_S = 3.0  # other loads hold a lock for a moment when they search for unused files


@asynccontextmanager
async def loading(cluster: ClusterAccess, plan: LoadPlan) -> AsyncIterator[RunningLoad]:
    """The load for the block. Its history is kept under the home, with those of the last loads, unless the plan names a
    file. Raises `BadPlan`, `NoSuchDeployment`, and `WrongState` when nothing of it runs. Somebody else may have
    the ports of members that are down, so only its own cluster is asked."""
    plan.core()
    name, deployment = cluster.name, await cluster.refresh()
    is_raw = plan.workload != BANK
    if is_raw:
        await cluster.check_raw_writes()
    else:
        cluster.check_writes()
    if not deployment.is_up:
        raise WrongState(f"deployment {name!r} is not running", f"start it with `drillyard up{name_option(name)}`")
    with _files(cluster, plan.history) as (history, copy):
        plan = replace(plan, history=history)
        job = plan.workload if plan.workload == BANK else f"ycsb-{plan.workload}"
        copy.write(feed.first_line(job, cluster.cluster_id, cluster.clock.now()))
        await cluster.connect()
        endpoints, dials = deployment.pd_endpoints, _dials(cluster)
        async with running(endpoints, plan, dials=dials, cluster_id=cluster.cluster_id, copy=copy) as load:
            tasks = [asyncio.create_task(_redial(cluster, load))]
            if is_raw and deployment.is_attached and deployment.tidb is TidbPresence.ABSENT:
                tasks.append(asyncio.create_task(_abort_when_tidb_appears(cluster, load)))
            try:
                yield load
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)


@contextlib.contextmanager
def _files(cluster: ClusterAccess, history: str | None) -> Iterator[tuple[str, BinaryIO]]:
    """A load's history and the file for its lines. No other load removes or overwrites them during the block."""
    folder, name = feed.folder_of(cluster.home), cluster.name
    if history is None:
        history = str(feed.new_file(folder, f"{name}-{cluster.clock.stamp()}-", ".history"))
    with contextlib.ExitStack() as held:
        with contextlib.suppress(OSError):  # the load reports a history that cannot be written
            held.enter_context(locks.holding(Path(history), LOCK_S))
        lines = feed.new_file(folder, feed.prefix_of(name), feed.SUFFIX)
        with locks.holding(lines), lines.open("wb", buffering=0) as copy:
            yield history, copy


async def _abort_when_tidb_appears(cluster: ClusterAccess, load: RunningLoad) -> None:
    """A PD outage does not end the load, because observing an outage is one of its uses."""
    while cluster.deployment.tidb is not TidbPresence.PRESENT:
        await asyncio.sleep(cluster.deployment.poll_s)
        with contextlib.suppress(RuntimeRefusal):
            await cluster.refresh()
    try:
        await cluster.check_raw_writes()
    except RuntimeRefusal as refusal:
        await asyncio.shield(load.abort(refusal))


async def _redial(cluster: ClusterAccess, load: RunningLoad) -> None:
    """A container that is started again can have another address, even that of another member."""
    if cluster.deployment.network is None:
        return
    with contextlib.suppress(RuntimeRefusal):
        async for event in cluster.runtime.watch(cluster.name):
            if event.kind is RuntimeEventKind.STARTED and not event.is_replay:
                await cluster.refresh()
                await cluster.connect()
                load.redial(_dials(cluster))


def _dials(cluster: ClusterAccess) -> dict[str, str]:
    """Where the members are reached; empty for one that is not."""
    found = {address: "" for member in cluster.deployment.members for address in member.addresses.values()}
    for address in found:
        with contextlib.suppress(OSError):
            found[address] = cluster.dial(address)
    return found
