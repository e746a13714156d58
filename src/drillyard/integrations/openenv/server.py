"""The OpenEnv server. Each WebSocket connection is one session.

GET /health    tells that the server is running
GET /metadata  its name and version
GET /schema    the JSON schemas of actions, observations and the state
    /ws        a session (see `messages`)

Trainers' adapters send no secret, so web pages are kept out by their Origin and Host headers alone.
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import resource
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from urllib.parse import urlsplit

import websockets  # noqa: F401  # without it, uvicorn would start and then reject every session
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.middleware import Middleware
from starlette.responses import JSONResponse
from starlette.routing import Route, WebSocketRoute
from starlette.status import WS_1000_NORMAL_CLOSURE, WS_1013_TRY_AGAIN_LATER
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocket, WebSocketClose, WebSocketDisconnect

from drillyard import __version__
from drillyard.errors import Misuse
from drillyard.inputs.limits import MAX_WEBSOCKET_BYTES
from drillyard.integrations.openenv.messages import SCHEMAS, ErrorCode, Json, error_message
from drillyard.integrations.openenv.served_drills import ServedDrills
from drillyard.integrations.openenv.session import Session
from drillyard.system import asgi_server
from drillyard.system.waiting import run_shielded

CLOSE_TIMEOUT_S = 1.0  # the client may have stopped reading
FILES_PER_SESSION = 3  # the client's socket, and the socket and error output of the episode's process
SPARE_FILES = 32
METADATA = {"name": "drillyard", "description": "Incident drills on an emulated TiKV cluster.", "version": __version__}


@dataclass(frozen=True, slots=True)
class ServerLimits:
    max_sessions: int
    idle_s: float
    max_steps: int | None = None
    admission_s: float = 5.0  # a client may connect again before its last session has been cleaned up


async def serve(
    drills: ServedDrills,
    limits: ServerLimits,
    address: tuple[str, int],
    on_ready: Callable[[str], object],
    notify: Callable[[str], None],
) -> None:
    """Serve until cancelled. `on_ready` receives the URL, and `notify` any messages for whoever runs the server."""
    _check_open_file_limit(limits.max_sessions)
    with asgi_server.open_listener(address[1], address[0]) as listener:
        host, port = listener.getsockname()[:2]
        if not _is_loopback(host):
            notify("warning: there is no authentication, so anyone who can reach this port can run episodes")
        app = create_app(drills, limits, notify, is_local=_is_loopback(host))
        on_ready(f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}")
        # No pings: a trainer may block its event loop for minutes while it updates its model.
        await asgi_server.serve_listener(
            app, listener, ws_max_size=MAX_WEBSOCKET_BYTES, ws_ping_interval=None, ws_per_message_deflate=False
        )


def _check_open_file_limit(sessions: int) -> None:
    needed, allowed = FILES_PER_SESSION * sessions + SPARE_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if allowed != resource.RLIM_INFINITY and allowed < needed:
        problem = f"{sessions} sessions need {needed} open files, but the limit is {allowed}"
        raise Misuse(problem, f"run `ulimit -n {needed}` first, or lower --max-sessions")


def create_app(
    drills: ServedDrills, limits: ServerLimits, notify: Callable[[str], None], *, is_local: bool
) -> Starlette:
    routes = [
        Route("/health", JSONResponse({"status": "healthy"}), methods=["GET"]),
        Route("/metadata", JSONResponse(METADATA), methods=["GET"]),
        Route("/schema", JSONResponse(SCHEMAS), methods=["GET"]),
        WebSocketRoute("/ws", _Sessions(drills, limits, notify).serve),
    ]
    return Starlette(routes=routes, middleware=[Middleware(_NoBrowserMiddleware, is_local=is_local)])


class _NoBrowserMiddleware:
    """Rejects requests with an Origin header, which a browser sends whenever it opens a WebSocket.

    On loopback, it also rejects other host names, which a page could make resolve to this machine.
    """

    def __init__(self, app: ASGIApp, *, is_local: bool) -> None:
        self._app = app
        self._is_local = is_local

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app
        if scope["type"] != "lifespan" and not self._is_allowed(Headers(scope=scope)):
            refusal = {"error": "requests from a web page or for another host name are not allowed"}
            app = JSONResponse(refusal, 403) if scope["type"] == "http" else WebSocketClose()
        await app(scope, receive, send)

    def _is_allowed(self, headers: Headers) -> bool:
        try:
            host = urlsplit(f"//{headers.get('host', '')}").hostname or ""
        except ValueError:
            return False
        return "origin" not in headers and (_is_loopback(host) or not self._is_local)


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class _Sessions:
    def __init__(self, drills: ServedDrills, limits: ServerLimits, notify: Callable[[str], None]) -> None:
        self._drills = drills
        self._limits = limits
        self._notify = notify
        self._places = asyncio.Semaphore(limits.max_sessions)

    async def serve(self, socket: WebSocket) -> None:
        with suppress(WebSocketDisconnect):
            await socket.accept()
            if not await self._take_place():
                problem = f"the server has its limit of {self._limits.max_sessions} sessions; raise --max-sessions"
                await _close(socket, WS_1013_TRY_AGAIN_LATER, error_message(ErrorCode.CAPACITY_REACHED, problem))
                return
            session = Session(self._drills, self._limits.max_steps, self._notify)
            try:
                await self._converse(socket, session)
            finally:
                try:
                    await run_shielded(session.close())
                finally:
                    self._places.release()

    async def _take_place(self) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.admission_s):
                return await self._places.acquire()
        return False

    async def _converse(self, socket: WebSocket, session: Session) -> None:
        """Keep reading during a step, so that an episode stops as soon as its client has gone."""
        inbox = asyncio.Queue[str | bytes](1)
        tasks = asyncio.create_task(_read(socket, inbox)), asyncio.create_task(self._answer(socket, session, inbox))
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _answer(self, socket: WebSocket, session: Session, inbox: asyncio.Queue[str | bytes]) -> None:
        response: Json | None = None
        while True:
            try:
                async with asyncio.timeout(self._limits.idle_s):  # a client that does not read is idle too
                    if response is not None:
                        await socket.send_text(json.dumps(response))
                    message = await inbox.get()
            except TimeoutError:
                problem = f"the session was idle for {self._limits.idle_s:g} s; raise --idle-timeout"
                self._notify(f"closed: {problem}")
                await _close(socket, WS_1000_NORMAL_CLOSURE, error_message(ErrorCode.SESSION_ERROR, problem))
                return
            if (response := await session.answer(message)) is None:
                await _close(socket, WS_1000_NORMAL_CLOSURE)
                return


async def _read(socket: WebSocket, inbox: asyncio.Queue[str | bytes]) -> None:
    while (event := await socket.receive())["type"] == "websocket.receive":
        await inbox.put(event.get("text") or event.get("bytes") or "")


async def _close(socket: WebSocket, close_code: int, error: Json | None = None) -> None:
    """Older clients may notice the closed connection before they read the error, so the reason repeats its text."""
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            if error is not None:
                await socket.send_text(json.dumps(error))
            await socket.close(close_code, error["data"]["message"] if error else None)
