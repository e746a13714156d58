"""Calls between simulated processes: what `wire.rpc` is between real ones, over the simulated network.

A call ends as a gRPC call does: with the answer, or with `RpcError`, which does not say whether the request was carried
out. The seed draws the faults that real networks, proxies and clients' own repetitions cause: a request that breaks off
on its way, an answer that is lost, a request that arrives a second time, and one that arrives long after its caller has
given it up.

Rules: a message is copied when it is sent. Handlers run as tasks of the server's loop. A caller that gives up, or dies,
may take its running handler with it, or not: a stream of its own is cancelled, one request of a batch is not.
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


class CallFaults(Struct, frozen=True):
    """How often, in permille of all calls."""

    broken: int = 0  # the request does not arrive
    unanswered: int = 0  # it does, and the answer does not
    repeated: int = 0  # the request comes again, at any time up to `latest_ms`
    late: int = 0  # it arrives at any time up to `latest_ms`, and its caller learns at once that the call has failed
    silent: int = 0  # of the calls that fail: how many are only noticed by the caller's time-out
    cancelled: int = 500  # of the calls that are given up: how many handlers learn it
    latest_ms: int = 30_000


NO_FAULTS = CallFaults()


class Server(Process):
    """A process that serves methods. `handlers` belong to one life."""

    def __init__(self, name: str, address: int, world: World) -> None:
        super().__init__(name, address, world)
        self.handlers: dict[Method[Any, Any], Handler] = {}
        self.callers: dict[int, Callable[[], None]] = {}  # calls that are served here, and how to break them off

    def end_life(self) -> None:
        super().end_life()
        self.handlers = {}
        callers, self.callers = self.callers, {}
        for break_off in callers.values():
            break_off()


class SimulatedCalls:
    """The way from any process to any server."""

    def __init__(self, network: SimulatedNetwork) -> None:
        self.faults = NO_FAULTS
        self.on_answer: Callable[[Process, Method[Any, Any]], None] = lambda caller, method: None  # before it is taken
        self.count = 0
        self._network = network

    async def unary(
        self, caller: Process, server: Server, method: Method[Any, Answer], request: Message, timeout_s: float
    ) -> Answer:
        """One call from a coroutine on the caller's loop."""
        call = _Call(self, self._network, caller, server, method)
        answer: Answer = await call.run(request, timeout_s)
        return answer


class _Call:
    def __init__(
        self,
        calls: SimulatedCalls,
        network: SimulatedNetwork,
        caller: Process,
        server: Server,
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
        self._handling: list[asyncio.Task[Any]] = []
        self._server_life = 0
        calls.count += 1
        self._number = calls.count
        self._answered: asyncio.Future[Any] = caller.loop.create_future()

    async def run(self, request: Message, timeout_s: float) -> Any:
        self._send(request)
        timer = self._caller.loop.call_later(
            timeout_s, self._fail, RpcError(Status.DEADLINE_EXCEEDED, f"no answer after {timeout_s} s")
        )
        try:
            return await self._answered
        finally:
            timer.cancel()
            if not self._answered.done() or self._answered.cancelled() or self._answered.exception() is not None:
                self._give_up()

    # ---- the way there ----

    def _send(self, request: Message) -> None:
        world, faults = self._world, self._faults
        random = world.random
        copied = type(request)()
        copied.CopyFrom(request)
        fate = random.below(1000)
        if fate < faults.broken:
            self._break_off("the connection broke")
            return
        fate -= faults.broken
        if 0 <= fate < faults.late:
            world.after(self._draw_late_us(), partial(self._arrive, copied, is_ghost=True))
            self._break_off("the connection broke")
            return
        fate -= faults.late
        if 0 <= fate < faults.repeated:
            world.after(self._draw_late_us(), partial(self._arrive, copied, is_ghost=True))
        if not self._network.send(self._caller, self._server, partial(self._arrive, copied), once=True):
            self._break_off("there is no way to the server")

    def _draw_late_us(self) -> int:
        """Most within milliseconds, some after seconds."""
        random = self._world.random
        span = self._faults.latest_ms * MILLISECOND_US
        while span > 2 * MILLISECOND_US and random.happens(700):
            span //= 4
        return random.below(span) + 1

    def _arrive(self, request: Message, *, is_ghost: bool = False) -> None:
        """A ghost is a request whose caller waits for another one, or for none."""
        server = self._server
        if not server.is_up:
            if not is_ghost:
                self._break_off("the server has gone")
            return
        if server.wakes_us > self._world.now_us:
            server.put_off(partial(self._arrive, request, is_ghost=is_ghost))
            return
        server.loop.arrive(self._serve, request, is_ghost)

    def _serve(self, request: Message, is_ghost: bool) -> None:
        server = self._server
        handler = server.handlers.get(self._method)
        if handler is None:
            self._reply_error(RpcError(Status.UNAVAILABLE, f"{server} does not serve {self._method.name} yet"))
            return
        task = server.loop.create_task(_awaited(handler(request)))
        if is_ghost:
            task.add_done_callback(partial(_on_task_done, server))
            return
        self._handling.append(task)
        self._server_life = server.life
        server.callers[self._number] = partial(self._break_off, "the server has gone")
        task.add_done_callback(self._handled)

    # ---- the way back ----

    def _handled(self, task: asyncio.Task[Any]) -> None:
        server = self._server
        server.callers.pop(self._number, None)
        if task.cancelled():
            return
        error = task.exception()
        if isinstance(error, RpcError):
            self._reply_error(error)
        elif error is not None:
            server.fail(error, f"{self._method.name} failed")
        elif self._world.random.happens(self._faults.unanswered):
            self._break_off("the connection broke")
        else:
            answer = task.result()
            if not self._network.send(server, self._caller, partial(self._take, answer), once=True):
                self._break_off("there is no way back")

    def _reply_error(self, error: RpcError) -> None:
        self._network.send(self._server, self._caller, partial(self._take_error, error), once=True)

    def _take(self, answer: Any) -> None:
        if self._is_awaited:
            self._calls.on_answer(self._caller, self._method)
        if self._is_awaited:
            self._caller.loop.arrive(self._settle, answer)

    def _take_error(self, error: RpcError) -> None:
        if self._is_awaited:
            self._caller.loop.arrive(self._fail, error)

    @property
    def _is_awaited(self) -> bool:
        return self._caller.life == self._caller_life

    def _settle(self, answer: Any) -> None:
        if not self._answered.done():
            self._answered.set_result(answer)

    def _fail(self, error: RpcError) -> None:
        if not self._answered.done():
            self._answered.set_exception(error)

    def _break_off(self, why: str) -> None:
        """The caller notices soon, or only by its time-out."""
        world = self._world
        if not world.random.happens(self._faults.silent):
            error = RpcError(Status.UNAVAILABLE, why)
            world.after(world.random.below(10 * MILLISECOND_US), partial(self._take_error, error))

    def _give_up(self) -> None:
        if self._handling and self._world.random.happens(self._faults.cancelled):
            self._world.after(self._world.random.below(10 * MILLISECOND_US), self._cancel)

    def _cancel(self) -> None:
        server = self._server
        if server.is_up and server.life == self._server_life:
            for task in self._handling:
                server.loop.arrive(task.cancel)


async def _awaited(handled: Awaitable[Any]) -> Any:
    return await handled


def _on_task_done(server: Server, task: asyncio.Task[Any]) -> None:
    """Nobody takes the answer, but what the handler did not expect is a fault all the same."""
    if not task.cancelled() and task.exception() is not None and not isinstance(task.exception(), RpcError):
        server.fail(task.exception(), "a request without a caller failed")
