"""Send incidents and findings to Prometheus Alertmanager.

An alert is sent when it opens, and is resent every `REFRESH_S` seconds until Alertmanager has been told that it
closed. The labels and start time never change, so Alertmanager sees a single alert. If the watcher dies, the alert
expires `EXPIRY_S` seconds after it was last sent. Failed deliveries are retried, and a repeated error is reported
only once.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from types import TracebackType

from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.system.waiting import Clock
from drillyard.watch.alerts import AlertEvent, alert_events, alert_source, api_alert
from drillyard.watch.finding_tracker import FindingEvent, FindingsUpdate
from drillyard.watch.receiver import AlertReceiver, DeliveryFailed
from drillyard.watch.watcher import Health

PATH = "/api/v2/alerts"
REFRESH_S = 30.0
EXPIRY_S = 4 * REFRESH_S
PAUSE_S = 1.0  # delay before retrying a failed delivery


class Alertmanager:
    """Async context manager that sends alerts in the background. On exit, it retries undelivered alerts once."""

    def __init__(self, receiver: AlertReceiver, deployment: str, complain: Callable[[str], None]) -> None:
        self._receiver = replace(receiver, path=receiver.path.partition("?")[0].rstrip("/") + PATH)
        self._deployment = deployment
        self._report_error = complain
        self._clock = Clock()
        # The latest event for each alert. An entry is removed once its closing event has been delivered.
        self._latest: dict[str, AlertEvent] = {}
        self._has_undelivered = asyncio.Event()  # set while there are undelivered events
        self._failure = ""
        self._sender_task: asyncio.Task[None]

    async def __aenter__(self) -> Alertmanager:
        self._sender_task = asyncio.create_task(self._send_all())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._sender_task.cancel()
        await asyncio.wait([self._sender_task])
        if self._has_undelivered.is_set():
            await self._send()

    def on_change(self, change: IncidentEvent | Health | FindingsUpdate) -> None:
        """Queue any alerts for delivery, without blocking."""
        for event in alert_events(change):
            self._latest[alert_source(event).key] = event
            self._has_undelivered.set()
        if isinstance(change, FindingsUpdate):  # the next refresh carries the latest measurement and fix
            self._latest |= {tracked.key: FindingEvent(IncidentChange.OPENED, tracked) for tracked in change.open}

    async def _send_all(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_S):
                    await self._has_undelivered.wait()
            if self._latest and not await self._send():
                await asyncio.sleep(PAUSE_S)

    async def _send(self) -> bool:
        events = dict(self._latest)
        expires = self._clock.now() + EXPIRY_S
        try:
            await self._receiver.post([api_alert(event, self._deployment, expires) for event in events.values()])
        except DeliveryFailed as refused:
            self._has_undelivered.set()
            if refused.why != self._failure:
                self._report_error(
                    f"alertmanager: {len(events)} {'incident' if len(events) == 1 else 'incidents'} not "
                    f"delivered yet: {refused.why}"
                )
            self._failure = refused.why
            return False
        self._failure = ""
        if events == self._latest:
            self._has_undelivered.clear()
        for key, event in events.items():
            if event.change is IncidentChange.CLOSED and self._latest[key] is event:
                del self._latest[key]
        return True
