"""Alert rules for Prometheus, beside those that the makers of TiKV and PD publish. Pure."""

from __future__ import annotations

import json
from dataclasses import dataclass

from drillyard.monitoring.queries import counted_by_pd, counted_by_stores, without_leader

SCRAPES = 3  # an alert fires when its expression has held for so many
ELECTION_S = 30  # real stores elect within 20 s, and count their leaders every 10 s
VERIFY = "run `drillyard verify --name {{ $labels.tidb_cluster }}`: it names the cause and its fix"
ADOPT = "run `drillyard adopt {{ $labels.tidb_cluster }} --name {{ $labels.tidb_cluster }}` once, then "
NOT_SCRAPED = counted_by_pd("store_(serving|preparing)_count") + ' > count by (tidb_cluster) (up{job="tikv"})'
# Then some region has no quorum. Its leader on a real store stays one for minutes, if the region sleeps.
HALF_LOST = f"({counted_by_pd('region_count')} > 0) >= 2 * {counted_by_stores('region')}"


@dataclass(frozen=True, slots=True)
class AlertRule:
    name: str
    severity: str  # as in the messages of `drillyard watch --webhook`
    expression: str
    summary: str
    longer_s: int = 0  # that the expression must hold
    fix: str = VERIFY


RULES = (
    AlertRule("MemberDown", "warning", 'up{job=~"pd|tikv"} == 0', "{{ $labels.member }} does not answer"),
    AlertRule(
        "PdWithoutLeader",
        "critical",
        'count by (tidb_cluster) (up{job="pd"}) unless on (tidb_cluster) etcd_server_is_leader == 1',
        "no member of PD leads",
    ),
    AlertRule(
        "RegionsWithoutLeader",
        "critical",
        f"({without_leader()} > 0 or {HALF_LOST}) unless ({NOT_SCRAPED})",
        "regions have no leader or no quorum",
        ELECTION_S,
    ),
    AlertRule(
        "StoreNotScraped",
        "warning",
        NOT_SCRAPED,
        "PD knows more stores than Prometheus, so regions without a leader are not noticed",
        fix="run `drillyard render prometheus --name {{ $labels.tidb_cluster }}`, and give Prometheus its output",
    ),
    AlertRule("WritesFail", "critical", 'drillyard_gate_open{gate="data-path"} == 0', "a write did not succeed"),
)


def alert_rules(interval_s: int, *, needs_adopt: bool = False) -> str:
    """A rule file; `interval_s` is the time between two scrapes. `needs_adopt`: plain Compose runs the cluster."""
    rules = [
        {
            "alert": rule.name,
            "expr": rule.expression,
            "for": f"{SCRAPES * interval_s + rule.longer_s}s",
            "labels": {"severity": rule.severity},
            "annotations": {
                "summary": rule.summary,
                "fix": ADOPT + rule.fix if needs_adopt else rule.fix,
            },
        }
        for rule in RULES
    ]
    return json.dumps({"groups": [{"name": "drillyard", "rules": rules}]}, indent=2) + "\n"
