"""Runs an emulated member as a process: event loop, listeners, signal handling and shutdown.

- Each process has one asyncio loop (uvloop if installed), which runs all of the server's logic.
- A single port serves both gRPC and HTTP/1.1. The protocol is detected from the first bytes of each connection.
- Signals have the same effects and exit codes as in the real servers (see `SignalRules`). A terminating signal
  cancels `main`, whose `finally` clauses clean up.
- A `FatalServerError` produces a FATAL log line, one line on stderr and exit code 1. So does any other unhandled
  exception, even in a background task or callback, because a member must not keep running with a component missing.
- Event loop lag is measured continuously and exported as a metric, except on the standard host. The member's regular
  ticks provide the samples if they are frequent enough. Otherwise a dedicated timer does.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import signal
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, cast

from msgspec import Struct

from drillyard.emulator.host import standard_host
from drillyard.emulator.host.controls import ControlEndpoints
from drillyard.emulator.host.data_directory import Kind
from drillyard.emulator.host.http import HttpProtocol, Router
from drillyard.emulator.host.links import LinkFaultController
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.peer_streams import PREFACE as RAFT_PREFACE
from drillyard.emulator.host.peer_streams import PeerReceiver
from drillyard.emulator.host.signals import TIKV_SIGNALS, SignalRules
from drillyard.emulator.host.storage import Storage, StorageOptions
from drillyard.system.environment import raise_open_files_limit
from drillyard.wire import tls
from drillyard.wire.controls import LINKS
from drillyard.wire.rpc import Handlers, LazyHandlers, Reroute, StreamConnection, protocol_factory

PREFACE = b"PRI * HTTP/2.0"
SNIFF_S = 10.0  # timeout for the first bytes of a connection, which identify its protocol
SILENCE_S = 30.0  # a gRPC connection that is idle for this long is pinged
MAX_CONNECTIONS = 4096
BACKLOG = 1024
CLEANUP_TIMEOUT_S = 10.0
LAG_PERIOD_S = 0.2  # how often event loop lag is sampled
LAG_RECHECK_S = 2.0  # how often to check that the member's ticks still provide enough samples
LAG_WARNING_S = 1.0


class FatalServerError(Exception):
    """An expected fatal error that stops the member. Carries the cause and a suggested fix."""

    def __init__(self, cause: str, fix: str = "") -> None:
        super().__init__(f"{cause}; {fix}" if fix else cause)
        self.cause = cause
        self.fix = fix


class ServerProcess:
    """The process context passed to a server's `main`: logger, metrics, supervised tasks and shutdown."""

    def __init__(
        self,
        log: Logger,
        signals: SignalRules = TIKV_SIGNALS,
        links: LinkFaultController | None = None,
        secret: bytes = b"",
    ) -> None:
        self.log = log
        self._signals = signals
        self.metrics = Registry()
        self.loop = asyncio.get_running_loop()
        self._main: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._failure: Exception | None = None
        self._is_shutting_down = False
        self.on_report: Callable[[], None] = lambda: None  # called on SIGUSR1
        self.exit_code = 0
        self.lag = LoopLagMonitor(Registry() if standard_host.is_active() else self.metrics, log)
        self.links = links or LinkFaultController()
        self.controls = ControlEndpoints(secret) if secret else ControlEndpoints.from_environment()
        self.controls.add(LINKS, self.links.handle_request)
        self.context: ssl.SSLContext | None = None  # default TLS context for listeners

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Start a background task. If the task fails, the member stops."""
        task = self.loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def fail(self, error: Exception) -> None:
        """Stop the member because of `error`. Only the first error is reported."""
        if self._failure is None:
            self._failure = error
            self._begin_shutdown()

    def freeze_gc(self) -> None:
        """Exclude all existing objects from garbage collection, to shorten pauses of the event loop.

        Frozen objects that later become cyclic garbage are leaked, so call this only right after loading modules or
        data.
        """
        gc.freeze()

    def open_storage(self, path: Path | str, kind: Kind, options: StorageOptions) -> Storage:
        """Open the member's storage, or raise `StorageOpenError`."""
        return Storage.open(path, kind, options)

    def check_port_free(self, host: str, port: int) -> None:
        """Raise OSError if the port is already in use."""
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))

    def exit(self, code: int) -> None:
        """Exit the process immediately, without cleanup."""
        os._exit(code)

    async def wait_until_stopped(self) -> None:
        """Wait until a signal or a failure cancels the calling task."""
        await self.loop.create_future()

    async def listen(
        self,
        host: str,
        port: int,
        handlers: Handlers,
        router: Router | None = None,
        late: LazyHandlers | None = None,
        reroute: Reroute | None = None,
        context: ssl.SSLContext | None = None,
        raft: Callable[[], PeerReceiver] | None = None,
    ) -> PortListener:
        """Start and return a `PortListener`. The caller must close it."""
        listener = PortListener(self.log, self.links, self.controls)
        await listener.start(host, port, handlers, router, late, reroute, context or self.context, raft)
        return listener

    async def supervise(self, main: Callable[[ServerProcess], Awaitable[None]]) -> None:
        """Run `main` until it finishes or is cancelled. If an error stopped the member, raise that error."""

        async def run_main() -> None:
            await main(self)

        self._main = self.loop.create_task(run_main(), name="main")
        for number, code in self._signals.ends.items():
            self.loop.add_signal_handler(number, self._on_signal, number, code)
        self.loop.add_signal_handler(signal.SIGUSR1, lambda: self.on_report())
        self.loop.set_exception_handler(self._on_loop_error)
        await asyncio.wait({self._main})
        for task in tuple(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLEANUP_TIMEOUT_S)
        if self._failure is not None:
            raise self._failure
        if not self._main.cancelled() and (error := self._main.exception()) is not None:
            raise error

    def _on_signal(self, number: int, code: int) -> None:
        self.log.info("received signal to exit", signal=signal.Signals(number).name)
        if not self._is_shutting_down:
            self.exit_code = code
        self._begin_shutdown()

    def _begin_shutdown(self) -> None:
        """Begin shutdown by cancelling `main`. Later calls do nothing, so that they cannot interrupt its cleanup."""
        if self._main is not None and not self._is_shutting_down:
            self._is_shutting_down = True
            self._main.cancel()
            self.loop.call_later(CLEANUP_TIMEOUT_S, self._on_cleanup_timeout)

    def _on_cleanup_timeout(self) -> None:
        self.log.fatal("cleanup timed out; exiting now", seconds=CLEANUP_TIMEOUT_S)
        self.exit(1)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.log.exception("a background task failed", error, task=task.get_name())
            self.fail(cast(Exception, error))

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception") or RuntimeError(context["message"])
        self.log.exception(context["message"], error)
        if not isinstance(error, OSError):  # socket errors have external causes and are not fatal
            self.fail(error)


