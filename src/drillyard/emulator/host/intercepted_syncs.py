"""Slow disk fault for a real server: the relay delays the calls that `sync_filter` intercepts.

As in an emulated member (see `slow_syncs`), the delay expires after its TTL, and a new delay is measured with one extra
fsync, because an idle server would not sync at all. The relay makes that call itself, under the server's filter.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from drillyard.emulator.host import sync_filter
from drillyard.emulator.host.sync_delay_request import SyncDelayRequest
from drillyard.emulator.host.sync_filter import WaitingSync


@dataclass(slots=True)
class _DelayedSync:
    sync: WaitingSync
    due: float  # on the event loop's clock
    timer: asyncio.TimerHandle


class _TimedSync:
    """An fsync in a thread of its own, because the event loop must stay free to resume it."""

    def __init__(self, directory: Path) -> None:
        self._began = time.monotonic()
        self._ended: float | None = None
        threading.Thread(target=self._sync, args=(directory,), daemon=True).start()

    def _sync(self, directory: Path) -> None:
        try:
            descriptor = os.open(directory, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        finally:
            self._ended = time.monotonic()

    @property
    def elapsed_ms(self) -> float:
        """The duration of the sync, or the time elapsed so far if it is still running."""
        return ((self._ended or time.monotonic()) - self._began) * 1000


class InterceptedSyncs:
    """Resumes each call that arrives at the filter's `listener`, after the current delay."""

    def __init__(self, listener: int, probed_directory: Path) -> None:
        self._listener = listener
        self._probed_directory = probed_directory
        self._loop = asyncio.get_running_loop()
        self._delay_ms = 0.0
        self._delayed: dict[int, _DelayedSync] = {}  # by thread ID
        self._timed: _TimedSync | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._loop.add_reader(listener, self._on_sync)

    def set_delay(self, delay: SyncDelayRequest) -> None:
        """Replace the current delay and restart its TTL. A different delay resumes the calls that are waiting."""
        if self._expiry is not None:
            self._expiry.cancel()
        if delay.delay_ms:
            self._expiry = self._loop.call_later(delay.ttl_s, self.set_delay, SyncDelayRequest(0))
        if delay.delay_ms == self._delay_ms:
            return
        self._delay_ms = delay.delay_ms
        while self._delayed:
            _, delayed = self._delayed.popitem()
            delayed.timer.cancel()
            sync_filter.resume(self._listener, delayed.sync)
        self._timed = _TimedSync(self._probed_directory) if delay.delay_ms else None

    def state(self) -> dict[str, object]:
        return {"delay_ms": self._delay_ms, "measured_ms": self._timed.elapsed_ms if self._timed else 0.0}

    def _on_sync(self) -> None:
        if (sync := sync_filter.receive(self._listener)) is None:
            return
        if not self._delay_ms:
            sync_filter.resume(self._listener, sync)
            return
        due = self._loop.time() + self._delay_ms / 1000
        # After a signal, the thread repeats its call. If the delay began again too, no fsync would ever finish under
        # the `stutter` fault.
        if interrupted := self._delayed.get(sync.thread):
            interrupted.timer.cancel()
            due = interrupted.due
        self._delayed[sync.thread] = _DelayedSync(sync, due, self._loop.call_at(due, self._on_due, sync))

    def _on_due(self, sync: WaitingSync) -> None:
        if sync_filter.resume(self._listener, sync):
            del self._delayed[sync.thread]
