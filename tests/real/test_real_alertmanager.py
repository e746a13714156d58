"""Tests that a real Alertmanager accepts incidents and forwards the same payloads that `watch --webhook` sends."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from drillyard.health.incidents import Finding, Incident, IncidentChange, IncidentEvent, Symptom
from drillyard.system.http_server import Response, ServerRequest, run_http_server
from drillyard.watch import alertmanager
from drillyard.watch.alertmanager import Alertmanager
from drillyard.watch.receiver import AlertReceiver
from drillyard.watch.webhook import Webhook
from tests.support.ports import free_port
from tests.support.waiting import until

SCRIPT = Path(__file__).parents[2] / "scripts" / "prometheus"
PATIENCE_S = 50


@pytest.fixture
def real(tmp_path: Path) -> Iterator[tuple[str, int]]:
    """Start Alertmanager, and yield its URL and the port that it sends each alert to, ungrouped."""
    program = subprocess.run([SCRIPT, "alertmanager"], capture_output=True, text=True, check=True).stdout.strip()
    port, address = free_port(), f"127.0.0.1:{free_port()}"
    config = {
        "route": {"receiver": "test", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"},
        "receivers": [{"name": "test", "webhook_configs": [{"url": f"http://127.0.0.1:{port}/theirs"}]}],
    }
    (tmp_path / "config.yaml").write_text(json.dumps(config))
    command = [
        *("unshare", "--map-root-user", "--mount", "sh", "-c", 'mount --bind "$0" /usr/share && exec "$@"'),
        str(Path(program).parents[1] / "share"),  # its templates have to be in /usr/share
        program,
        f"--config.file={tmp_path / 'config.yaml'}",
        f"--storage.path={tmp_path / 'data'}",
        f"--web.listen-address={address}",
        "--cluster.listen-address=",
    ]
    with (tmp_path / "log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield f"http://{address}", port
        finally:
            process.terminate()


def shape(value: Any) -> Any:
    """Return the JSON structure with each value replaced by its type."""
    if isinstance(value, dict):
        return {name: shape(inner) for name, inner in value.items()}
    return [shape(inner) for inner in value] if isinstance(value, list) else type(value)


def test_receivers_get_the_same_from_us_and_from_alertmanager(
    real: tuple[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alertmanager, "REFRESH_S", 0.2)
    url, port = real
    began = time.time() - 10
    found = Finding(Symptom.STORE_DOWN, "tikv1 is not serving requests", "tikv1")
    opened = IncidentEvent(began, IncidentChange.OPENED, Incident(found, began, began, is_open=True))
    closed = IncidentEvent(began + 5, IncidentChange.CLOSED, Incident(found, began, began + 5, is_open=True))
    messages: dict[str, asyncio.Queue[dict[str, Any]]] = {"/ours": asyncio.Queue(), "/theirs": asyncio.Queue()}

    async def receive(request: ServerRequest) -> Response:
        messages[request.target].put_nowait(json.loads(request.body))
        return Response(200, b"", "text/plain")

    async def scenario() -> None:
        ours = AlertReceiver.from_url(f"http://127.0.0.1:{port}/ours")
        async with (
            run_http_server(receive, port),
            Webhook(ours, "default", pytest.fail) as webhook,
            Alertmanager(
                AlertReceiver.from_url(url), "default", print
            ) as informer,  # prints errors while Alertmanager is starting
        ):
            for event, status in ((opened, "firing"), (closed, "resolved")):
                webhook.on_change(event)
                informer.on_change(event)
                async with asyncio.timeout(PATIENCE_S):
                    sent, received = [await queue.get() for queue in messages.values()]
                assert shape(sent) == shape(received)
                (mine,), (its,) = sent["alerts"], received["alerts"]
                assert (mine["status"], its["status"]) == (status, status)
                for same in ("labels", "annotations"):
                    assert mine[same] == its[same]
                if event is opened:
                    await asyncio.to_thread(wait_for_repetitions, url)
        assert all(queue.empty() for queue in messages.values())

    asyncio.run(scenario())


def wait_for_repetitions(url: str) -> None:
    """Wait until Alertmanager has received the alert three times, and check that it was deduplicated."""
    count = re.compile(r'_alerts_received_total{status="firing",version="v2"} (\d+)')
    until(lambda: any(int(n) >= 3 for n in count.findall(get(f"{url}/metrics"))), timeout_s=PATIENCE_S, interval_s=0.1)
    assert len(json.loads(get(f"{url}/api/v2/alerts"))) == 1


def get(url: str) -> str:
    with urllib.request.urlopen(url, timeout=PATIENCE_S) as answer:
        return str(answer.read(), "utf-8")
