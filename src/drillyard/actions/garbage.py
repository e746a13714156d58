"""Actions that reclaim the space used by old MVCC versions: garbage collection (GC) and compaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.parameters import MinValue, StoreName
from drillyard.actions.table import action

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

COMPACT_TIMEOUT_S = 120.0
COLUMN_FAMILIES = ("write", "default", "lock")  # in this order, because compacting "write" creates garbage in "default"


async def _cost_of_gc(cluster: ClusterAccess, keep_s: float) -> ActionCost:
    cluster.require_gc_permission()
    return ActionCost(is_final=True)


@action(effects=["run-gc"], cost=_cost_of_gc)
async def run_gc(
    cluster: ClusterAccess,
    keep_s: Annotated[
        int | float, "seconds of version history to keep; reads at older timestamps will fail", MinValue(0)
    ] = 900,
) -> dict[str, Any]:
    """Run garbage collection by advancing the GC safe point, but never past a service safe point.

    Stores drop the older versions within 20 s, and the space is freed after a compaction. This action is refused on
    an attached cluster that belongs to TiDB.
    """
    from drillyard.clients.garbage_collection import GC_WORKER_SERVICE, advance_gc_safe_point
    from drillyard.clients.timestamps import physical_ms

    await cluster.require_running()
    cluster.require_gc_permission()
    async with cluster.txn_client() as client:
        reached = await advance_gc_safe_point(client, keep_s)
        age_ms = physical_ms(await client.timestamps.get(client.new_deadline())) - physical_ms(reached.safe_point)
    held_by = None if reached.service == GC_WORKER_SERVICE else reached.service
    return {"safe_point": reached.safe_point, "age_s": age_ms // 1000, "held_back_by": held_by}


@action(effects=["maintain"], states=("running",))
async def compact(cluster: ClusterAccess, member: StoreName) -> str:
    """Compact all data on a store, like `tikv-ctl compact`."""
    from contextlib import closing

    from drillyard.clients.pd import await_rpc, create_channel
    from drillyard.wire import debugpb
    from drillyard.wire.services import DEBUG

    await cluster.connect()
    address, force = cluster.member(member).address, debugpb.BottommostLevelCompaction.Force
    with closing(create_channel(address, cluster.resolve_address)) as channel:
        for family in COLUMN_FAMILIES:
            request = debugpb.CompactRequest(db=debugpb.DB.KV, cf=family, threads=1, bottommost_level_compaction=force)
            await await_rpc(
                channel.unary(DEBUG.Compact, request, timeout_s=COMPACT_TIMEOUT_S), address, COMPACT_TIMEOUT_S
            )
    return f"{member} is compacted."
