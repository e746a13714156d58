"""Evaluates the alert rules and dashboard panels with `promtool`, on the metric formats of 8.1 and 8.5.5."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from drillyard.model.deployment import TiFlashStore
from drillyard.monitoring.panels import CLUSTER_PANELS
from drillyard.monitoring.rules import alert_rules

SCRIPT = Path(__file__).parents[2] / "scripts" / "prometheus"
PANELS = {panel.title: next(iter(panel.queries.values())) for panel in CLUSTER_PANELS}
LOST = {"MemberDown", "RegionsWithoutLeader"}
CASES = {  # (leader count per scraped store, or None if it is down; expected alerts), with 6 regions
    "healthy": ((2, 2, 2), set()),
    "one store lost": ((3, 3, None), {"MemberDown"}),
    "two stores lost": ((0, None, None), LOST),
    "two stores lost, and the leaders hibernate": ((6, None, None), LOST),
    "all stores lost": ((None, None, None), LOST),
    "stores cut from each other": ((1, 0, 0), {"RegionsWithoutLeader"}),
    "a store that is not scraped": ((2, 2), {"StoreNotScraped"}),
}
Series = dict[str, object]


def series_of(release: str, leaders: tuple[int | None, ...], tiflash: int = 0, engine: str = "tiflash") -> Series:
    series: Series = {'up{job="pd"}': 1, 'etcd_server_is_leader{job="pd"}': 1}
    for kind, each in {"store_up_count": 1, "store_serving_count": 1, "leader_count": 2, "region_count": 6}.items():
        for pd in ("pd0", "pd1"):  # both export the metric just after a leader change
            labels = f'instance="{pd}", type="{kind}"'
            on_tiflash = 0 if kind == "leader_count" else tiflash * each
            if release == "8.1":
                series[f"pd_cluster_status{{{labels}}}"] = 3 * each + on_tiflash
                series[f'pd_scheduler_store_status{{{labels}, store="90"}}'] = on_tiflash
            else:
                series[f'pd_cluster_status{{{labels}, engine="{engine}", store="90"}}'] = on_tiflash
                series |= {f'pd_cluster_status{{{labels}, engine="tikv", store="{n}"}}': each for n in range(3)}
    for number, led in enumerate(leaders):
        labels = f'job="tikv", member="tikv{number}"'
        series[f"up{{{labels}}}"] = int(led is not None)
        if led is not None:
            for kind, count in (("leader", led), ("region", 6)):
                series[f'tikv_raftstore_region_count{{{labels}, type="{kind}"}}'] = count
    return series


def scenario(name: str, series: Series, wanted: dict[str, dict[str, int]]) -> dict[str, object]:
    """Build a promtool test case. `wanted` maps each query to the expected value per label set after one minute."""
    return {
        "name": name,
        "interval": "5s",
        "input_series": [
            {"series": one.replace("{", '{tidb_cluster="c", '), "values": f"{value}x20"}
            for one, value in series.items()
        ],
        "promql_expr_test": [
            {
                "expr": query.replace("$cluster", "c").replace("$__rate_interval", "20s"),
                "eval_time": "1m",
                "exp_samples": [{"labels": labels, "value": value} for labels, value in samples.items()],
            }
            for query, samples in wanted.items()
        ],
    }


def firing(names: set[str]) -> dict[str, dict[str, int]]:
    return {'group by (alertname) (ALERTS{alertstate="firing"})': {f'{{alertname="{name}"}}': 1 for name in names}}


@pytest.mark.parametrize("release", ["8.1", "8.5.5"])
def test_rules_and_panels_mean_the_same(release: str, tmp_path: Path) -> None:
    tests = [scenario(name, series_of(release, leaders), firing(alerts)) for name, (leaders, alerts) in CASES.items()]
    tests.append(scenario("no PD answers", {'up{job="pd"}': 0}, firing({"MemberDown", "PdWithoutLeader"})))
    for severity, alert in (("critical", "CriticalFinding"), ("warning", "WarningFinding")):
        finding = f'drillyard_finding_open{{cause="slow-disk", severity="{severity}", subject="tikv0"}}'
        tests.append(scenario(alert, {finding: 1}, firing({alert})))
    series = series_of(release, (1, 0, 0))
    for kind in ("kv_get", "kv_batch_get_command", "kv_batch_get", "check_leader"):
        series[f'tikv_grpc_msg_duration_seconds_count{{type="{kind}"}}'] = "0+5"
    scores = {"": 7} if release == "8.1" else {', type="raft"': 7, ', type="kvdb"': 1, ', type="network"': 50}
    series |= {f'tikv_raftstore_slow_score{{member="tikv0"{kind}}}': score for kind, score in scores.items()}
    panels = {
        PANELS["Stores by state"]: {'{state="up", type="store_up_count"}': 3},
        PANELS["Unhealthy regions"]: {"{}": 5},
        f"round({PANELS['Requests']})": {'{request="kv_get"}': 2, '{request="kv_batch_get"}': 1},
        PANELS["Slow score"]: {'{member="tikv0", tidb_cluster="c"}': 7},
    }
    tests.append(scenario("panels", series, panels))
    check_rules(tmp_path, alert_rules(5), tests)


@pytest.mark.parametrize(("release", "engine"), [("8.1", ""), ("8.5.5", "tiflash"), ("8.5.5", "tikv")])
def test_tiflash_changes_no_alert(release: str, engine: str, tmp_path: Path) -> None:
    tests = [
        scenario(name, series_of(release, led, 1, engine), firing(alerts)) for name, (led, alerts) in CASES.items()
    ]
    known = [TiFlashStore("tiflash-90", "flash:3930", "Up")] if engine != "tiflash" else []
    check_rules(tmp_path, alert_rules(5, known), tests)


def check_rules(tmp_path: Path, rules: str, tests: list[dict[str, object]]) -> None:
    (tmp_path / "rules.yaml").write_text(rules)
    (tmp_path / "test.yaml").write_text(
        json.dumps({"rule_files": ["rules.yaml"], "evaluation_interval": "5s", "tests": tests})
    )
    prometheus = Path(subprocess.run([SCRIPT], capture_output=True, text=True, check=True).stdout.strip())
    command = [prometheus.with_name("promtool"), "test", "rules", "test.yaml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