class LoopLagMonitor:
    """Measures event loop lag and exports it as metrics."""

    def __init__(self, metrics: Registry, log: Logger) -> None:
        self._log = log
        self._loop = asyncio.get_running_loop()
        gauge = metrics.gauge("drillyard_loop_lag_seconds", "Recent peak event loop lag in seconds.")
        distribution = metrics.histogram(
            "drillyard_loop_lag_seconds_distribution", "Distribution of event loop lag in seconds."
        )
        self._gauge, self._distribution = gauge.labels(), distribution.labels()
        self._ticking_s = 0.0  # for how long the ticks have provided enough samples
        self._start_timer(LAG_PERIOD_S)

    def record(self, late_s: float) -> None:
        """Record that a timer fired `late_s` seconds late."""
        self._recent_samples += 1
        late_s = max(0.0, late_s)
        self._distribution.observe(late_s)
        self._gauge.set(max(late_s, self._gauge.value * 0.98))  # a spike decays over a few seconds
        if late_s > LAG_WARNING_S:
            self._log.warn("the event loop ran late", seconds=f"{late_s:.2f}")

    def _start_timer(self, delay_s: float) -> None:
        self._recent_samples = 0
        self._loop.call_later(delay_s, self._on_timer, self._loop.time() + delay_s, delay_s)

    def _on_timer(self, due: float, waited_s: float) -> None:
        """Take a sample, unless the member's ticks have provided about as many as this timer would have."""
        self._ticking_s = self._ticking_s + waited_s if 2 * self._recent_samples * LAG_PERIOD_S >= waited_s else 0.0
        if not self._ticking_s:
            self.record(self._loop.time() - due)
        self._start_timer(LAG_RECHECK_S if self._ticking_s >= LAG_RECHECK_S else LAG_PERIOD_S)


