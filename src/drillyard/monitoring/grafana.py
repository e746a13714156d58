"""Files for Grafana's provisioning: a data source, a folder of dashboards, and the dashboard of a cluster. Pure.

Rules: the files go into Grafana's provisioning folder, which the variable GF_PATHS_PROVISIONING names to Grafana too.
The dashboard works with any data source of the type Prometheus, and can be imported by hand.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from string import ascii_uppercase
from typing import Any

from drillyard.monitoring.panels import ANNOTATIONS, Annotation, Panel

Json = dict[str, Any]

COLUMNS, WIDTH, HEIGHT = 24, 8, 8  # of Grafana's grid, and of a panel
DATA_SOURCE: Mapping[str, str] = {"type": "prometheus", "uid": "${datasource}"}
CLUSTERS = "label_values(up, tidb_cluster)"


def files(prometheus: str, interval_s: int, panels: Sequence[Panel]) -> dict[str, str]:
    """By path in the provisioning folder. `prometheus` is the URL at which Grafana reaches it."""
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
        "datasources/drillyard.yaml": _text({"apiVersion": 1, "datasources": [source]}),
        "dashboards/drillyard.yaml": _text({"apiVersion": 1, "providers": [provider]}),
        "dashboards/drillyard-cluster.json": _text(dashboard(panels)),
    }


def dashboard(panels: Sequence[Panel]) -> Json:
    return {
        "uid": "drillyard-cluster",
        "title": "TiKV cluster",
        "tags": ["drillyard", "tikv"],
        "schemaVersion": 39,
        "refresh": "5s",
        "time": {"from": "now-15m", "to": "now"},
        "graphTooltip": 1,  # one cross for all panels
        "templating": {"list": [_data_sources(), _clusters()]},
        "annotations": {"list": [_annotation(each) for each in ANNOTATIONS]},
        "panels": [_panel(number, panel) for number, panel in enumerate(panels)],
    }


def _data_sources() -> Json:
    return {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}


def _clusters() -> Json:
    return {
        "name": "cluster",
        "label": "Cluster",
        "type": "query",
        "datasource": DATA_SOURCE,
        "query": {"query": CLUSTERS, "refId": "cluster"},
        "refresh": 2,  # whenever the time changes
        "includeAll": True,
        "allValue": ".*",  # also members whose scrape gives no such label
        "current": {"text": "All", "value": "$__all"},
    }


def _annotation(annotation: Annotation) -> Json:
    return {
        "name": annotation.name,
        "datasource": DATA_SOURCE,
        "enable": True,
        "iconColor": annotation.color,
        "expr": annotation.query,
        "step": "5s",  # otherwise a minute, which hides short ones
        "titleFormat": annotation.title,
    }


def _panel(number: int, panel: Panel) -> Json:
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
        **(_states(panel) if panel.states else _lines(panel)),
    }


def _lines(panel: Panel) -> Json:
    return {
        "type": "timeseries",
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0, "custom": {"fillOpacity": 10}}},
        "options": {"tooltip": {"mode": "multi", "sort": "desc"}},
    }


def _states(panel: Panel) -> Json:
    names = {str(value): {"text": name, "color": color} for value, (name, color) in panel.states.items()}
    return {
        "type": "state-timeline",
        # With the default, a continuous scale of colors, Grafana draws no legend.
        "fieldConfig": {"defaults": {"color": {"mode": "fixed"}, "mappings": [{"type": "value", "options": names}]}},
        "options": {"showValue": "auto", "legend": {"showLegend": True, "displayMode": "list", "placement": "bottom"}},
    }


def _text(document: Json) -> str:
    """JSON, which is YAML too."""
    return json.dumps(document, indent=2) + "\n"
