"""Parts of queries that rules and panels share. Each gives one number for a cluster. Pure.

`only` is more matchers of labels, with a comma after each.
"""

from __future__ import annotations


def counted_by_pd(types: str, only: str = "") -> str:
    """PD 8.5.5 has a series for each store, earlier ones have the sum. A former leader may still show it."""
    series = f'pd_cluster_status{{{only}type=~"{types}"}}'
    return f"max by (tidb_cluster) (sum by (tidb_cluster, instance) ({series}))"


def counted_by_stores(kind: str, only: str = "") -> str:
    """The replicas (`region`) or the leaders (`leader`) on the stores that answer; 0 if none does."""
    series = f'tikv_raftstore_region_count{{{only}type="{kind}"}}'
    return f'sum by (tidb_cluster) ({series} or 0 * up{{{only}job="tikv"}})'


def without_leader(only: str = "") -> str:
    """Regions that no store which answers leads. PD keeps counting a leader that is gone.

    `tikv_raftstore_leader_missing` rises only after 10 to 15 minutes.
    """
    return f"{counted_by_pd('leader_count', only)} - {counted_by_stores('leader', only)}"
