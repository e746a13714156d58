"""RPCs between simulated processes: the simulation's counterpart of `wire.rpc`.

As in gRPC, a call either returns a response or raises `RpcError`, which does not reveal whether the request was
executed. The seed selects faults that real networks, proxies and client retries cause: lost requests, lost responses,
duplicate requests, and requests that arrive long after the caller has given up.

Requests are copied when sent, and handlers run as tasks on the server's loop. If the caller gives up or crashes, the
server's handler may or may not be cancelled. This mirrors a real server, which cancels a dedicated stream but not a
single request within a batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from google.protobuf.message import Message
from msgspec import Struct

from drillyard.emulator.simulation.event_loop import Process
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.world import MILLISECOND_US, World
from drillyard.wire.method import Method
from drillyard.wire.rpc import RpcError, Status

Answer = TypeVar("Answer", bound=Message)
Handler = Callable[[Any], Awaitable[Any]]


class RpcFaultRates(Struct, frozen=True):
    """RPC fault rates, per thousand calls."""

    broken: int = 0  # the request is lost
    unanswered: int = 0  # the request is handled, but the response is lost
    repeated: int = 0  # a duplicate request arrives up to `latest_ms` later
    late: int = 0  # the call fails immediately, but the request still arrives up to `latest_ms` later
    silent: int = 0  # per thousand failed calls: the caller gets no error and has to time out
    cancelled: int = 500  # per thousand abandoned calls: the handler is cancelled
    latest_ms: int = 30_000


NO_FAULTS = RpcFaultRates()


class SimulatedServer(Process):
    """A simulated process that serves RPCs. Its `handlers` are cleared when it crashes."""

    def __init__(self, name: str, address: int, world: World) -> None:
        super().__init__(name, address, world)
        self.handlers: dict[Method[Any, Any], Handler] = {}
        self.callers: dict[int, Callable[[], None]] = {}  # call number -> callback that aborts the call

    def mark_stopped(self) -> None:
        super().mark_stopped()
        self.handlers = {}
        callers, self.callers = self.callers, {}
        for break_off in callers.values():
            break_off()


class SimulatedRpc:
    """Makes RPCs from any simulated process to any server, and injects faults into them."""

    def __init__(self, network: SimulatedNetwork) -> None:
        self.faults = NO_FAULTS
        # Called just before a response is delivered to the caller.
        self.on_answer: Callable[[Process, Method[Any, Any]], None] = lambda caller, method: None
        self.count = 0
        self._network = network

    async def unary(
        self, caller: Process, server: SimulatedServer, method: Method[Any, Answer], request: Message, timeout_s: float
    ) -> Answer:
        """Make a unary call. Must be awaited on the caller's loop."""
        call = _Call(self, self._network, caller, server, method)
        answer: Answer = await call.run(request, timeout_s)
        return answer


