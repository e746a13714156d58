"""A TCP forwarder that behaves like `ssh -L`: it accepts every connection, and closes it if the far end refuses."""

import select
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

from drillyard.clients.calls import split_address


@contextmanager
def tunnel(address):
    """Yield a loopback port that is forwarded to `address`."""

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection(split_address(address)) as far:
                other = {self.request: far, far: self.request}
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(data)

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads, request_queue_size = True, 128

    with Server(("127.0.0.1", 0), Forwarder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
