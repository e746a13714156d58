"""Run a load generator in a subprocess, which connects to the members by the same routes as the parent process."""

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
from drillyard.load import progress_files
from drillyard.load.control import RunningLoad, running
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BANK
from drillyard.model.deployment import RuntimeEventKind, format_name_option
from drillyard.system import locks

LOCK_S = 3.0  # lock timeout: other load generators briefly hold the lock while they look for unused files


@asynccontextmanager
async def run_load_generator(cluster: ClusterAccess, plan: LoadPlan) -> AsyncIterator[RunningLoad]:
    """Run a load generator for the duration of the `async with` block.

    The operation history is saved in the Drillyard home directory, unless `plan` specifies a file. The load generator
    checks the cluster ID, because another cluster may have taken over the ports of stopped members.

    Raises `BadPlan` or `NoSuchDeployment` for invalid arguments, and `WrongState` if no member is running.
    """
    plan.core()
    name, deployment = cluster.name, await cluster.refresh()
    is_raw = plan.workload != BANK
    if is_raw:
        await cluster.require_raw_write_permission()
    else:
        cluster.require_write_permission()
    if not deployment.is_up:
        raise WrongState(f"cluster {name!r} is not running", f"start it with `drillyard up{format_name_option(name)}`")
    with _locked_load_files(cluster, plan.history) as (history, copy):
        plan = replace(plan, history=history)
        job = plan.workload if plan.workload == BANK else f"ycsb-{plan.workload}"
        copy.write(progress_files.header_line(job, cluster.cluster_id, cluster.clock.now()))
        await cluster.connect()
        endpoints, dials = deployment.pd_endpoints, _resolve_addresses(cluster)
        async with running(endpoints, plan, dials=dials, cluster_id=cluster.cluster_id, copy=copy) as load:
            tasks = [asyncio.create_task(_track_address_changes(cluster, load))]
            if is_raw and deployment.is_attached and not deployment.is_transactional:
                tasks.append(asyncio.create_task(_abort_when_transactions_appear(cluster, load)))
            try:
                yield load
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)


@contextlib.contextmanager
def _locked_load_files(cluster: ClusterAccess, history: str | None) -> Iterator[tuple[str, BinaryIO]]:
    """Yield the history path and the open output file, locked so that no other load generator can remove them."""
    folder, name = progress_files.loads_dir(cluster.home), cluster.name
    if history is None:
        history = str(
            progress_files.create_load_file(folder, f"{name}-{cluster.clock.filename_timestamp()}-", ".history")
        )
    with contextlib.ExitStack() as held:
        with contextlib.suppress(OSError):  # the load generator itself reports an unwritable history file
            held.enter_context(locks.hold_lock(Path(history), LOCK_S))
        lines = progress_files.create_load_file(folder, progress_files.file_prefix(name), progress_files.SUFFIX)
        with locks.hold_lock(lines), lines.open("wb", buffering=0) as copy:
            yield history, copy


async def _abort_when_transactions_appear(cluster: ClusterAccess, load: RunningLoad) -> None:
    """Abort the load if TiDB or another transactional client starts using the cluster.

    Errors from PD are ignored, because the load must keep running through a PD outage in order to measure it.
    """
    while not cluster.deployment.is_transactional:
        await asyncio.sleep(cluster.deployment.poll_s)
        with contextlib.suppress(RuntimeRefusal):
            await cluster.refresh()
    try:
        await cluster.require_raw_write_permission()
    except RuntimeRefusal as refusal:
        await asyncio.shield(load.abort(refusal))


async def _track_address_changes(cluster: ClusterAccess, load: RunningLoad) -> None:
    """Send updated addresses to the load generator whenever a member starts.

    A restarted container can get a new IP address, even one that previously belonged to another member.
    """
    if cluster.deployment.network is None:
        return
    with contextlib.suppress(RuntimeRefusal):
        async for event in cluster.runtime.watch(cluster.name):
            if event.kind is RuntimeEventKind.STARTED and not event.is_replay:
                await cluster.refresh()
                await cluster.connect()
                load.redial(_resolve_addresses(cluster))


def _resolve_addresses(cluster: ClusterAccess) -> dict[str, str]:
    """Map each member's advertised address to an address that works from this machine, or to "" if there is none."""
    found = {address: "" for member in cluster.deployment.members for address in member.addresses.values()}
    for address in found:
        with contextlib.suppress(OSError):
            found[address] = cluster.resolve_address(address)
    return found
