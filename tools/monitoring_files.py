"""Generate the Prometheus and Grafana configuration in subjects/tikv/monitoring for the Docker Compose cluster."""

from __future__ import annotations

from pathlib import Path

from drillyard.monitoring import grafana
from drillyard.monitoring.panels import CLUSTER_PANELS
from drillyard.monitoring.rules import alert_rules
from drillyard.monitoring.scraping import METRICS_ENDPOINT, scrape_config
from drillyard.runtimes.compose.compose_file import container_topology, default_topology

FOLDER = Path("subjects/tikv/monitoring")
PROJECT = "tikv"  # Compose names the project after the directory that contains the Compose file
INTERVAL_S = 5


def files() -> dict[Path, str]:
    topology = container_topology(default_topology())
    targets = {
        role: {member.name: f"{member.host}:{member.ports[purpose]}" for member in topology.of_role(role)}
        for role, purpose in METRICS_ENDPOINT.items()
    }
    provisioning = grafana.provisioning_files("http://prometheus:9090", INTERVAL_S, CLUSTER_PANELS)
    return {
        FOLDER / "prometheus" / "prometheus.yml": scrape_config(PROJECT, targets, INTERVAL_S, rules="rules.yaml"),
        FOLDER / "prometheus" / "rules.yaml": alert_rules(INTERVAL_S, needs_adopt=True),
        **{FOLDER / "grafana" / path: text for path, text in provisioning.items()},
    }
