"""Prometheus exporter for a watcher. /metrics returns 503 until the first observation has completed.

Active faults are read from the ledger on every request. They are hidden during a trial.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from drillyard.faults import ledger
from drillyard.health.incidents import IncidentEvent
from drillyard.runtimes.home import Home
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.system.http_server import LOOPBACK, Response, ServerRequest, run_http_server
from drillyard.watch.finding_tracker import FindingsUpdate
from drillyard.watch.metrics import CONTENT_TYPE, WatchMetrics
from drillyard.watch.watcher import Health

PATH = "/metrics"


class Exporter:
    def __init__(self, deployment: str, home: Home) -> None:
        self._deployment = deployment
        self._home = home
        self._metrics = WatchMetrics(deployment)

    def on_change(self, change: IncidentEvent | Health | FindingsUpdate) -> None:
        if isinstance(change, Health):
            self._metrics = self._metrics.after_observation(change.at, change.gates)
        elif isinstance(change, FindingsUpdate):
            self._metrics = replace(self._metrics, findings=change.open)
        else:
            self._metrics = self._metrics.after_event(change)

    async def handle_request(self, request: ServerRequest) -> Response:
        if request.target.partition("?")[0] != PATH:
            return _text_response(404, f"the metrics are at {PATH}")
        if request.method not in ("GET", "HEAD"):
            return _text_response(405, f"{PATH} supports only GET and HEAD")
        if self._metrics.observed_at is None:
            return _text_response(503, "the first health check has not finished yet")
        try:
            faults = await asyncio.to_thread(self._active_faults)
        except ledger.LedgerUnusable as error:
            return _text_response(503, str(error))
        return Response(200, self._metrics.render(faults).encode(), CONTENT_TYPE)

    def _active_faults(self) -> list[tuple[str, str]]:
        """Return the active faults as (kind, target) pairs."""
        if not self._home.has_faults or is_in_trial(self._home.directory(self._deployment)):
            return []
        with ledger.opened(self._home.root) as book:
            found = book.open_faults(self._deployment)
        return [(fault.intent.kind, fault.intent.target) for fault in found if fault.since is not None]


@asynccontextmanager
async def serve_metrics(deployment: str, home: Home, port: int) -> AsyncIterator[tuple[Exporter, str]]:
    """Serve metrics for the duration of the block, yielding the exporter and its URL.

    The caller must pass every change from the watcher to the exporter's `on_change`.
    """
    exporter = Exporter(deployment, home)
    async with run_http_server(exporter.handle_request, port) as given:
        yield exporter, f"http://{LOOPBACK}:{given}{PATH}"


def _text_response(status: int, text: str) -> Response:
    return Response(status, f"{text}\n".encode(), "text/plain; charset=utf-8")
