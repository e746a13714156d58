"""Tests for sending alerts to an Alertmanager that sometimes returns errors."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence

import pytest

from drillyard.health.incidents import Finding, Incident, IncidentChange, IncidentEvent, Symptom
from drillyard.system.http_server import Response, ServerRequest, run_http_server
from drillyard.watch import alertmanager
from drillyard.watch.alertmanager import Alertmanager
from drillyard.watch.receiver import AlertReceiver


def event(member: str, change: IncidentChange = IncidentChange.OPENED) -> IncidentEvent:
    return IncidentEvent(2.0, change, Incident(Finding(Symptom.STORE_DOWN, "away", member), 1.0, 2.0, is_open=True))


def send_events(
    events: Sequence[IncidentEvent], statuses: Sequence[int], wanted: int
) -> tuple[list[list[str]], list[str]]:
    """Send `events` to a fake Alertmanager, and return the first `wanted` requests and the reported errors.

    Each request is a list of member names, with resolved alerts in parentheses. The server responds with `statuses`
    and then with 200. Each successful request triggers the next event.
    """
    requests: list[list[str]] = []
    errors: list[str] = []
    left, coming = list(statuses), list(events)

    async def scenario() -> None:
        is_enough = asyncio.Event()

        async def answer(request: ServerRequest) -> Response:
            assert (request.method, request.target) == ("POST", "/prefix/api/v2/alerts")
            alerts = json.loads(request.body)
            members = [(alert["labels"]["member"], alert["endsAt"] == "1970-01-01T00:00:02.000Z") for alert in alerts]
            requests.append([f"({member})" if is_over else member for member, is_over in members])
            if len(requests) == wanted:
                is_enough.set()
            status = left.pop(0) if left else 200
            if status == 200 and coming:
                informer.on_change(coming.pop(0))
            return Response(status, b"", "text/plain")

        async with run_http_server(answer) as port:
            server = AlertReceiver.from_url(f"http://127.0.0.1:{port}/prefix/")
            async with Alertmanager(server, "default", errors.append) as informer:
                informer.on_change(coming.pop(0))
                await is_enough.wait()

    asyncio.run(scenario())
    return requests[:wanted], errors


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alertmanager, "PAUSE_S", 0.01)


def test_alert_is_resent_until_its_resolution_is_accepted() -> None:
    events = [event("tikv0"), event("tikv1"), event("tikv0", IncidentChange.CLOSED), event("tikv2")]
    requests, errors = send_events(events, [], 4)
    assert requests == [["tikv0"], ["tikv0", "tikv1"], ["(tikv0)", "tikv1"], ["tikv1", "tikv2"]]
    assert errors == []


def test_rejected_request_is_retried_and_reported_once() -> None:
    requests, errors = send_events([event("tikv0")], [503, 503], 3)
    assert requests == [["tikv0"]] * 3
    assert len(errors) == 1
    assert errors[0].endswith(" returned HTTP 503")


def test_open_incident_is_refreshed_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alertmanager, "REFRESH_S", 0.01)
    assert send_events([event("tikv0")], [], 3)[0] == [["tikv0"]] * 3
