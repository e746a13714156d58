"""Tests for the Grafana dashboard and its provisioning files."""

from __future__ import annotations

import json

from drillyard.monitoring.grafana import COLUMNS, build_dashboard, provisioning_files
from drillyard.monitoring.panels import ANNOTATIONS, CLUSTER_PANELS, WATCHER_PANELS, Panel


def test_every_query_filters_by_selected_clusters() -> None:
    queries = [query for panel in (*CLUSTER_PANELS, *WATCHER_PANELS) for query in panel.queries.values()]
    queries += [annotation.query for annotation in ANNOTATIONS]
    assert [query for query in queries if not 0 < query.count('{tidb_cluster=~"$cluster"') == query.count("{")] == []


def test_panel_renders_as_time_series_or_state_timeline() -> None:
    lines = Panel("Space", "Bytes.", {"a": "x", "{{member}}": "y"}, unit="bytes")
    states = Panel("Members", "Who answers.", {"{{member}}": "up"}, states={1: ("up", "green")})
    first, second = build_dashboard([lines, states])["panels"]
    assert [(each["refId"], each["legendFormat"], each["expr"]) for each in first["targets"]] == [
        ("A", "a", "x"),
        ("B", "{{member}}", "y"),
    ]
    assert (first["type"], first["fieldConfig"]["defaults"]["unit"]) == ("timeseries", "bytes")
    assert second["fieldConfig"]["defaults"]["color"] == {"mode": "fixed"}, "Grafana shows no legend otherwise"
    (mapping,) = second["fieldConfig"]["defaults"]["mappings"]
    assert (second["type"], mapping["options"]) == ("state-timeline", {"1": {"text": "up", "color": "green"}})


def test_panels_have_unique_positions() -> None:
    panels = build_dashboard([*CLUSTER_PANELS, *WATCHER_PANELS])["panels"]
    places = [(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in panels]
    assert len(set(places)) == len({panel["id"] for panel in panels}) == len(CLUSTER_PANELS) + len(WATCHER_PANELS)
    assert all(panel["gridPos"]["x"] + panel["gridPos"]["w"] <= COLUMNS for panel in panels)


def test_data_source_uses_given_prometheus_url() -> None:
    made = provisioning_files("http://prometheus:9090", 15, CLUSTER_PANELS)
    (source,) = json.loads(made["datasources/drillyard.yaml"])["datasources"]
    assert (source["url"], source["jsonData"]) == ("http://prometheus:9090", {"timeInterval": "15s"})
