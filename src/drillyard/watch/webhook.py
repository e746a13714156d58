"""Deliver incidents and findings to a webhook in order, without blocking the watcher.

Connection failures and temporary HTTP errors are retried for `REPEAT_S`. A request that was sent but got no response
is not retried, because it may have arrived. Each undelivered event is reported once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType

from drillyard.health.incidents import IncidentEvent
from drillyard.system.waiting import Clock, Deadline, poll_until
from drillyard.watch.alerts import AlertEvent, alert_events, alert_source, webhook_payload
from drillyard.watch.finding_tracker import FindingsUpdate
from drillyard.watch.receiver import AlertReceiver, DeliveryFailed
from drillyard.watch.watcher import Health

REPEAT_S = 30.0
PAUSE_S = 1.0  # delay between retries
LEAVE_S = 5.0  # time allowed for draining the queue on exit


class Webhook:
    """Async context manager that delivers events in the background. On exit, it waits briefly for queued events."""

    def __init__(self, receiver: AlertReceiver, deployment: str, complain: Callable[[str], None]) -> None:
        self._receiver = receiver
        self._deployment = deployment
        self._report_error = complain
        self._queue: asyncio.Queue[AlertEvent | None] = asyncio.Queue()
        self._sender_task: asyncio.Task[None]
        self._failure = ""

    async def __aenter__(self) -> Webhook:
        self._sender_task = asyncio.create_task(self._send_all())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._queue.put_nowait(None)
        await asyncio.wait([self._sender_task], timeout=LEAVE_S)
        if self._sender_task.done():
            self._sender_task.result()
            return
        self._sender_task.cancel()
        await asyncio.wait([self._sender_task])
        while not self._queue.empty():
            if (event := self._queue.get_nowait()) is not None:
                self._report_undelivered(event)

    def on_change(self, change: IncidentEvent | Health | FindingsUpdate) -> None:
        """Queue any alerts for delivery, without blocking."""
        for event in alert_events(change):
            self._queue.put_nowait(event)

    async def _send_all(self) -> None:
        while (event := await self._queue.get()) is not None:
            is_delivered: bool | None = False
            try:
                is_delivered = await self._deliver(event)
            finally:
                if not is_delivered:
                    self._report_undelivered(event)

    async def _deliver(self, event: AlertEvent) -> bool | None:
        body = webhook_payload(event, self._deployment)
        self._failure = ""

        async def post() -> bool | None:
            """Return True if the event was delivered, False on a permanent failure, or None to retry."""
            try:
                await self._receiver.post(body)
            except DeliveryFailed as refused:
                self._failure = refused.why
                return None if refused.may_repeat else False
            return True

        return await poll_until(post, Deadline.after(Clock(), REPEAT_S), poll_s=PAUSE_S)

    def _report_undelivered(self, event: AlertEvent) -> None:
        why = self._failure or f"{self._receiver.address} has not responded yet"
        self._report_error(f"webhook: {alert_source(event).key} ({event.change.value}) was not delivered: {why}")
