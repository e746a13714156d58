"""PromQL expressions shared by alert rules and dashboard panels. Each evaluates to one value per cluster.

The `only` parameter holds extra label matchers, each followed by a comma.
"""

from __future__ import annotations


def pd_count_query(types: str, only: str = "") -> str:
    """Return a query for the total of the `pd_cluster_status` series whose type matches `types`.

    The query sums per PD instance, because PD 8.5.5 exports one series per store while earlier versions export the
    total. It then takes the maximum, because a former PD leader may still export the metric.
    """
    series = f'pd_cluster_status{{{only}type=~"{types}"}}'
    return f"max by (tidb_cluster) (sum by (tidb_cluster, instance) ({series}))"


def tikv_count_query(types: str, tiflash_ids: str, tiflash_share: str) -> str:
    """Like `pd_count_query`, without TiFlash. `tiflash_ids` is a pattern that matches its stores' IDs.

    PD 8.5.5 labels TiFlash's compute nodes as TiKV. Earlier versions export only a total, so its share is subtracted.
    """
    labelled = pd_count_query(types, 'engine="tikv",' + (f'store!~"{tiflash_ids}",' if tiflash_ids else ""))
    total = pd_count_query(types, 'engine="",')
    return f"({labelled} or {total} - {tiflash_share})"


def replicas_on_stores_query(store_ids: str) -> str:
    """Return a query for the replicas that PD counts on these stores, which is 0 if it knows none of them."""
    series = f'pd_scheduler_store_status{{type="region_count",store=~"{store_ids}"}}'
    total = f"max by (tidb_cluster) (sum by (tidb_cluster, instance) ({series}))"
    return f"({total} or 0 * {pd_count_query('region_count')})"


def store_count_query(kind: str, only: str = "") -> str:
    """Return a query that counts the replicas or leaders on reachable stores.

    `kind` is "region" for replicas or "leader" for leaders. The query evaluates to 0 if no store is reachable.
    """
    series = f'tikv_raftstore_region_count{{{only}type="{kind}"}}'
    return f'sum by (tidb_cluster) ({series} or 0 * up{{{only}job="tikv"}})'


def leaderless_regions_query(only: str = "") -> str:
    """Return a query for the number of regions with no leader on a reachable store.

    PD keeps counting a leader after its store is lost, so the query subtracts the stores' own count from PD's.
    `tikv_raftstore_leader_missing` is not used, because it takes 10 to 15 minutes to rise.
    """
    return f"{pd_count_query('leader_count', only)} - {store_count_query('leader', only)}"
