"""An HTTP server that receives alerts, as a webhook or as Alertmanager."""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from typing import Any

from tests.support.http_servers import LoopbackServer

Alerts = queue.Queue[dict[str, Any]]


@contextmanager
def receive_alerts() -> Iterator[tuple[str, Alerts]]:
    """Run the server, and yield its URL and a queue of the alerts that it receives."""
    alerts: Alerts = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            for alert in body if self.path.endswith("/api/v2/alerts") else body["alerts"]:
                alerts.put(alert)
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with LoopbackServer(Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/alerts", alerts
        finally:
            server.shutdown()
            thread.join()
