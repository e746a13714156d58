"""Send incidents to a web server as they open and close, in their order, while the watcher goes on.

Rules: a message that was not sent or not accepted is repeated for `REPEAT_S`. One that was sent and brought no answer
may have arrived, and is not repeated. A message that is not delivered is reported once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType

from drillyard.health.incidents import IncidentEvent
from drillyard.system.waiting import Clock, Deadline, until
from drillyard.watch.alerts import message
from drillyard.watch.receiver import NotAccepted, Receiver
from drillyard.watch.watcher import Health

REPEAT_S = 30.0
PAUSE_S = 1.0  # between two tries
LEAVE_S = 5.0  # for what is still queued at the end


class Webhook:
    """Use as an async context; its end waits a little for what is still queued."""

    def __init__(self, receiver: Receiver, deployment: str, complain: Callable[[str], None]) -> None:
        self._receiver = receiver
        self._deployment = deployment
        self._complain = complain
        self._queue: asyncio.Queue[IncidentEvent | None] = asyncio.Queue()
        self._sending: asyncio.Task[None]
        self._failure = ""

    async def __aenter__(self) -> Webhook:
        self._sending = asyncio.create_task(self._send_all())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._queue.put_nowait(None)
        await asyncio.wait([self._sending], timeout=LEAVE_S)
        if self._sending.done():
            self._sending.result()
            return
        self._sending.cancel()
        await asyncio.wait([self._sending])
        while not self._queue.empty():
            if (event := self._queue.get_nowait()) is not None:
                self._report(event)

    def on_change(self, change: IncidentEvent | Health) -> None:
        """Returns at once."""
        if isinstance(change, IncidentEvent):
            self._queue.put_nowait(change)

    async def _send_all(self) -> None:
        while (event := await self._queue.get()) is not None:
            is_delivered: bool | None = False
            try:
                is_delivered = await self._deliver(event)
            finally:
                if not is_delivered:
                    self._report(event)

    async def _deliver(self, event: IncidentEvent) -> bool | None:
        body = message(event, self._deployment)
        self._failure = ""

        async def post() -> bool | None:
            """Whether it was accepted; None: try again."""
            try:
                await self._receiver.post(body)
            except NotAccepted as refused:
                self._failure = refused.why
                return None if refused.may_repeat else False
            return True

        return await until(post, Deadline.after(Clock(), REPEAT_S), poll_s=PAUSE_S)

    def _report(self, event: IncidentEvent) -> None:
        why = self._failure or f"{self._receiver.address} has not answered yet"
        self._complain(f"webhook: {event.incident.key} {event.change.value} was not delivered: {why}")
