"""Serve an ASGI application on loopback with uvicorn."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from typing import Any

import uvicorn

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


def open_listener(port: int) -> socket.socket:
    try:
        return socket.create_server((LOOPBACK, port))
    except OSError as error:
        raise ports.listen_error(port, error) from error


async def serve_listener(app: Any, listener: socket.socket) -> None:
    """Serve `app` on a listening socket until cancelled."""
    server = _Server(uvicorn.Config(app, log_level="warning", server_header=False, timeout_graceful_shutdown=1))
    serving = asyncio.create_task(server.serve([listener]))
    try:
        await asyncio.wait([serving])
    finally:
        server.should_exit = True
        await run_shielded(serving)
