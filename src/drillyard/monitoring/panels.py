"""Defines the Grafana dashboard's panels and annotations, including their PromQL queries.

Queries use only metrics exported by both real and emulated members, or by `drillyard watch --metrics`. Every query is
filtered to the clusters selected on the dashboard.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from drillyard.monitoring.queries import leaderless_regions_query

CLUSTER_MATCHER = 'tidb_cluster=~"$cluster", '
CLIENT_REQUEST_SELECTOR = (
    f'{{{CLUSTER_MATCHER}type!="check_leader"}}'  # check_leader is internal traffic between real stores
)
GREEN, ORANGE, RED, BLUE, GREY = "green", "orange", "red", "blue", "#808080"
State = tuple[str, str]  # (label, colour)


@dataclass(frozen=True, slots=True)
class Panel:
    """A time series panel, or a state timeline if `states` maps values to labels and colours."""

    title: str
    about: str
    queries: Mapping[str, str]  # legend -> query; {{label}} in a legend expands to the label's value
    unit: str = "short"  # a Grafana unit ID
    states: Mapping[int, State] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Annotation:
    """A Grafana annotation that marks the periods in which `query` returns a result."""

    name: str
    query: str
    title: str
    color: str


CLUSTER_PANELS = (
    Panel(
        "Members",
        "Whether Prometheus can scrape each member.",
        {"{{member}}": 'up{tidb_cluster=~"$cluster", job=~"pd|tikv"}'},
        states={0: ("down", RED), 1: ("up", GREEN)},
    ),
    Panel(
        "PD leader",
        "Which PD member is the leader.",
        {"{{member}}": 'etcd_server_is_leader{tidb_cluster=~"$cluster"}'},
        states={0: ("follower", GREY), 1: ("leader", BLUE)},
    ),
    Panel(
        "Stores by state",
        "Number of stores in each state, as reported by PD.",
        {
            "{{state}}": "label_replace(sum by (type) (max by (tidb_cluster, type) ("
            'sum by (tidb_cluster, type, instance) (pd_cluster_status{tidb_cluster=~"$cluster", '
            'type=~"store_(up|slow|disconnected|unhealth|down|offline)_count"}'
            '))), "state", "$1", "type", "store_(.*)_count")'
        },
    ),
    Panel(
        "Requests",
        "Client requests per second, by type.",
        {
            # Real TiKV counts batched gets under a separate type, so merge them with ordinary gets.
            "{{request}}": "sum by (request) (label_replace(label_replace("
            f"rate(tikv_grpc_msg_duration_seconds_count{CLIENT_REQUEST_SELECTOR}[$__rate_interval]), "
            '"request", "$1", "type", "(.*)"), "request", "$1$2", "type", "(kv|raw)_batch(_get)_command")) > 0'
        },
        unit="reqps",
    ),
    Panel(
        "Latency",
        "Median and 99th percentile request latency.",
        {
            f"p{share}": f"histogram_quantile(0.{share}, sum by (le) (rate("
            f"tikv_grpc_msg_duration_seconds_bucket{CLIENT_REQUEST_SELECTOR}[$__rate_interval])))"
            for share in (50, 99)
        },
        unit="s",
    ),
    Panel(
        "Space available",
        "Disk space available to each store.",
        {"{{member}}": 'tikv_store_size_bytes{tidb_cluster=~"$cluster", type="available"}'},
        unit="bytes",
    ),
    Panel(
        "Regions per store",
        "Number of region replicas on each store.",
        {"{{member}}": 'tikv_raftstore_region_count{tidb_cluster=~"$cluster", type="region"}'},
    ),
    Panel(
        "Leaders per store",
        "Number of region leaders on each store.",
        {"{{member}}": 'tikv_raftstore_region_count{tidb_cluster=~"$cluster", type="leader"}'},
    ),
    Panel(
        "Unhealthy regions",
        "Regions with no leader, or with a missing, down or lagging replica. Real servers update these "
        "counts every 10 s, so a region can appear leaderless for that long after a leader transfer.",
        {
            "without a leader": f"sum(clamp_min({leaderless_regions_query(CLUSTER_MATCHER)}, 0))",
            "{{type}}": 'sum by (type) (max by (tidb_cluster, type) (pd_regions_status{tidb_cluster=~"$cluster", '
            'type=~"(miss|down|pending)-peer-region-count"}))',
        },
    ),
    Panel(
        "Slow score",
        "Each store's disk slowness score, from 1 to 100. At 100, PD evicts the store's leaders.",
        {
            "{{member}}": "max by (tidb_cluster, member) "
            f'(tikv_raftstore_slow_score{{{CLUSTER_MATCHER}type!="network"}})'
        },
    ),
)
WATCHER_PANELS = (
    Panel(
        "Health checks",
        "Results of the health checks that `drillyard verify` runs.",
        {"{{gate}}": 'drillyard_gate_open{tidb_cluster=~"$cluster"}'},
        states={0: ("failed", RED), 1: ("passed", GREEN)},
    ),
    Panel(
        "Incidents and faults",
        "Active incidents and injected faults.",
        {
            "{{cause}} {{member}}": 'drillyard_incident_open{tidb_cluster=~"$cluster"}',
            "fault: {{kind}} {{member}}": 'drillyard_fault_active{tidb_cluster=~"$cluster"}',
        },
        states={1: ("active", ORANGE)},
    ),
    Panel(
        "Outage",
        "Total time without a successful write since `drillyard watch` started.",
        {"{{deployment}}": 'drillyard_data_path_down_seconds_total{tidb_cluster=~"$cluster"}'},
        unit="s",
    ),
)
ANNOTATIONS = (
    Annotation("Incidents", 'drillyard_incident_open{tidb_cluster=~"$cluster"}', "{{cause}} {{member}}", RED),
    Annotation("Faults", 'drillyard_fault_active{tidb_cluster=~"$cluster"}', "fault: {{kind}} {{member}}", ORANGE),
)
