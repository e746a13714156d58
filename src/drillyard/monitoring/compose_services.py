"""The Prometheus and Grafana services that monitor a Docker Compose cluster, and their configuration files."""

from __future__ import annotations

from drillyard.model.topology import Topology
from drillyard.monitoring import grafana
from drillyard.monitoring.panels import CLUSTER_PANELS
from drillyard.monitoring.rules import alert_rules
from drillyard.monitoring.scraping import METRICS_ENDPOINT, scrape_config
from drillyard.runtimes.compose.compose_file import ExtraService, container_topology

PROJECT = "tikv"  # Compose names the project after the directory that contains the Compose file
INTERVAL_S = 5

_PROMETHEUS = """\
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.13.5}
    ports:
      - "127.0.0.1:${PROMETHEUS_PORT:-${PROM_HOST_PORT:-9090}}:9090"
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy; wget -q -T 2 -O /dev/null http://127.0.0.1:9090/-/healthy"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    restart: on-failure
    volumes:
      - prometheus-data:/prometheus"""
_GRAFANA = """\
    image: ${GRAFANA_IMAGE:-grafana/grafana:13.2.4}
    environment:
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/drillyard-cluster.json
      NO_PROXY: prometheus
    ports:
      - "127.0.0.1:${GRAFANA_PORT:-${GRAFANA_HOST_PORT:-3000}}:3000"
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy; wget -q -T 2 -O /dev/null http://127.0.0.1:3000/api/health"]
      interval: 2s
      timeout: 3s
      retries: 30
      start_period: 60s
    restart: on-failure
    volumes:
      - grafana-data:/var/lib/grafana"""


def monitoring_services(asked: Topology) -> tuple[ExtraService, ...]:
    topology = container_topology(asked)
    targets = {
        role: {member.name: member.address(purpose) for member in topology.of_role(role)}
        for role, purpose in METRICS_ENDPOINT.items()
    }
    prometheus_files = {
        "prometheus.yml": scrape_config(PROJECT, targets, INTERVAL_S, rules="rules.yaml"),
        "rules.yaml": alert_rules(INTERVAL_S, needs_adopt=True),
    }
    grafana_files = grafana.provisioning_files("http://prometheus:9090", INTERVAL_S, CLUSTER_PANELS)
    return (
        ExtraService("prometheus", _PROMETHEUS, "/etc/prometheus", prometheus_files),
        ExtraService("grafana", _GRAFANA, "/etc/grafana/provisioning", grafana_files),
    )
