"""Runs a real Prometheus with the output of `render prometheus`.

It must scrape every member, fire the expected alerts and have data for every dashboard query.
"""

from __future__ import annotations

import json
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from real_pd import executable

from drillyard.cli import exit_codes
from drillyard.monitoring.panels import ANNOTATIONS, CLUSTER_PANELS, WATCHER_PANELS
from drillyard.monitoring.queries import leaderless_regions_query
from tests.support.ports import free_port
from tests.support.shell import Shell
from tests.support.tls_files import security, write_certificate
from tests.support.waiting import until

# With TLS, `watch` and a scrape each second, the cluster needs more than one core.
pytestmark = [pytest.mark.timeout(300), pytest.mark.alone]

SCRIPT = Path(__file__).parents[2] / "scripts" / "prometheus"
PATIENCE_S = 90
QUERIES = {  # metrics used by the upstream dashboards and alert rules
    'sum(pd_cluster_status{type=~"store_(up|slow)_count"})': "3",
    'sum(up{job="tikv"})': "3",
    'count(process_start_time_seconds{tidb_cluster="default"})': "6",
}
OF_DASHBOARD = [query for panel in (*CLUSTER_PANELS, *WATCHER_PANELS) for query in panel.queries.values()]
FIRING = 'count(ALERTS{alertname="MemberDown", alertstate="firing", member="tikv1"})'


def options_of(kind: str, directory: Path, topology: Path, request: pytest.FixtureRequest) -> list[str]:
    options = [f"--topology={topology}"]
    if kind == "real":
        options += [
            f"--tikv-binary={request.getfixturevalue('real_tikv')}",
            f"--pd-binary={executable('pd-server-81')}",
        ]
    else:
        write_certificate(directory, "*.elsewhere.test")  # deliberately does not match the scraped address
        topology.write_text(security(directory) + topology.read_text())
    return options


@pytest.fixture(scope="module", params=["emulated-with-tls", "real"])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def prometheus(
    kind: str, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Shell, str]]:
    directory = tmp_path_factory.mktemp("prometheus")
    program = subprocess.run([SCRIPT], capture_output=True, text=True, check=True).stdout.strip()
    yard = Shell(directory / "home")
    address, watched = f"127.0.0.1:{free_port()}", str(free_port())
    try:
        up = yard("up", "--timeout", "100", *options_of(kind, directory, yard.topology(), request))
        assert up.code == exit_codes.OK, up.out + up.err
        config = directory / "prometheus.yaml"
        interval = "5" if kind == "real" else "1"  # also the scrape timeout, and a real store has many series
        options = ("--interval", interval, "--metrics", watched, "--rules", str(directory / "rules.yaml"))
        config.write_text(yard("render", "prometheus", *options).out)
        command = [
            program,
            f"--config.file={config}",
            f"--storage.tsdb.path={directory / 'data'}",
            f"--web.listen-address={address}",
        ]
        with (
            (directory / "log").open("w") as log,
            yard.begin("watch", "--metrics", watched) as watching,
            subprocess.Popen(command, stdout=log, stderr=log) as process,
        ):
            try:
                yield yard, address
            finally:
                process.terminate()
                watching.terminate()
    finally:
        yard.clear()


def ask(address: str, query: str) -> list[Any]:
    url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query})}"
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return list(json.load(answer)["data"]["result"])
    except OSError:  # Prometheus is still starting
        return []


def wait_for(address: str, query: str, wanted: str) -> None:
    def values() -> list[str]:
        return [one["value"][1] for one in ask(address, query)]

    until(lambda: values() == [wanted], lambda: f"{query} is {wanted}, not {values()}", PATIENCE_S, interval_s=0.2)


@pytest.mark.parametrize("query", QUERIES)
def test_prometheus_has_the_figures_of_every_member(prometheus: tuple[Shell, str], query: str) -> None:
    wait_for(prometheus[1], query, QUERIES[query])


def test_a_killed_store_fires_an_alert_and_every_panel_has_data(prometheus: tuple[Shell, str]) -> None:
    yard, address = prometheus
    assert yard("load", "a", "--duration", "1", "--keys", "10").code == exit_codes.OK
    assert yard("fault", "add", "evict-leaders", "tikv0").code == exit_codes.OK
    assert yard("kill", "tikv1").code == exit_codes.OK
    wait_for(address, 'up{member="tikv1"}', "0")
    wait_for(address, FIRING, "1")
    for query in (*OF_DASHBOARD, *(annotation.query for annotation in ANNOTATIONS)):
        asked = query.replace("$cluster", "default").replace("$__rate_interval", "1m")
        found = until(lambda asked=asked: ask(address, asked), f"data for {asked}", PATIENCE_S, interval_s=0.2)
        assert all(one["value"][1] != "NaN" for one in found), asked
    assert yard("start", "tikv1").code == exit_codes.OK
    wait_for(address, 'up{member="tikv1"}', "1")


def test_quorum_alerts_fire_only_when_quorum_is_lost(prometheus: tuple[Shell, str], kind: str) -> None:
    yard, address = prometheus
    regions = 'count(ALERTS{alertname="RegionsWithoutLeader"%s}) or vector(0)'
    assert yard("fault", "heal", "--all").code == exit_codes.OK
    assert yard("verify", "--wait").code == exit_codes.OK
    assert yard("kill", "tikv2").code == exit_codes.OK
    wait_for(address, FIRING.replace("tikv1", "tikv2"), "1")
    wait_for(address, leaderless_regions_query(), "0")
    wait_for(address, regions % "", "0")
    assert yard("kill", "tikv1").code == exit_codes.OK
    wait_for(address, f"{leaderless_regions_query()} > bool 0", "1")
    # accepting a pending alert saves 30 s
    wait_for(address, regions % (', alertstate="firing"' if kind == "real" else ""), "1")
    wait_for(address, "sum(tikv_raftstore_leader_missing)", "0")
    assert yard("start", "tikv1").code == exit_codes.OK
    wait_for(address, regions % "", "0")
    assert yard("down").code == exit_codes.OK
    wait_for(address, 'count(ALERTS{alertname="PdWithoutLeader", alertstate="firing"})', "1")
