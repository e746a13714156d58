"""Generates Grafana provisioning files: a data source, a dashboard provider and the cluster dashboard.

The files belong in Grafana's provisioning directory, and GF_PATHS_PROVISIONING must point to that directory. The
dashboard works with any Prometheus data source and can also be imported manually.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from string import ascii_uppercase
from typing import Any

from drillyard.monitoring.panels import ANNOTATIONS, Annotation, Panel

Json = dict[str, Any]

COLUMNS, WIDTH, HEIGHT = 24, 8, 8  # columns in Grafana's grid, and the size of a panel in grid units
DATA_SOURCE: Mapping[str, str] = {"type": "prometheus", "uid": "${datasource}"}
CLUSTER_NAMES_QUERY = "label_values(up, tidb_cluster)"


def provisioning_files(prometheus: str, interval_s: int, panels: Sequence[Panel]) -> dict[str, str]:
    """Return the contents of the provisioning files, keyed by relative path.

    `prometheus` is the URL that Grafana uses to reach Prometheus.
    """
    source = {
        "name": "Prometheus",
        "uid": "drillyard-prometheus",
        "type": "prometheus",
        "access": "proxy",
        "url": prometheus,
        "jsonData": {"timeInterval": f"{interval_s}s"},
    }
    provider = {
        "name": "drillyard",
        "folder": "Drillyard",
        "type": "file",
        "options": {"path": "$GF_PATHS_PROVISIONING/dashboards"},
    }
    return {
        "datasources/drillyard.yaml": _to_json({"apiVersion": 1, "datasources": [source]}),
        "dashboards/drillyard.yaml": _to_json({"apiVersion": 1, "providers": [provider]}),
        "dashboards/drillyard-cluster.json": _to_json(build_dashboard(panels)),
    }


def build_dashboard(panels: Sequence[Panel]) -> Json:
    return {
        "uid": "drillyard-cluster",
        "title": "TiKV cluster",
        "tags": ["drillyard", "tikv"],
        "schemaVersion": 39,
        "refresh": "5s",
        "time": {"from": "now-15m", "to": "now"},
        "graphTooltip": 1,  # share the crosshair between panels
        "templating": {"list": [_data_source_variable(), _cluster_variable()]},
        "annotations": {"list": [_build_annotation(annotation) for annotation in ANNOTATIONS]},
        "panels": [_build_panel(number, panel) for number, panel in enumerate(panels)],
    }


def _data_source_variable() -> Json:
    return {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}


def _cluster_variable() -> Json:
    return {
        "name": "cluster",
        "label": "Cluster",
        "type": "query",
        "datasource": DATA_SOURCE,
        "query": {"query": CLUSTER_NAMES_QUERY, "refId": "cluster"},
        "refresh": 2,  # refresh when the time range changes
        "includeAll": True,
        "allValue": ".*",  # also matches targets without a tidb_cluster label
        "current": {"text": "All", "value": "$__all"},
    }


def _build_annotation(annotation: Annotation) -> Json:
    return {
        "name": annotation.name,
        "datasource": DATA_SOURCE,
        "enable": True,
        "iconColor": annotation.color,
        "expr": annotation.query,
        "step": "5s",  # the default of one minute hides short events
        "titleFormat": annotation.title,
    }


def _build_panel(number: int, panel: Panel) -> Json:
    row, column = divmod(number * WIDTH, COLUMNS)
    return {
        "id": number + 1,
        "title": panel.title,
        "description": panel.about,
        "datasource": DATA_SOURCE,
        "gridPos": {"x": column, "y": row * HEIGHT, "w": WIDTH, "h": HEIGHT},
        "targets": [
            {"refId": letter, "expr": query, "legendFormat": name}
            for letter, (name, query) in zip(ascii_uppercase, panel.queries.items(), strict=False)
        ],
        **(_state_timeline_options(panel) if panel.states else _time_series_options(panel)),
    }


def _time_series_options(panel: Panel) -> Json:
    return {
        "type": "timeseries",
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0, "custom": {"fillOpacity": 10}}},
        "options": {"tooltip": {"mode": "multi", "sort": "desc"}},
    }


def _state_timeline_options(panel: Panel) -> Json:
    names = {str(value): {"text": name, "color": color} for value, (name, color) in panel.states.items()}
    return {
        "type": "state-timeline",
        # Use fixed colours, because Grafana draws no legend for the default continuous colour scale.
        "fieldConfig": {"defaults": {"color": {"mode": "fixed"}, "mappings": [{"type": "value", "options": names}]}},
        "options": {"showValue": "auto", "legend": {"showLegend": True, "displayMode": "list", "placement": "bottom"}},
    }


def _to_json(document: Json) -> str:
    """Serialise a document as JSON, which is also valid YAML."""
    return json.dumps(document, indent=2) + "\n"