class PortListener:
    """Listens on one port and serves any combination of gRPC, HTTP/1.1 and Raft streams."""

    def __init__(
        self, log: Logger, links: LinkFaultController | None = None, controls: ControlEndpoints | None = None
    ) -> None:
        self._log = log
        self.links = links or LinkFaultController()
        self.controls = controls or ControlEndpoints()
        self._server: asyncio.Server | None = None
        self._open_connections: dict[_ProtocolSniffer, None] = {}  # used as an ordered set
        self.host = ""
        self.port = 0

    async def start(
        self,
        host: str,
        port: int,
        handlers: Handlers,
        router: Router | None = None,
        late: LazyHandlers | None = None,
        reroute: Reroute | None = None,
        context: ssl.SSLContext | None = None,
        raft: Callable[[], PeerReceiver] | None = None,
    ) -> None:
        """Start listening. Port 0 selects a free port."""
        make_grpc = protocol_factory(handlers, self._log_handler_error, late or {}, reroute) if handlers else None
        make_http = None if router is None else lambda: HttpProtocol(router, self._log_handler_error)
        factories = _ProtocolFactories(make_grpc, make_http, raft)
        loop = asyncio.get_running_loop()
        try:
            accept = partial(_ProtocolSniffer, self, factories)
            if host == "::":  # asyncio would bind IPv6 only, but the real servers are dual-stack
                both = socket.create_server((host, port), family=socket.AF_INET6, dualstack_ipv6=True)
                self._server = await loop.create_server(accept, sock=both, backlog=BACKLOG, ssl=context)
            else:
                self._server = await loop.create_server(
                    accept, host, port, backlog=BACKLOG, reuse_address=True, ssl=context
                )
        except OSError as error:
            reason = error.strerror or str(error)
            raise FatalServerError(
                f"cannot listen on {host}:{port}: {reason}", "stop the process that uses the address, or choose another"
            ) from error
        self.host, self.port = self._server.sockets[0].getsockname()[:2]

    @property
    def connection_count(self) -> int:
        return len(self._open_connections)

    async def close(self) -> None:
        """Stop listening, close all connections and cancel the requests in flight."""
        if self._server is None:
            return
        self._server.close()
        for connection in tuple(self._open_connections):
            connection.close()
        await asyncio.sleep(0)  # let cancelled handlers run their cleanup

    def control_protocol(self) -> HttpProtocol:
        return HttpProtocol(self.controls.router, self._log_handler_error)

    def _log_handler_error(self, request: str, error: Exception) -> None:
        self._log.exception("a request handler failed", error, request=request)

    def try_register(self, connection: _ProtocolSniffer) -> bool:
        if len(self._open_connections) >= MAX_CONNECTIONS:
            self._log.warn("too many connections; rejected a new one", limit=MAX_CONNECTIONS)
            return False
        self._open_connections[connection] = None
        return True

    def unregister(self, connection: _ProtocolSniffer) -> None:
        self._open_connections.pop(connection, None)


class _ProtocolFactories(Struct, frozen=True):
    """A factory for each protocol on a port. None means that the port does not serve that protocol."""

    grpc: Callable[[], StreamConnection] | None
    http: Callable[[], HttpProtocol] | None
    raft: Callable[[], PeerReceiver] | None


