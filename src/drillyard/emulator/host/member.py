"""The shell of a member: its one event loop, its listeners, and how it ends.

Rules
- One asyncio loop per process (uvloop when installed); everything that decides runs in it.
- One port serves gRPC and HTTP/1.1: the first bytes of a connection show which, and the transport is handed over to the
  right protocol in the same loop.
- Which signals end a member, with which exit code, and which it survives, is as with the real servers (`SignalRules`).
  Those that end it cancel `main`, whose `finally` clauses clean up. A `NamedStop` is a FATAL line in the log, one line
  on stderr and exit code 1. Anything else that escapes, background tasks and callbacks included, ends the member the
  same way: a member with a part missing must not go on.
- How late the loop runs is measured all the time and exported: by the ticks that a member has anyway, where they are as
  frequent as that, and by a timer otherwise.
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

from drillyard.emulator.host.controls import Controls
from drillyard.emulator.host.data_directory import Kind
from drillyard.emulator.host.http import HttpProtocol, Router
from drillyard.emulator.host.links import Links
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.peer_streams import PREFACE as RAFT_PREFACE
from drillyard.emulator.host.peer_streams import PeerReceiver
from drillyard.emulator.host.signals import TIKV_SIGNALS, SignalRules
from drillyard.emulator.host.storage import Storage, StorageOptions
from drillyard.system.environment import raise_open_files_limit
from drillyard.wire import tls
from drillyard.wire.controls import LINKS
from drillyard.wire.rpc import Handlers, Http2Connection, LateHandlers, Reroute, protocol_factory

PREFACE = b"PRI * HTTP/2.0"
SNIFF_S = 10.0  # a connection says within this what it speaks
SILENCE_S = 30.0  # a gRPC connection that sends nothing this long is asked for a sign of life
MAX_CONNECTIONS = 4096
BACKLOG = 1024
CLEAN_UP_S = 10.0
LAG_PERIOD_S = 0.1  # at most two of these pass without a check
LAG_WORTH_A_LINE_S = 1.0


class NamedStop(Exception):
    """A reason for which the member cannot go on, and what whoever runs it can do."""

    def __init__(self, cause: str, fix: str = "") -> None:
        super().__init__(f"{cause}; {fix}" if fix else cause)
        self.cause = cause
        self.fix = fix


class ServerProcess:
    """The running process that `main` gets: log, metrics, supervised tasks, and the ways to end."""

    def __init__(
        self, log: Logger, signals: SignalRules = TIKV_SIGNALS, links: Links | None = None, secret: bytes = b""
    ) -> None:
        self.log = log
        self._signals = signals
        self.metrics = Registry()
        self.loop = asyncio.get_running_loop()
        self._main: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._failure: Exception | None = None
        self._ending = False
        self.on_report: Callable[[], None] = lambda: None  # SIGUSR1
        self.exit_code = 0
        self.lag = LoopLag(self.metrics, log)
        self.links = links or Links()
        self.controls = Controls(secret) if secret else Controls.of_environment()
        self.controls.add(LINKS, self.links.answer)
        self.context: ssl.SSLContext | None = None  # of the listeners that have no context of their own

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Starts a background task; if it fails, the member stops."""
        task = self.loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._task_ended)
        return task

    def fail(self, error: Exception) -> None:
        """Ends the member for this reason; the first one counts."""
        if self._failure is None:
            self._failure = error
            self._end()

    def keep(self) -> None:
        """Exclude all present objects from garbage collections, which stop the loop.

        A part of it that goes all the same, and is a cycle, is lost memory: so only after modules and data were loaded.
        """
        gc.freeze()

    def open_storage(self, path: Path | str, kind: Kind, options: StorageOptions) -> Storage:
        """Raises StorageRefused."""
        return Storage.open(path, kind, options)

    def try_port(self, host: str, port: int) -> None:
        """Raises OSError if somebody listens there."""
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))

    def exit(self, code: int) -> None:
        """End the process now, without any cleaning up."""
        os._exit(code)

    async def until_stopped(self) -> None:
        """Waits for a signal or a failure, which arrives as cancellation."""
        await self.loop.create_future()

    async def listen(
        self,
        host: str,
        port: int,
        handlers: Handlers,
        router: Router | None = None,
        late: LateHandlers | None = None,
        reroute: Reroute | None = None,
        context: ssl.SSLContext | None = None,
        raft: Callable[[], PeerReceiver] | None = None,
    ) -> PortListener:
        """A started `PortListener`; closing it is the caller's."""
        listener = PortListener(self.log, self.links, self.controls)
        await listener.start(host, port, handlers, router, late, reroute, context or self.context, raft)
        return listener

    async def live(self, main: Callable[[ServerProcess], Awaitable[None]]) -> None:
        """Runs `main` to its end; raises why the member had to stop, if it had to."""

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
            await asyncio.wait(self._tasks, timeout=CLEAN_UP_S)
        if self._failure is not None:
            raise self._failure
        if not self._main.cancelled() and (error := self._main.exception()) is not None:
            raise error

    def _on_signal(self, number: int, code: int) -> None:
        self.log.info("received signal to exit", signal=signal.Signals(number).name)
        if not self._ending:
            self.exit_code = code
        self._end()

    def _end(self) -> None:
        """Once only: a second cancellation would break into the cleaning up after the first."""
        if self._main is not None and not self._ending:
            self._ending = True
            self._main.cancel()
            self.loop.call_later(CLEAN_UP_S, self._give_up)

    def _give_up(self) -> None:
        self.log.fatal("cleaning up took too long; leaving it", seconds=CLEAN_UP_S)
        self.exit(1)

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.log.failure("a background task broke", error, task=task.get_name())
            self.fail(cast(Exception, error))

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception") or RuntimeError(context["message"])
        self.log.failure(context["message"], error)
        if not isinstance(error, OSError):  # a socket that breaks is the world's business
            self.fail(error)