class _Call:
    def __init__(
        self,
        calls: SimulatedRpc,
        network: SimulatedNetwork,
        caller: Process,
        server: SimulatedServer,
        method: Method[Any, Any],
    ) -> None:
        self._calls = calls
        self._faults = calls.faults
        self._network = network
        self._world = caller.world
        self._caller = caller
        self._caller_life = caller.life
        self._server = server
        self._method = method
        self._handler_tasks: list[asyncio.Task[Any]] = []
        self._server_life = 0
        calls.count += 1
        self._number = calls.count
        self._response: asyncio.Future[Any] = caller.loop.create_future()

    async def run(self, request: Message, timeout_s: float) -> Any:
        self._send(request)
        timer = self._caller.loop.call_later(
            timeout_s, self._fail, RpcError(Status.DEADLINE_EXCEEDED, f"no response after {timeout_s} s")
        )
        try:
            return await self._response
        finally:
            timer.cancel()
            if not self._response.done() or self._response.cancelled() or self._response.exception() is not None:
                self._maybe_cancel_handler()

    # ---- request path ----

    def _send(self, request: Message) -> None:
        world, faults = self._world, self._faults
        random = world.random
        copied = type(request)()
        copied.CopyFrom(request)
        fate = random.below(1000)
        if fate < faults.broken:
            self._abort("the connection broke")
            return
        fate -= faults.broken
        if 0 <= fate < faults.late:
            world.schedule(self._random_delay_us(), partial(self._deliver_request, copied, is_ghost=True))
            self._abort("the connection broke")
            return
        fate -= faults.late
        if 0 <= fate < faults.repeated:
            world.schedule(self._random_delay_us(), partial(self._deliver_request, copied, is_ghost=True))
        if not self._network.send(self._caller, self._server, partial(self._deliver_request, copied), once=True):
            self._abort("the server is unreachable")

    def _random_delay_us(self) -> int:
        """Return a random delay that is usually milliseconds and occasionally seconds."""
        random = self._world.random
        span = self._faults.latest_ms * MILLISECOND_US
        while span > 2 * MILLISECOND_US and random.with_probability(700):
            span //= 4
        return random.below(span) + 1

    def _deliver_request(self, request: Message, *, is_ghost: bool = False) -> None:
        """Deliver the request to the server. `is_ghost` marks a duplicate or late request that nobody awaits."""
        server = self._server
        if not server.is_up:
            if not is_ghost:
                self._abort("the server is down")
            return
        if server.wakes_us > self._world.now_us:
            server.defer_until_resumed(partial(self._deliver_request, request, is_ghost=is_ghost))
            return
        server.loop.post_event(self._serve, request, is_ghost)

    def _serve(self, request: Message, is_ghost: bool) -> None:
        server = self._server
        handler = server.handlers.get(self._method)
        if handler is None:
            self._reply_error(RpcError(Status.UNAVAILABLE, f"{server} does not serve {self._method.name} yet"))
            return
        task = server.loop.create_task(_as_coroutine(handler(request)))
        if is_ghost:
            task.add_done_callback(partial(_on_task_done, server))
            return
        self._handler_tasks.append(task)
        self._server_life = server.life
        server.callers[self._number] = partial(self._abort, "the server is down")
        task.add_done_callback(self._on_handler_done)

    # ---- response path ----

    def _on_handler_done(self, task: asyncio.Task[Any]) -> None:
        server = self._server
        server.callers.pop(self._number, None)
        if task.cancelled():
            return
        error = task.exception()
        if isinstance(error, RpcError):
            self._reply_error(error)
        elif error is not None:
            server.fail(error, f"{self._method.name} failed")
        elif self._world.random.with_probability(self._faults.unanswered):
            self._abort("the connection broke")
        else:
            answer = task.result()
            if not self._network.send(server, self._caller, partial(self._deliver_response, answer), once=True):
                self._abort("the server cannot reach the caller")

    def _reply_error(self, error: RpcError) -> None:
        self._network.send(self._server, self._caller, partial(self._deliver_error, error), once=True)

    def _deliver_response(self, answer: Any) -> None:
        if self._is_caller_alive:
            self._calls.on_answer(self._caller, self._method)
        if self._is_caller_alive:
            self._caller.loop.post_event(self._set_response, answer)

    def _deliver_error(self, error: RpcError) -> None:
        if self._is_caller_alive:
            self._caller.loop.post_event(self._fail, error)

    @property
    def _is_caller_alive(self) -> bool:
        return self._caller.life == self._caller_life

    def _set_response(self, answer: Any) -> None:
        if not self._response.done():
            self._response.set_result(answer)

    def _fail(self, error: RpcError) -> None:
        if not self._response.done():
            self._response.set_exception(error)

    def _abort(self, why: str) -> None:
        """Abort the call. The caller either gets an error after a short delay, or gets no response and times out."""
        world = self._world
        if not world.random.with_probability(self._faults.silent):
            error = RpcError(Status.UNAVAILABLE, why)
            world.schedule(world.random.below(10 * MILLISECOND_US), partial(self._deliver_error, error))

    def _maybe_cancel_handler(self) -> None:
        if self._handler_tasks and self._world.random.with_probability(self._faults.cancelled):
            self._world.schedule(self._world.random.below(10 * MILLISECOND_US), self._cancel)

    def _cancel(self) -> None:
        server = self._server
        if server.is_up and server.life == self._server_life:
            for task in self._handler_tasks:
                server.loop.post_event(task.cancel)


async def _as_coroutine(handled: Awaitable[Any]) -> Any:
    return await handled


def _on_task_done(server: SimulatedServer, task: asyncio.Task[Any]) -> None:
    """Fail the simulation if a handler raised an unexpected exception, even though no caller awaits its response."""
    if not task.cancelled() and task.exception() is not None and not isinstance(task.exception(), RpcError):
        server.fail(task.exception(), "a request without a caller failed")
