"""Tests that the container health check ignores the proxy variables that Docker passes to containers."""

from __future__ import annotations

import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler

import pytest

from drillyard.model.topology import Role
from drillyard.runtimes.compose.compose_file import health_check
from tests.support.http_servers import LoopbackServer


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == "/pd/api/v1/ping" else 503)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.mark.parametrize(("path", "code"), [("/pd/api/v1/ping", 0), ("/pd/api/v1/stores", 22)])
def test_proxy_variables_are_ignored(path, code):
    with LoopbackServer(_Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        command = health_check(Role.PD).replace(
            "localhost:2379/pd/api/v1/ping", f"127.0.0.1:{server.server_port}{path}"
        )
        proxies = dict.fromkeys(("http_proxy", "all_proxy", "ALL_PROXY"), "http://127.0.0.1:9")
        ended = subprocess.run(["sh", "-c", command], env=os.environ | proxies, capture_output=True, check=False)
        server.shutdown()
    assert ended.returncode == code, ended.stderr