class _ProtocolSniffer(asyncio.Protocol):
    """Detects a connection's protocol from its first bytes and hands the connection over to that protocol."""

    def __init__(self, listener: PortListener, factories: _ProtocolFactories) -> None:
        self._listener = listener
        self._factories = factories
        self._head = b""
        self._timer: asyncio.TimerHandle | None = None
        self._protocol: StreamConnection | HttpProtocol | PeerReceiver | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._listener.try_register(self):
            self._transport.abort()
            return
        self._timer = asyncio.get_running_loop().call_later(SNIFF_S, self._transport.abort)

    def data_received(self, data: bytes) -> None:
        self._head += data
        if any(len(self._head) < len(each) and each.startswith(self._head) for each in (PREFACE, RAFT_PREFACE)):
            return
        make: Callable[[], StreamConnection | HttpProtocol | PeerReceiver] | None
        if self._head.startswith(RAFT_PREFACE):
            make, self._head = self._factories.raft, self._head.removeprefix(RAFT_PREFACE)
        else:
            make = self._factories.grpc if self._head.startswith(PREFACE) else self._factories.http
        if make is None:
            self._transport.abort()
            return
        is_control = make is self._factories.http and self._listener.controls.has_valid_secret(self._head)
        self._switch_protocol(self._listener.control_protocol() if is_control else make(), is_control=is_control)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._listener.unregister(self)

    def close(self) -> None:
        if self._protocol is None:
            self._transport.abort()
        else:
            self._protocol.end_connection()

    def _switch_protocol(self, protocol: StreamConnection | HttpProtocol | PeerReceiver, *, is_control: bool) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._protocol = protocol
        protocol.on_lost = self._on_connection_lost
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if not isinstance(protocol, HttpProtocol):
            protocol.keep_alive(SILENCE_S)
        if not is_control:  # control requests bypass network faults, so that a fault can always be removed
            self._listener.links.register(protocol)
        cast(asyncio.Protocol, self._transport.get_protocol()).data_received(self._head)
        self._head = b""

    def _on_connection_lost(self) -> None:
        self._listener.unregister(self)
        if self._protocol is not None:
            self._listener.links.unregister(self._protocol)


def run(main: Callable[[ServerProcess], Awaitable[None]], log: Logger, signals: SignalRules = TIKV_SIGNALS) -> int:
    """Run a member until it stops, and return its exit code."""
    raise_open_files_limit()  # every client connection is an open file
    for ignored in signals.survived:
        signal.signal(ignored, signal.SIG_IGN)

    async def serve() -> int:
        member = ServerProcess(log, signals)
        member.freeze_gc()
        await member.supervise(main)
        return member.exit_code

    try:
        with asyncio.Runner(loop_factory=_loop_factory()) as runner:
            code = runner.run(serve())
    except Exception as error:
        _write_to_stderr(log_failure(log, error))
        return 1
    log.info("stopped")
    return code


def log_failure(log: Logger, error: Exception) -> str:
    """Log the error that stopped the member, and return a one-line summary for stderr."""
    if isinstance(error, FatalServerError):
        log.fatal(error.cause, fix=error.fix)
        return str(error)
    log.exception("unexpected exception in the member; this is a defect", error)
    log.fatal("the member crashed", error=f"{type(error).__name__}: {error}")
    return f"the member crashed: {type(error).__name__}: {error}; its log has the details"


def enable_tls(files: tls.TlsFiles, log: Logger, *, asks_client: bool = True) -> ssl.SSLContext:
    """Return the TLS context for this member's listeners, and enable TLS for its outgoing connections."""

    def on_unusable(problem: str) -> None:
        log.warn("TLS files were not reloaded; keeping the last valid ones", cert=files.certificate, err=problem)

    try:
        context = tls.server_context(files, on_unusable, asks_client=asks_client)
    except OSError as error:
        paths = ", ".join((files.authority, files.certificate, files.key))
        raise FatalServerError(
            f"TLS cannot be used with {paths}: {error.strerror or error}",
            "provide a CA, a certificate and its private key as PEM files",
        ) from error
    tls.configure_addresses((tls.EVERY_ADDRESS,), files)
    return context


def exit_process(code: int) -> NoReturn:
    """Flush stdout and stderr, then exit without running interpreter shutdown.

    This saves CPU time (about a seventh of what the member's imports take), which adds up when six members exit at
    once. All resources that need closing are closed before this is called.
    """
    with contextlib.suppress(OSError):
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop
    return cast(Callable[[], asyncio.AbstractEventLoop], uvloop.new_event_loop)


def _write_to_stderr(line: str) -> None:
    with contextlib.suppress(OSError):  # the process reading stderr may have exited
        os.write(2, f"{line}\n".encode())
