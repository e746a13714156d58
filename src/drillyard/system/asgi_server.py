"""Serve an ASGI application on loopback with uvicorn, which comes with the extras `mcp` and `web`."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from typing import Any

import uvicorn

from drillyard.system import ports
from drillyard.system.http_server import LOOPBACK
from drillyard.system.waiting import to_its_end


class _Server(uvicorn.Server):
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """They are for the command, which cancels the serving."""
        yield


async def serve(app: Any, port: int, on_ready: Callable[[int], object]) -> None:
    """Until cancelled; 0 lets the system choose the port. `on_ready` receives the port once it can be reached."""
    try:
        listener = socket.create_server((LOOPBACK, port))
    except OSError as error:
        raise ports.refusal(port, error) from error
    with listener:
        on_ready(listener.getsockname()[1])
        config = uvicorn.Config(app, log_level="warning", server_header=False, timeout_graceful_shutdown=1)
        server = _Server(config)
        serving = asyncio.create_task(server.serve([listener]))
        try:
            await asyncio.wait([serving])
        finally:
            server.should_exit = True
            await to_its_end(serving)
