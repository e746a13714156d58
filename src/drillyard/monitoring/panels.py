"""The panels of the Grafana dashboard, and its annotations: what they ask and how they show it. Pure.

Rules: a query uses metrics that real and emulated members both export, or those of `drillyard watch --metrics`. Each
one keeps to the clusters that are chosen on the dashboard.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from drillyard.monitoring.queries import without_leader

CHOSEN = 'tidb_cluster=~"$cluster", '
OF_CLIENTS = f'{{{CHOSEN}type!="check_leader"}}'  # real stores send that one to each other
GREEN, ORANGE, RED, BLUE, GREY = "green", "orange", "red", "blue", "#808080"
State = tuple[str, str]  # its name and its color


@dataclass(frozen=True, slots=True)
class Panel:
    """Lines over time; with `states`, a bar for each series, which has the name and the color of its value."""

    title: str
    about: str
    queries: Mapping[str, str]  # by the name of their series; {{label}} stands for a label's value
    unit: str = "short"  # a name of Grafana's
    states: Mapping[int, State] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Annotation:
    """Marks the time in which the query has a result."""

    name: str
    query: str
    title: str
    color: str


CLUSTER = (
    Panel(
        "Members",
        "Whether each member answers Prometheus.",
        {"{{member}}": 'up{tidb_cluster=~"$cluster", job=~"pd|tikv"}'},
        states={0: ("down", RED), 1: ("up", GREEN)},
    ),
    Panel(
        "PD leader",
        "The member of PD that leads the others.",
        {"{{member}}": 'etcd_server_is_leader{tidb_cluster=~"$cluster"}'},
        states={0: ("follower", GREY), 1: ("leader", BLUE)},
    ),
    Panel(
        "Stores by state",
        "Stores as PD counts them.",
        {
            "{{state}}": "label_replace(sum by (type) (max by (tidb_cluster, type) ("
            'sum by (tidb_cluster, type, instance) (pd_cluster_status{tidb_cluster=~"$cluster", '
            'type=~"store_(up|slow|disconnected|unhealth|down|offline)_count"}'
            '))), "state", "$1", "type", "store_(.*)_count")'
        },
    ),
    Panel(
        "Requests",
        "Requests of clients by type.",
        {
            # A real store counts gets that it serves together under a type of their own.
            "{{request}}": "sum by (request) (label_replace(label_replace("
            f"rate(tikv_grpc_msg_duration_seconds_count{OF_CLIENTS}[$__rate_interval]), "
            '"request", "$1", "type", "(.*)"), "request", "$1$2", "type", "(kv|raw)_batch(_get)_command")) > 0'
        },
        unit="reqps",
    ),
    Panel(
        "Latency",
        "Half of the requests, and 99 % of them, are answered within this time.",
        {
            f"p{share}": f"histogram_quantile(0.{share}, sum by (le) (rate("
            f"tikv_grpc_msg_duration_seconds_bucket{OF_CLIENTS}[$__rate_interval])))"
            for share in (50, 99)
        },
        unit="s",
    ),
    Panel(
        "Space available",
        "What each store can still use.",
        {"{{member}}": 'tikv_store_size_bytes{tidb_cluster=~"$cluster", type="available"}'},
        unit="bytes",
    ),
    Panel(
        "Regions per store",
        "Replicas of regions on each store.",
        {"{{member}}": 'tikv_raftstore_region_count{tidb_cluster=~"$cluster", type="region"}'},
    ),
    Panel(
        "Leaders per store",
        "Regions that each store leads.",
        {"{{member}}": 'tikv_raftstore_region_count{tidb_cluster=~"$cluster", type="leader"}'},
    ),
    Panel(
        "Regions in trouble",
        "Regions that no store leads, lack a replica, or have one that is down or behind. Real servers count every "
        "10 s, so a leader that moves can be missing for that long.",
        {
            "without a leader": f"sum(clamp_min({without_leader(CHOSEN)}, 0))",
            "{{type}}": 'sum by (type) (max by (tidb_cluster, type) (pd_regions_status{tidb_cluster=~"$cluster", '
            'type=~"(miss|down|pending)-peer-region-count"}))',
        },
    ),
    Panel(
        "Slow score",
        "How slow each store finds its disk, from 1 to 100. At 100 PD moves its leaders away.",
        {"{{member}}": f'max by (tidb_cluster, member) (tikv_raftstore_slow_score{{{CHOSEN}type!="network"}})'},
    ),
)
WATCHER = (
    Panel(
        "Gates",
        "The readiness gates of `drillyard verify`.",
        {"{{gate}}": 'drillyard_gate_open{tidb_cluster=~"$cluster"}'},
        states={0: ("closed", RED), 1: ("open", GREEN)},
    ),
    Panel(
        "Incidents and faults",
        "Open incidents, and faults that were added on purpose.",
        {
            "{{cause}} {{member}}": 'drillyard_incident_open{tidb_cluster=~"$cluster"}',
            "fault: {{kind}} {{member}}": 'drillyard_fault_active{tidb_cluster=~"$cluster"}',
        },
        states={1: ("open", ORANGE)},
    ),
    Panel(
        "Outage",
        "Time in which no write succeeded, since watching began.",
        {"{{deployment}}": 'drillyard_data_path_down_seconds_total{tidb_cluster=~"$cluster"}'},
        unit="s",
    ),
)
ANNOTATIONS = (
    Annotation("Incidents", 'drillyard_incident_open{tidb_cluster=~"$cluster"}', "{{cause}} {{member}}", RED),
    Annotation("Faults", 'drillyard_fault_active{tidb_cluster=~"$cluster"}', "fault: {{kind}} {{member}}", ORANGE),
)
