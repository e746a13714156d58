"""Actions that reclaim the space used by old MVCC versions: garbage collection (GC) and compaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.parameters import MinValue, StoreName
from drillyard.actions.table import action
from drillyard.errors import NotAllowed

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

CLIENT_CACHE_S = 100.0  # client-go trusts its copy of the saved safe point for this long
DEFAULT_KEEP_S = 900
CLOCK_TOLERANCE_S = 2.0  # between this machine and PD
CHOSEN_WITHIN_S = 10.0  # a run chooses its safe point right after it starts
COMPACT_TIMEOUT_S = 120.0
COLUMN_FAMILIES = ("write", "default", "lock")  # in this order, because compacting "write" creates garbage in "default"


async def _require_sole_collector(cluster: ClusterAccess, take_over: str | None) -> None:
    """Raise NotAllowed if GC is not permitted, or if another program advanced an attached cluster's safe point."""
    from drillyard.clients import etcd

    cluster.require_gc_permission()
    if not cluster.deployment.is_attached:
        return
    listed = await cluster.pd.request("GET", "/gc/safepoint")
    marker = await cluster.request_etcd("kv/range", {"key": etcd.encode_base64(etcd.OWN_SAFE_POINT_KEY)})
    current, own = listed["gc_safe_point"], max(etcd.decimal_values(marker), default=0)
    if current > own and take_over != str(current) and not _is_from_unmarked_run(cluster, listed, own):
        raise NotAllowed(
            f"garbage collection on {cluster.name!r} is refused: another collector set the GC safe point, and its "
            "clients may need older versions",
            f"ask the cluster's owner; if that collector is retired, add take_over={current}",
        )


def _is_from_unmarked_run(cluster: ClusterAccess, listed: dict[str, Any], own: int) -> bool:
    """True if a run in the audit log accounts for the GC safe point. Earlier releases left no marker in etcd.

    `listed` is PD's list of safe points, and `own` is the marker's value.
    """
    from drillyard.actions.audit import completed_runs
    from drillyard.clients.garbage_collection import GC_WORKER_SERVICE
    from drillyard.clients.timestamps import physical_ms

    services = {one["service_id"]: one["safe_point"] for one in listed.get("service_gc_safe_points") or ()}
    requested, current = services.pop(GC_WORKER_SERVICE, 0), listed["gc_safe_point"]
    is_held_back = current < requested and current in services.values()
    chosen_s, own_s = physical_ms(requested if is_held_back else current) / 1000, physical_ms(own) / 1000
    for started_at, ended_at, arguments in completed_runs(cluster.home, cluster.name, "run-gc"):
        keep_s = float(arguments.get("keep_s", DEFAULT_KEEP_S))
        earliest = started_at - keep_s - CLOCK_TOLERANCE_S
        latest = min(ended_at, started_at + CHOSEN_WITHIN_S) - keep_s + CLOCK_TOLERANCE_S
        if earliest <= chosen_s <= latest and not earliest <= own_s <= latest:
            return True
    return False


async def _cost_of_gc(cluster: ClusterAccess, keep_s: float, take_over: str | None = None) -> ActionCost:
    await _require_sole_collector(cluster, take_over)
    wait = f", and clients get {CLIENT_CACHE_S:.0f} s to see the safe point" if cluster.deployment.is_attached else ""
    return ActionCost(is_final=True, load_warning=f"Every region is scanned for locks{wait}.")


@action(effects=["run-gc"], cost=_cost_of_gc)
async def run_gc(
    cluster: ClusterAccess,
    keep_s: Annotated[
        int | float, "seconds of version history to keep; reads at older timestamps will fail", MinValue(0)
    ] = DEFAULT_KEEP_S,
    take_over: Annotated[str | None, "attached clusters only: the last GC safe point of a retired collector"] = None,
) -> dict[str, Any]:
    """Run garbage collection by advancing the GC safe point, but never past a service safe point.

    Stores drop the older versions within 20 s, and the space is freed after a compaction. This action is refused on
    an attached cluster that belongs to TiDB or has another collector.
    """
    import asyncio

    from drillyard.clients.garbage_collection import GC_WORKER_SERVICE, advance_gc_safe_point, announce_safe_point
    from drillyard.clients.timestamps import physical_ms

    await cluster.require_running()
    await _require_sole_collector(cluster, take_over)
    async with cluster.txn_client() as client:
        reached = await announce_safe_point(client, cluster.request_etcd, keep_s)
        if cluster.deployment.is_attached:
            await asyncio.sleep(CLIENT_CACHE_S)
            await cluster.refresh()
            cluster.require_gc_permission()
        safe_point = await advance_gc_safe_point(client, reached.safe_point)
        age_ms = physical_ms(await client.timestamps.get(client.new_deadline())) - physical_ms(safe_point)
    held_by = None if reached.service == GC_WORKER_SERVICE else reached.service
    return {"safe_point": safe_point, "age_s": age_ms // 1000, "held_back_by": held_by}


@action(
    effects=["maintain"],
    states=("running",),
    load_warning="The store rewrites all its data, which can take hours on a large store and slows its clients down.",
)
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
