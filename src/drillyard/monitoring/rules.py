"""Prometheus alert rules that supplement the upstream TiKV and PD rules."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from drillyard.model.deployment import TiFlashStore
from drillyard.monitoring.queries import (
    leaderless_regions_query,
    replicas_on_stores_query,
    store_count_query,
    tikv_count_query,
)

PENDING_SCRAPES = 3  # scrape intervals for which an expression must hold before its alert fires
ELECTION_S = 30  # real stores elect a leader within 20 s and update their leader count every 10 s
VERIFY_HINT = "run `drillyard verify --name {{ $labels.tidb_cluster }}` to see the cause and the fix"
ADOPT_HINT = "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then "
FINDING_SUMMARY = "Drillyard found {{ $labels.cause }}{{ with $labels.subject }} ({{ . }}){{ end }}"


@dataclass(frozen=True, slots=True)
class AlertRule:
    name: str
    severity: str  # same values as in `drillyard watch --webhook` payloads
    expression: str
    summary: str
    longer_s: int = 0  # extra time that the expression must hold before the alert fires
    fix: str = VERIFY_HINT


def list_alert_rules(tiflash: Sequence[TiFlashStore] = ()) -> tuple[AlertRule, ...]:
    """PD's counts include TiFlash, which holds no voters and is not scraped."""
    ids, staying = "|".join(str(one.store_id) for one in tiflash), sum(one.state != "Offline" for one in tiflash)
    serving = tikv_count_query("store_(serving|preparing)_count", ids, str(staying))
    not_scraped = serving + ' > count by (tidb_cluster) (up{job="tikv"})'
    replicas = tikv_count_query("region_count", ids, replicas_on_stores_query(ids) if ids else "0")
    # If half of all replicas are lost, at least one region has lost quorum. Leader counts can miss this, because in
    # real TiKV the leader of a hibernated region takes minutes to step down.
    half_are_lost = f"({replicas} > 0) >= 2 * {store_count_query('region')}"
    return (
        AlertRule("MemberDown", "warning", 'up{job=~"pd|tikv"} == 0', "{{ $labels.member }} is not responding"),
        AlertRule(
            "PdWithoutLeader",
            "critical",
            'count by (tidb_cluster) (up{job="pd"}) unless on (tidb_cluster) etcd_server_is_leader == 1',
            "PD has no leader",
        ),
        AlertRule(
            "RegionsWithoutLeader",
            "critical",
            f"({leaderless_regions_query()} > 0 or {half_are_lost}) unless ({not_scraped})",
            "some regions have no leader or have lost quorum",
            ELECTION_S,
        ),
        AlertRule(
            "StoreNotScraped",
            "warning",
            not_scraped,
            "Prometheus is not scraping every store, so leaderless regions cannot be detected",
            fix="run `drillyard render prometheus --rules FILE --name {{ $labels.tidb_cluster }}`, and load its output "
            "and the rules into Prometheus",
        ),
        AlertRule("WritesFail", "critical", 'drillyard_gate_open{gate="data-path"} == 0', "a probe write failed"),
        AlertRule("CriticalFinding", "critical", 'drillyard_finding_open{severity="critical"} == 1', FINDING_SUMMARY),
        AlertRule("WarningFinding", "warning", 'drillyard_finding_open{severity="warning"} == 1', FINDING_SUMMARY),
    )


def alert_rules(interval_s: int, tiflash: Sequence[TiFlashStore] = (), *, needs_adopt: bool = False) -> str:
    """Return a Prometheus rule file for a scrape interval of `interval_s` seconds.

    Set `needs_adopt` for a cluster started with plain Docker Compose. The advice in each alert then tells the user to
    run `drillyard adopt` first.
    """
    rules = [
        {
            "alert": rule.name,
            "expr": rule.expression,
            "for": f"{PENDING_SCRAPES * interval_s + rule.longer_s}s",
            "labels": {"severity": rule.severity},
            "annotations": {
                "summary": rule.summary,
                "fix": ADOPT_HINT + rule.fix if needs_adopt else rule.fix,
            },
        }
        for rule in list_alert_rules(tiflash)
    ]
    return json.dumps({"groups": [{"name": "drillyard", "rules": rules}]}, indent=2) + "\n"
