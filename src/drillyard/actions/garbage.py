"""Actions that reclaim the space used by old MVCC versions: garbage collection (GC) and compaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.parameters import Least, StoreName
from drillyard.actions.table import action

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

COMPACT_S = 120.0
FAMILIES = ("write", "default", "lock")  # in this order, because compacting "write" creates garbage in "default"


async def _cost_of_collecting(cluster: ClusterAccess, keep_s: float) -> ActionCost:
    cluster.check_gc()
    return ActionCost(is_final=True)


@action(cost=_cost_of_collecting)
async def run_gc(
    cluster: ClusterAccess,
    keep_s: Annotated[
        int | float, "seconds of version history to keep; reads at older timestamps will fail", Least(0)
    ] = 900,
) -> dict[str, Any]:
    """Run garbage collection by advancing the GC safe point, but never past a service safe point.

    Stores drop the older versions within 20 s, and the space is freed after a compaction. This action is refused on
    an attached cluster that belongs to TiDB.
    """
    from drillyard.clients.collecting import COLLECTOR, collect
    from drillyard.clients.timestamps import physical_ms

    await cluster.running()
    cluster.check_gc()
    async with cluster.transactions() as client:
        reached = await collect(client, keep_s)
        age_ms = physical_ms(await client.timestamps.get(client.until())) - physical_ms(reached.safe_point)
    held_by = None if reached.service == COLLECTOR else reached.service
    return {"safe_point": reached.safe_point, "age_s": age_ms // 1000, "held_back_by": held_by}


@action(states=("running",))
async def compact(cluster: ClusterAccess, member: StoreName) -> str:
    """Compact all data on a store, like `tikv-ctl compact`."""
    from contextlib import closing

    from drillyard.clients.pd import ask, channel_to
    from drillyard.wire import debugpb
    from drillyard.wire.services import DEBUG

    await cluster.connect()
    address, force = cluster.member(member).address, debugpb.BottommostLevelCompaction.Force
    with closing(channel_to(address, cluster.dial)) as channel:
        for family in FAMILIES:
            request = debugpb.CompactRequest(db=debugpb.DB.KV, cf=family, threads=1, bottommost_level_compaction=force)
            await ask(channel.unary(DEBUG.Compact, request, timeout_s=COMPACT_S), address, COMPACT_S)
    return f"{member} is compacted."