class LoopLag:
    """How late the event loop runs."""

    def __init__(self, metrics: Registry, log: Logger) -> None:
        self._log = log
        self._loop = asyncio.get_running_loop()
        gauge = metrics.gauge("drillyard_loop_lag_seconds", "How late the event loop ran, at worst, lately.")
        distribution = metrics.histogram("drillyard_loop_lag_seconds_distribution", "How late the event loop ran.")
        self._gauge, self._distribution = gauge.labels(), distribution.labels()
        self._timer = self._loop.call_later(LAG_PERIOD_S, self._measure, self._loop.time() + LAG_PERIOD_S)

    def note(self, late_s: float) -> None:
        """A timer of the member's ran so late. A check by a timer of its own is put off: each wakes the process."""
        late_s = max(0.0, late_s)
        self._distribution.observe(late_s)
        self._gauge.set(max(late_s, self._gauge.value * 0.98))  # an outlier fades over some seconds
        if late_s > LAG_WORTH_A_LINE_S:
            self._log.warn("the event loop ran late", seconds=f"{late_s:.2f}")
        self._timer.cancel()
        self._timer = self._loop.call_later(2 * LAG_PERIOD_S, self._measure, self._loop.time() + 2 * LAG_PERIOD_S)

    def _measure(self, due: float) -> None:
        self.note(self._loop.time() - due)


class PortListener:
    """One port for gRPC, HTTP/1.1 and Raft messages, as far as each is served."""

    def __init__(self, log: Logger, links: Links | None = None, controls: Controls | None = None) -> None:
        self._log = log
        self.links = links or Links()
        self.controls = controls or Controls()
        self._server: asyncio.Server | None = None
        self._open: dict[_Connection, None] = {}  # in the order in which they came
        self.host = ""
        self.port = 0

    async def start(
        self,
        host: str,
        port: int,
        handlers: Handlers,
        router: Router | None = None,
        late: LateHandlers | None = None,
        reroute: Reroute | None = None,
        context: ssl.SSLContext | None = None,
        raft: Callable[[], PeerReceiver] | None = None,
    ) -> None:
        """Binds; port 0 takes a free one."""
        make_grpc = protocol_factory(handlers, self._handler_broke, late or {}, reroute) if handlers else None
        make_http = None if router is None else lambda: HttpProtocol(router, self._handler_broke)
        factories = _ProtocolFactories(make_grpc, make_http, raft)
        loop = asyncio.get_running_loop()
        try:
            accept = partial(_Connection, self, factories)
            if host == "::":  # asyncio would take IPv6 alone; the real servers take both
                both = socket.create_server((host, port), family=socket.AF_INET6, dualstack_ipv6=True)
                self._server = await loop.create_server(accept, sock=both, backlog=BACKLOG, ssl=context)
            else:
                self._server = await loop.create_server(
                    accept, host, port, backlog=BACKLOG, reuse_address=True, ssl=context
                )
        except OSError as error:
            reason = error.strerror or str(error)
            raise NamedStop(
                f"cannot listen on {host}:{port}: {reason}", "stop whoever has the address, or choose another"
            ) from error
        self.host, self.port = self._server.sockets[0].getsockname()[:2]

    @property
    def connections(self) -> int:
        return len(self._open)

    async def close(self) -> None:
        """Stops listening and ends every connection; calls in progress are cancelled."""
        if self._server is None:
            return
        self._server.close()
        for connection in tuple(self._open):
            connection.end()
        await asyncio.sleep(0)  # cancelled handlers run their clean-up

    def control_protocol(self) -> HttpProtocol:
        return HttpProtocol(self.controls.router, self._handler_broke)

    def _handler_broke(self, request: str, error: Exception) -> None:
        self._log.failure("a request broke its handler", error, request=request)

    def admit(self, connection: _Connection) -> bool:
        if len(self._open) >= MAX_CONNECTIONS:
            self._log.warn("too many connections; one more was refused", limit=MAX_CONNECTIONS)
            return False
        self._open[connection] = None
        return True

    def forget(self, connection: _Connection) -> None:
        self._open.pop(connection, None)


