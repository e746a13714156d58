"""Tests for delivering incidents to webhook servers that reject requests, fail or do not respond."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence

import pytest

from drillyard.errors import Misuse
from drillyard.health.incidents import Finding, Incident, IncidentChange, IncidentEvent, Symptom
from drillyard.watch import webhook
from drillyard.watch.receiver import AlertReceiver
from drillyard.watch.webhook import Webhook
from tests.support.ports import free_port


def event(member: str, change: IncidentChange = IncidentChange.OPENED) -> IncidentEvent:
    return IncidentEvent(1.0, change, Incident(Finding(Symptom.STORE_DOWN, "away", member), 1.0, 1.0, is_open=True))


def deliver(events: Sequence[IncidentEvent], statuses: Sequence[int]) -> tuple[list[tuple[str, str]], list[str]]:
    """Send `events` to a fake server, and return the alerts that it received and the reported errors.

    The server responds with `statuses` and then with 200. Status 0 closes the connection without a response.
    """
    received: list[tuple[str, str]] = []
    errors: list[str] = []
    left = list(statuses)

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        size = next(int(line.split(":")[1]) for line in head.splitlines() if line.lower().startswith("content-length"))
        (alert,) = json.loads(await reader.readexactly(size))["alerts"]
        received.append((alert["status"], alert["labels"]["member"]))
        status = left.pop(0) if left else 200
        if status:
            writer.write(f"HTTP/1.1 {status} Some\r\nContent-Length: 0\r\n\r\n".encode())
        writer.close()

    async def scenario() -> None:
        server = await asyncio.start_server(accept, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        async with Webhook(
            AlertReceiver.from_url(f"http://127.0.0.1:{port}/x?token=1"), "default", errors.append
        ) as sender:
            for one in events:
                sender.on_change(one)
        server.close()

    asyncio.run(scenario())
    return received, errors


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhook, "PAUSE_S", 0.01)
    monkeypatch.setattr(webhook, "LEAVE_S", 60.0)


def test_queue_is_flushed_in_order_on_exit() -> None:
    events = [event("tikv0"), event("tikv1"), event("tikv0", IncidentChange.CLOSED)]
    assert deliver(events, []) == ([("firing", "tikv0"), ("firing", "tikv1"), ("resolved", "tikv0")], [])


def test_transient_errors_are_retried() -> None:
    assert deliver([event("tikv0")], [503, 429]) == ([("firing", "tikv0")] * 3, [])


@pytest.mark.parametrize("status", [0, 400, 302])
def test_rejected_or_possibly_delivered_message_is_not_retried(status: int) -> None:
    received, errors = deliver([event("tikv0"), event("tikv1")], [status])
    assert received == [("firing", "tikv0"), ("firing", "tikv1")]
    assert len(errors) == 1
    assert errors[0].startswith("webhook: store-down/tikv0 (opened) was not delivered: 127.0.0.1:")


def test_unreachable_server_is_reported_once_per_message(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhook, "LEAVE_S", 0.3)
    errors: list[str] = []

    async def watch() -> None:
        receiver = AlertReceiver.from_url(f"http://127.0.0.1:{free_port()}")
        async with Webhook(receiver, "default", errors.append) as sender:
            sender.on_change(event("tikv0"))
            sender.on_change(event("tikv1"))
            await asyncio.Event().wait()

    async def interrupted() -> None:
        watching = asyncio.create_task(watch())
        await asyncio.sleep(0)
        watching.cancel()
        await asyncio.wait([watching])
        assert watching.cancelled()

    asyncio.run(interrupted())
    assert [line.split()[1] for line in errors] == ["store-down/tikv0", "store-down/tikv1"]
    assert all("nothing is listening at 127.0.0.1:" in line for line in errors)


def test_urls() -> None:
    assert AlertReceiver.from_url("http://127.0.0.1:9/a/b?c=d#e") == AlertReceiver(
        "127.0.0.1:9", "/a/b?c=d", is_tls=False
    )
    assert AlertReceiver.from_url("https://hooks.example") == AlertReceiver("hooks.example:443", "/", is_tls=True)
    assert AlertReceiver.from_url("http://[::1]/x") == AlertReceiver("[::1]:80", "/x", is_tls=False)


@pytest.mark.parametrize(
    "url",
    ["", "hooks", "127.0.0.1:80", "ftp://a/b", "file:///etc", "http://", "http://a:x", "http://u:p@a", "http://a/ b"],
)
def test_other_urls_are_refused(url: str) -> None:
    with pytest.raises(Misuse, match="the URL"):
        AlertReceiver.from_url(url)
