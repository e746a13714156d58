"""Tests of how `drillyard watch` publishes incidents to a webhook and as Prometheus metrics."""

from __future__ import annotations

import os
import signal
import socket
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from drillyard.cli import exit_codes
from tests.support.alert_receiver import Alerts, receive_alerts
from tests.support.shell import PATIENCE_S, Shell


@pytest.fixture
def receiver() -> Iterator[tuple[str, Alerts]]:
    with receive_alerts() as running:
        yield running


def next_alert(alerts: Alerts, name: str) -> dict[str, Any]:
    """Return the next alert called `name`, skipping unrelated alerts caused by a busy machine."""
    while True:
        alert = alerts.get(timeout=PATIENCE_S)
        if alert["labels"]["alertname"] == name:
            return alert


def test_incidents_go_to_a_webhook_and_to_prometheus(drillyard: Shell, receiver: tuple[str, Alerts]) -> None:
    url, alerts = receiver
    assert drillyard("up", "--topology", str(drillyard.topology())).code == exit_codes.OK
    watching = drillyard.begin("watch", "--webhook", url, "--metrics", "0")
    assert watching.stdout is not None
    assert watching.stderr is not None
    metrics = watching.stderr.readline().removeprefix("metrics: ").strip()
    # on a busy machine, other lines may come first
    assert any(line.endswith("  healthy\n") for line in watching.stdout)
    assert 'drillyard_gate_open{deployment="default",gate="processes"} 1' in scrape_lines(metrics)
    drillyard("kill", "tikv1")
    firing = next_alert(alerts, "store-down")
    assert 'drillyard_incident_open{deployment="default",cause="store-down",member="tikv1"} 1' in scrape_lines(metrics)
    drillyard("start", "tikv1")
    resolved = next_alert(alerts, "store-down")
    assert (firing["status"], resolved["status"]) == ("firing", "resolved")
    assert firing["labels"] == resolved["labels"]
    assert firing["labels"]["member"] == "tikv1"
    watching.send_signal(signal.SIGINT)
    _, errors = watching.communicate(timeout=PATIENCE_S)
    assert (watching.returncode, errors) == (exit_codes.INTERRUPTED, "")


def scrape_lines(address: str) -> list[str]:
    with urllib.request.urlopen(address, timeout=PATIENCE_S) as answer:
        return answer.read().decode().splitlines()


def test_a_port_that_is_taken_is_refused(drillyard: Shell) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ran = drillyard("watch", "--metrics", str(port))
    assert ran.code == exit_codes.COULD_NOT_START
    assert f"port {port} is in use by pid {os.getpid()} (" in ran.err
    assert "fix: use another port" in ran.err


def test_non_http_webhook_url_is_rejected(drillyard: Shell) -> None:
    ran = drillyard("watch", "--webhook", "ftp://127.0.0.1/alerts")
    assert ran.code == exit_codes.BAD_INPUT
    assert "must begin with http:// or https://" in ran.err