class _ProtocolFactories(Struct, frozen=True):
    """The protocols that a port speaks; None for one that it does not."""

    grpc: Callable[[], Http2Connection] | None
    http: Callable[[], HttpProtocol] | None
    raft: Callable[[], PeerReceiver] | None


class _Connection(asyncio.Protocol):
    """Reads the first bytes of a connection and hands it to the protocol they belong to."""

    def __init__(self, listener: PortListener, factories: _ProtocolFactories) -> None:
        self._listener = listener
        self._factories = factories
        self._head = b""
        self._timer: asyncio.TimerHandle | None = None
        self._protocol: Http2Connection | HttpProtocol | PeerReceiver | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._listener.admit(self):
            self._transport.abort()
            return
        self._timer = asyncio.get_running_loop().call_later(SNIFF_S, self._transport.abort)

    def data_received(self, data: bytes) -> None:
        self._head += data
        if any(len(self._head) < len(each) and each.startswith(self._head) for each in (PREFACE, RAFT_PREFACE)):
            return
        make: Callable[[], Http2Connection | HttpProtocol | PeerReceiver] | None
        if self._head.startswith(RAFT_PREFACE):
            make, self._head = self._factories.raft, self._head.removeprefix(RAFT_PREFACE)
        else:
            make = self._factories.grpc if self._head.startswith(PREFACE) else self._factories.http
        if make is None:
            self._transport.abort()
            return
        is_control = make is self._factories.http and self._listener.controls.is_opened_by(self._head)
        self._hand_over(self._listener.control_protocol() if is_control else make(), is_control=is_control)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._listener.forget(self)

    def end(self) -> None:
        if self._protocol is None:
            self._transport.abort()
        else:
            self._protocol.end_connection()

    def _hand_over(self, protocol: Http2Connection | HttpProtocol | PeerReceiver, *, is_control: bool) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._protocol = protocol
        protocol.on_lost = self._lost
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if not isinstance(protocol, HttpProtocol):
            protocol.keep_alive(SILENCE_S)
        if not is_control:  # who ends a fault must get through it
            self._listener.links.admit(protocol)
        cast(asyncio.Protocol, self._transport.get_protocol()).data_received(self._head)
        self._head = b""

    def _lost(self) -> None:
        self._listener.forget(self)
        if self._protocol is not None:
            self._listener.links.forget(self._protocol)


def run(main: Callable[[ServerProcess], Awaitable[None]], log: Logger, signals: SignalRules = TIKV_SIGNALS) -> int:
    """Runs a member to its end and gives the exit code."""
    raise_open_files_limit()  # every client connection is an open file
    for ignored in signals.survived:
        signal.signal(ignored, signal.SIG_IGN)

    async def live() -> int:
        member = ServerProcess(log, signals)
        member.keep()
        await member.live(main)
        return member.exit_code

    try:
        with asyncio.Runner(loop_factory=_loop_factory()) as runner:
            code = runner.run(live())
    except Exception as error:
        _write_to_stderr(log_failure(log, error))
        return 1
    log.info("stopped")
    return code


def log_failure(log: Logger, error: Exception) -> str:
    """Logs why the member had to stop, and returns the line for stderr."""
    if isinstance(error, NamedStop):
        log.fatal(error.cause, fix=error.fix)
        return str(error)
    log.failure("the member broke; this is a defect", error)
    log.fatal("the member broke", error=f"{type(error).__name__}: {error}")
    return f"the member broke: {type(error).__name__}: {error}; its log has the details"


def secured(files: tls.TlsFiles, log: Logger, *, asks_client: bool = True) -> ssl.SSLContext:
    """The context of this member's listeners. The connections that it makes to its cluster use TLS from now on, too."""

    def on_unusable(problem: str) -> None:
        log.warn(
            "TLS files were not reloaded; the last usable ones stay in effect", cert=files.certificate, err=problem
        )

    try:
        context = tls.server_context(files, on_unusable, asks_client=asks_client)
    except OSError as error:
        paths = ", ".join((files.authority, files.certificate, files.key))
        raise NamedStop(
            f"TLS cannot be used with {paths}: {error.strerror or error}",
            "give a CA, a certificate and its private key as PEM files",
        ) from error
    tls.secure((tls.EVERY_ADDRESS,), files)
    return context


def leave(code: int) -> NoReturn:
    """Ends the process without the interpreter's own cleaning up, which takes a member a seventh of the CPU time that
    its imports do, of six members at once. What must be closed is closed by then."""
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
    with contextlib.suppress(OSError):  # whoever listened to stderr may be gone
        os.write(2, f"{line}\n".encode())
