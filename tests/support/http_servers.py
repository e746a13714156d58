"""HTTP servers for tests. The standard ones look up their own host name, which can take 35 s on macOS."""

from __future__ import annotations

from http.server import BaseHTTPRequestHandler, HTTPServer
from socketserver import TCPServer, ThreadingMixIn


class LoopbackServer(HTTPServer):
    def __init__(self, handler: type[BaseHTTPRequestHandler], port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), handler)

    def server_bind(self) -> None:
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()


class ThreadingLoopbackServer(ThreadingMixIn, LoopbackServer):
    daemon_threads = True
