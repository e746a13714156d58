"""The upstream Prometheus alert rules for PD and TiKV that the emulator's metrics can trigger.

The names, expressions and durations come from the two projects' rule files. `NEVER` lists the rules that cannot fire,
with the reason.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Rule:
    name: str
    expression: str
    for_s: int = 60


def _on_leader(metric: str, above: int) -> str:
    return f"(sum({metric}) by (instance) > {above}) and (sum(etcd_server_is_leader) by (instance) > 0)"


def _stores(kind: str) -> str:
    return _on_leader(f'pd_cluster_status{{type="store_{kind}_count"}}', 0)


def _slower_than_a_second(histogram: str, by: str, share: str = "0.99") -> str:
    return f"histogram_quantile({share}, sum(rate({histogram}[1m])) by ({by})) > 1"


def _slow_request(kind: str) -> str:
    buckets = f'tikv_storage_engine_async_request_duration_seconds_bucket{{type="{kind}"}}'
    return _slower_than_a_second(buckets, "le, instance, type")


RULES = {
    rule.name: rule
    for rule in (
        Rule("PD_cluster_down_tikv_nums", _stores("down")),
        Rule("PD_cluster_lost_connect_tikv_nums", _stores("disconnected")),
        Rule("PD_cluster_unhealthy_tikv_nums", _stores("unhealth")),
        Rule("PD_cluster_low_space", _stores("low_space")),
        Rule("PD_cluster_slow_tikv_nums", _stores("slow")),
        Rule("PD_down_peer_region_nums", _on_leader('pd_regions_status{type="down-peer-region-count"}', 0)),
        Rule("PD_pending_peer_region_count", _on_leader('pd_regions_status{type="pending-peer-region-count"}', 100)),
        Rule(
            "PD_etcd_write_disk_latency",
            _slower_than_a_second("etcd_disk_wal_fsync_duration_seconds_bucket", "instance,job,le"),
        ),
        Rule(
            "PD_etcd_network_peer_latency",
            _slower_than_a_second("etcd_network_peer_round_trip_time_seconds_bucket", "To,instance,job,le"),
        ),
        Rule("PD_leader_change", 'count(changes(pd_tso_events{type="save"}[10m]) > 0) >= 2'),
        Rule(
            "TiKV_space_used_more_than_80%",
            'sum(pd_cluster_status{type="storage_size"}) / sum(pd_cluster_status{type="storage_capacity"}) * 100 > 80',
        ),
        Rule("PD_system_time_slow", 'changes(pd_tso_events{type="system_time_slow"}[10m]) >= 1'),
        Rule("PD_node_restart", 'changes(process_start_time_seconds{job="pd"}[5m]) > 0'),
        Rule("PD_cpu_quota", 'irate(process_cpu_seconds_total{job="pd"}[30s]) / pd_service_maxprocs > 0.8', 45),
        Rule(
            "PD_memory_quota",
            'process_resident_memory_bytes{job="pd"} / pd_service_memory_quota_bytes > 0.8',
            15,
        ),
        Rule("TiKV_node_restart", 'changes(process_start_time_seconds{job="tikv"}[5m]) > 0'),
        Rule(
            "TiKV_memory_used_too_fast",
            'process_resident_memory_bytes{job=~"tikv",instance=~".*"} - '
            '(process_resident_memory_bytes{job=~"tikv",instance=~".*"} offset 5m) > 5*1024*1024*1024',
            300,
        ),
        Rule(
            "TiKV_server_report_failure_msg_total",
            'sum(rate(tikv_server_report_failure_msg_total{type="unreachable"}[10m])) BY (store_id) > 10',
        ),
        Rule(
            "TiKV_raft_append_log_duration_secs",
            _slower_than_a_second("tikv_raftstore_append_log_duration_seconds_bucket", "le, instance"),
        ),
        Rule(
            "TiKV_low_space_and_add_region",
            'count((sum(tikv_store_size_bytes{type="available"}) by (instance) / '
            'sum(tikv_store_size_bytes{type="capacity"}) by (instance) < 0.2) and '
            '(sum(tikv_raftstore_snapshot_traffic_total{type="applying"}) by (instance) > 0)) > 0',
        ),
        Rule("TiKV_scheduler_context_total", "abs(delta(tikv_scheduler_contex_total[5m])) > 1000"),
        Rule("TiKV_critical_error", "sum(rate(tikv_critical_error_total[1m])) BY (type, instance) > 0"),
        Rule("TiKV_channel_full_total", "sum(rate(tikv_channel_full_total[10m])) BY (type, instance) > 0"),
        Rule("TiKV_write_stall", "delta(tikv_engine_write_stall[10m]) > 0"),
        Rule(
            "TiKV_raft_log_lag",
            "histogram_quantile(0.99, sum(rate(tikv_raftstore_log_lag_bucket[1m])) by (le, instance)) > 5000",
        ),
        Rule("TiKV_async_request_snapshot_duration_seconds", _slow_request("snapshot")),
        Rule("TiKV_async_request_write_duration_seconds", _slow_request("write")),
        Rule(
            "TiKV_raft_apply_log_duration_secs",
            _slower_than_a_second("tikv_raftstore_apply_log_duration_seconds_bucket", "le, instance"),
        ),
        Rule("TiKV_leader_drops", 'delta(tikv_pd_heartbeat_tick_total{type="leader"}[30s]) < -10'),
        Rule(
            "TiKV_approximate_region_size",
            "histogram_quantile(0.99, sum(rate(tikv_raftstore_region_size_bucket[1m])) by (le)) > 1073741824",
        ),
    )
}
NEVER = {
    "PD_miss_peer_region_count": "asks for miss_peer_region_count, and PD has written miss-peer-region-count for years",
    "PD_no_store_for_making_replica": "asks for the replica checker, which placement rules have replaced",
    "PD_tidb_handle_requests_duration": "measured in TiDB",
    "TiDB_tikvclient_gc_action_fail": "measured in TiDB",
    "TiKV_GC_can_not_work": "asks for a filter in compactions; the emulator drops old versions otherwise",
    "TiKV_raftstore_thread_cpu_seconds_total": "one thread does it all",
    "TiKV_thread_apply_worker_cpu_seconds": "one thread does it all",
    "TiKV_pending_task": "one thread does it all",
    "TiKV_scheduler_latch_wait_duration_seconds": "there are no latches: commands are judged in the order of the log",
    "TiKV_coprocessor_*": "there is no coprocessor",
}
