"""Slow disk fault: adds a delay to each fsync. The delay is set over HTTP (PUT `controls.SYNCS`).

The delay expires after its TTL, so the fault is cleaned up even if the injecting process dies. Setting a new delay
triggers one fsync to measure the delay's effect, because an idle member would not sync at all.
"""

from __future__ import annotations

import asyncio

from msgspec import ValidationError, convert

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response, json_response
from drillyard.emulator.host.storage import Batch, Storage
from drillyard.emulator.host.sync_delay_request import SyncDelayRequest
from drillyard.inputs.documents import parse_json
from drillyard.system import environment


class _TimedSync:
    def __init__(self, storage: Storage) -> None:
        self._began = environment.monotonic()
        self._ended: float | None = None
        storage.write(Batch())
        storage.when_durable(self._on_durable)

    def _on_durable(self) -> None:
        self._ended = environment.monotonic()

    @property
    def elapsed_ms(self) -> float:
        """The duration of the sync, or the time elapsed so far if it is still running."""
        return ((self._ended or environment.monotonic()) - self._began) * 1000


class SyncDelayController:
    """Controls the fsync delay of one member."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._delay_ms = 0.0
        self._timed: _TimedSync | None = None
        self._timer: asyncio.TimerHandle | None = None

    def set_delay(self, delay: SyncDelayRequest) -> None:
        """Replace the current delay and restart its TTL."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if delay.delay_ms:
            self._timer = asyncio.get_running_loop().call_later(delay.ttl_s, self.set_delay, SyncDelayRequest(0))
        if delay.delay_ms != self._delay_ms:
            self._delay_ms = delay.delay_ms
            self._storage.delay_syncs(delay.delay_ms / 1000)
            self._timed = _TimedSync(self._storage) if delay.delay_ms else None

    async def handle_request(self, request: HttpRequest) -> HttpResponse:
        """Set the delay on PUT, and respond with the configured and measured delay."""
        if request.method == "PUT":
            try:
                delay = convert(parse_json(request.body, "the body", endless=True), SyncDelayRequest)
            except (ValueError, ValidationError) as error:
                return error_response(str(error), 400)
            if environment.now() > delay.not_after:
                return error_response("the request has expired: not_after is in the past", 409)
            self.set_delay(delay)
        return json_response(
            {"delay_ms": self._delay_ms, "measured_ms": self._timed.elapsed_ms if self._timed else 0.0}
        )
