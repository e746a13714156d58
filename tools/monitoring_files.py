"""Generate the Prometheus and Grafana configuration in subjects/tikv/monitoring for the Docker Compose cluster."""

from __future__ import annotations

from pathlib import Path

from drillyard.monitoring import grafana
from drillyard.monitoring.panels import CLUSTER
from drillyard.monitoring.rules import alert_rules
from drillyard.monitoring.scraping import PURPOSE, scrape_config
from drillyard.runtimes.compose.compose_file import default_topology, in_containers

FOLDER = Path("subjects/tikv/monitoring")
PROJECT = "tikv"  # Compose names the project after the directory that contains the Compose file
INTERVAL_S = 5


def files() -> dict[Path, str]:
    topology = in_containers(default_topology())
    targets = {
        role: {member.name: f"{member.host}:{member.ports[purpose]}" for member in topology.of_role(role)}
        for role, purpose in PURPOSE.items()
    }
    provisioning = grafana.files("http://prometheus:9090", INTERVAL_S, CLUSTER)
    return {
        FOLDER / "prometheus" / "prometheus.yml": scrape_config(PROJECT, targets, INTERVAL_S, rules="rules.yaml"),
        FOLDER / "prometheus" / "rules.yaml": alert_rules(INTERVAL_S, needs_adopt=True),
        **{FOLDER / "grafana" / path: text for path, text in provisioning.items()},
    }
