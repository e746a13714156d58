"""Serve an ASGI application with uvicorn, on loopback unless a host is given."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable, Iterator
from typing import Any

import uvicorn

from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.system import ports
from drillyard.system.http_server import LOOPBACK
from drillyard.system.waiting import run_shielded


class _Server(uvicorn.Server):
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave signal handling to the CLI command, which cancels the server task."""
        yield


async def serve(app: Any, port: int, on_ready: Callable[[int], object]) -> None:
    """Serve `app` until cancelled.

    Port 0 picks a free port. `on_ready` is called with the port once it is listening.
    """
    with open_listener(port) as listener:
        on_ready(listener.getsockname()[1])
        await serve_listener(app, listener)


def open_listener(port: int, host: str = LOOPBACK) -> socket.socket:
    unknown_host = Misuse(f"cannot listen on {short_repr(host)}", f"use an address of this machine, such as {LOOPBACK}")
    if not host or not host.isascii():  # an empty one, as from an unset variable, would mean every address
        raise unknown_host
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        if host != LOOPBACK and error.errno not in (errno.EADDRINUSE, errno.EACCES):
            raise unknown_host from error
        raise ports.listen_error(port, error) from error


async def serve_listener(app: Any, listener: socket.socket, **settings: Any) -> None:
    """Serve `app` on a listening socket until cancelled. `settings` are passed to uvicorn."""
    config = uvicorn.Config(app, log_level="warning", server_header=False, timeout_graceful_shutdown=1, **settings)
    server = _Server(config)
    serving = asyncio.create_task(server.serve([listener]))
    try:
        await asyncio.wait([serving])
    finally:
        server.should_exit = True
        await run_shielded(serving)
