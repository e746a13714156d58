"""Deliver incident events to a webhook in order, without blocking the watcher.

Connection failures and temporary HTTP errors are retried for `REPEAT_S`. A request that was sent but got no response
is not retried, because it may have arrived. Each undelivered event is reported once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType

from drillyard.health.incidents import IncidentEvent
from drillyard.system.waiting import Clock, Deadline, poll_until
from drillyard.watch.alerts import webhook_payload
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
        self._queue: asyncio.Queue[IncidentEvent | None] = asyncio.Queue()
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

    def on_change(self, change: IncidentEvent | Health) -> None:
        """Queue an incident event for delivery, without blocking."""
        if isinstance(change, IncidentEvent):
            self._queue.put_nowait(change)

    async def _send_all(self) -> None:
        while (event := await self._queue.get()) is not None:
            is_delivered: bool | None = False
            try:
                is_delivered = await self._deliver(event)
            finally:
                if not is_delivered:
                    self._report_undelivered(event)

    async def _deliver(self, event: IncidentEvent) -> bool | None:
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

    def _report_undelivered(self, event: IncidentEvent) -> None:
        why = self._failure or f"{self._receiver.address} has not responded yet"
        self._report_error(f"webhook: {event.incident.key} ({event.change.value}) was not delivered: {why}")
