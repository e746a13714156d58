"""Latency metrics for this store's requests to PD, under TiKV's metric names."""

from __future__ import annotations

from collections.abc import Callable

from drillyard.emulator.host.metrics import Registry

REQUESTS = {  # gRPC method -> metric label
    "AllocID": "alloc_id",
    "AskBatchSplit": "ask_batch_split",
    "Bootstrap": "bootstrap_cluster",
    "GetGCSafePoint": "get_gc_safe_point",
    "GetRegion": "get_region",
    "GetRegionByID": "get_region_by_id",
    "GetStore": "get_store",
    "IsBootstrapped": "is_cluster_bootstrapped",
    "PutStore": "put_store",
    "ReportBatchSplit": "report_batch_split",
    "StoreHeartbeat": "store_heartbeat",
}


def register_pd_metrics(metrics: Registry) -> Callable[[str, float], None]:
    """Register the PD latency histogram, and return a callback that records (method, seconds)."""
    durations = metrics.histogram("tikv_pd_request_duration_seconds", "Duration of requests to PD.", ("type",))
    for name in REQUESTS.values():
        durations.labels(name)
    return lambda method, took_s: durations.labels(REQUESTS.get(method, method)).observe(took_s)
