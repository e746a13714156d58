"""Loads the MCP server only when it is needed. Its dependencies take a second to import and about 40 MB of memory."""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib import import_module
from importlib.util import find_spec

from drillyard.errors import Misuse
from drillyard.operators.tools import SessionTools
from drillyard.system.http_server import LOOPBACK
from drillyard.system.waiting import run_shielded

PACKAGES = ("mcp", "mcp_types")


def is_installed() -> bool:
    """Return True if the `mcp` extra is installed, without importing it."""
    return all(find_spec(name) for name in PACKAGES)


def load() -> None:
    """Import the MCP server. Raises Misuse if the `mcp` extra is missing."""
    try:
        import_module("drillyard.operators.transports.mcp")
    except ImportError as error:
        from drillyard.system.extras import advise_installing

        problem = f"the MCP server's dependencies are not installed ({error})"
        raise Misuse(problem, advise_installing("mcp")) from error


@asynccontextmanager
async def serve_on_demand(tools: SessionTools) -> AsyncIterator[str]:
    """Yield the secret MCP URL of a trial. The server behind it starts when the first client connects."""
    path = f"/{secrets.token_urlsafe(16)}/mcp"
    with socket.create_server((LOOPBACK, 0)) as listener:
        task = asyncio.create_task(_serve(tools, listener, path))
        try:
            yield f"http://{LOOPBACK}:{listener.getsockname()[1]}{path}"
        finally:
            task.cancel()
            await run_shielded(asyncio.wait([task]))
            if not task.cancelled():
                task.result()  # raises the error that ended the server


async def _serve(tools: SessionTools, listener: socket.socket, path: str) -> None:
    with listener:  # if the server fails to start, the client gets an error instead of waiting
        await _wait_for_connection(listener)
        await asyncio.to_thread(load)  # the trial keeps observing its cluster in the meantime
        from drillyard.operators.transports.mcp import TrialServer

        server = TrialServer(tools.session.causes)
        with server.serve_trial(tools):
            await server.serve_listener(listener, path)


async def _wait_for_connection(listener: socket.socket) -> None:
    loop, is_pending = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener.fileno(), is_pending.set)
    try:
        await is_pending.wait()
    finally:
        loop.remove_reader(listener.fileno())
