"""Network faults: delays or blocks the traffic on connections to this member.

The fault injector sets rules over HTTP (`controls.LINKS`). A rule selects connections by the pid of the connecting
process, because every member opens its own connections to every other member. It has separate conditions for incoming
and outgoing traffic.

As with TCP, data is delayed but never dropped or reordered, so a connection resumes where it stopped once a partition
heals. Packet loss is modelled as a delay: the lost packet and all later data wait for TCP's retransmission timeout.

Connections are only intercepted while a rule applies to them, and control requests are never affected. Rules expire
after their TTL, so the fault is cleaned up even if the injecting process dies.

Only inbound connections are handled here, so the injector sets a rule on both ends of a link.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol, cast

from msgspec import Struct, ValidationError, convert, to_builtins

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response, json_response
from drillyard.inputs.documents import parse_json
from drillyard.system import environment

HELD_BYTES = 4 << 20  # bytes buffered per connection before applying backpressure
MAX_TTL_S = 3600.0
RETRANSMIT_MS, MOST_RETRANSMITS = 200.0, 6  # Linux's minimum retransmission timeout, doubled on each retry


class RuleCondition(Struct, frozen=True, forbid_unknown_fields=True):
    """The delay, packet loss or blocking to apply to one direction of a connection."""

    delay_ms: float = 0.0
    jitter_ms: float = 0.0  # maximum random extra delay
    is_cut: bool = False
    loss: float = 0.0  # fraction of packets lost; each write counts as one packet

    def __post_init__(self) -> None:
        if self.delay_ms < 0 or self.jitter_ms < 0:
            raise ValueError("a delay must be at least 0 ms")
        if not 0 <= self.loss <= 1:
            raise ValueError("loss must be between 0 and 1")


class Rule(Struct, frozen=True, forbid_unknown_fields=True):
    """A network fault for connections from the processes in `pids`, or from all other processes if `is_inverted`."""

    pids: tuple[int, ...]
    is_inverted: bool = False
    incoming: RuleCondition | None = None  # applies to data received from the matching processes
    outgoing: RuleCondition | None = None  # applies to data sent to the matching processes
    port: int = 0  # only match connections to this local port; 0 matches any port


class LinkRules(Struct, frozen=True, forbid_unknown_fields=True):
    rules: tuple[Rule, ...]
    ttl_s: float
    not_after: float = math.inf  # Unix time at which this request expires; a paused member may read it late


class _Measure(NamedTuple):
    longest_wait_ms: float = 0.0
    packets: int = 0
    lost: int = 0


def _total(parts: Iterable[_Measure]) -> _Measure:
    waits, packets, lost = zip(_Measure(), *parts, strict=True)
    return _Measure(max(waits), sum(packets), sum(lost))


class ServerProtocol(Protocol):
    """An asyncio protocol whose `transport` attribute can be replaced with a `Link`."""

    transport: asyncio.Transport

    def data_received(self, data: bytes) -> None: ...
    def eof_received(self) -> bool | None: ...
    def connection_lost(self, exc: Exception | None) -> None: ...
    def pause_writing(self) -> None: ...
    def resume_writing(self) -> None: ...


class _Queue:
    """A FIFO queue that delays the data in one direction. Each item is (due time, arrival time, data)."""

    def __init__(self, deliver: Callable[[bytes], None]) -> None:
        self.size = self.packets = self.lost = 0
        self._longest_s = 0.0
        self.condition = RuleCondition()
        self._deliver = deliver
        self._held: deque[tuple[float, float, bytes]] = deque()
        self._endings: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._random = environment.random()

    def push(self, data: bytes) -> None:
        late_ms = self.condition.delay_ms + self._random.random() * self.condition.jitter_ms
        lost = 0
        while lost < MOST_RETRANSMITS and self._random.random() < self.condition.loss:
            lost += 1
        late_ms += RETRANSMIT_MS * (2**lost - 1)
        self.packets += 1 + lost
        self.lost += lost
        now = self._loop.time()
        due = now + late_ms / 1000
        if self._held:
            due = max(due, self._held[-1][0])
        self._held.append((due, now, data))
        self.size += len(data)
        self._go_on()

    def change(self, condition: RuleCondition) -> None:
        """Switch to a new condition. Queued data is delivered as soon as the new condition allows."""
        if condition == self.condition:
            return
        self.condition, self._longest_s, self.packets, self.lost = condition, 0.0, 0, 0
        if not condition.delay_ms:
            self._held = deque((0.0, came, data) for _, came, data in self._held)
        self._go_on()

    def _go_on(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        now = self._loop.time()
        while self._held and not self.condition.is_cut:
            due, came, data = self._held[0]
            if due > now:
                self._timer = self._loop.call_at(due, self._go_on)
                return
            self._held.popleft()
            self.size -= len(data)
            self._longest_s = max(self._longest_s, now - came)
            self._deliver(data)
        while self._endings and not self._held:
            self._endings.pop(0)()

    def finish(self, ending: Callable[[], None]) -> None:
        """Call `ending` once all queued data has been delivered. No more data may be pushed."""
        self._endings.append(ending)
        self._go_on()

    @property
    def longest_s(self) -> float:
        """The longest time that any data has spent in the queue, including data that is still queued."""
        waiting_s = self._loop.time() - self._held[0][1] if self._held else 0.0
        return max(self._longest_s, waiting_s)

    def drop(self) -> None:
        self._endings.clear()
        self.condition = RuleCondition(is_cut=True)
        self._held.clear()
        self.size = 0


class Link(asyncio.Transport, asyncio.Protocol):
    """A proxy inserted between a connection's transport and its protocol to apply a fault rule."""

    def __init__(self, protocol: ServerProtocol, rule: Rule) -> None:
        super().__init__()
        self.rule = rule
        self._protocol = protocol
        self._real = protocol.transport
        self._incoming = _Queue(self._arrive)
        self._outgoing = _Queue(self._real.write)
        self._is_closing = False
        self._is_reading = True
        protocol.transport = self
        self._real.set_protocol(self)

    def follow(self, rule: Rule) -> None:
        self.rule = rule
        self._change(rule.incoming or RuleCondition(), rule.outgoing or RuleCondition())

    def _change(self, incoming: RuleCondition, outgoing: RuleCondition) -> None:
        self._incoming.change(incoming)
        self._outgoing.change(outgoing)
        self._steer()

    def remove(self) -> None:
        """Deliver all queued data immediately and reconnect the protocol directly to its transport."""
        self._change(RuleCondition(), RuleCondition())
        self._protocol.transport = self._real
        if not self._real.is_closing():
            self._real.set_protocol(cast(asyncio.BaseProtocol, self._protocol))

    @property
    def held_bytes(self) -> int:
        return self._incoming.size + self._outgoing.size

    @property
    def measure(self) -> _Measure:
        both = (self._incoming, self._outgoing)
        return _total(_Measure(1000 * one.longest_s, one.packets, one.lost) for one in both)

    def _arrive(self, data: bytes) -> None:
        self._protocol.data_received(data)
        self._steer()

    def _steer(self) -> None:
        """Pause or resume reading, depending on the protocol's request and on how much data is queued."""
        wants = self._is_reading and self._incoming.size < HELD_BYTES
        if not self._real.is_closing() and wants != self._real.is_reading():
            (self._real.resume_reading if wants else self._real.pause_reading)()

    # ---- asyncio.Protocol methods, called by the real transport ----

    def data_received(self, data: bytes) -> None:
        self._incoming.push(data)
        self._steer()

    def eof_received(self) -> bool | None:
        if not self._incoming.size:
            return self._protocol.eof_received()
        self._incoming.finish(self._end_incoming)
        return True

    def _end_incoming(self) -> None:
        if not self._protocol.eof_received():
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._incoming.drop()
        self._outgoing.drop()
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    # ---- asyncio.Transport methods, called by the wrapped protocol ----

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closing:
            self._outgoing.push(bytes(data))

    def is_closing(self) -> bool:
        return self._is_closing or self._real.is_closing()

    def close(self) -> None:
        self._is_closing = True
        self._outgoing.finish(self._real.close)

    def abort(self) -> None:
        self._is_closing = True
        self._real.abort()

    def pause_reading(self) -> None:
        self._is_reading = False
        self._steer()

    def resume_reading(self) -> None:
        self._is_reading = True
        self._steer()

    def is_reading(self) -> bool:
        return self._is_reading

    def can_write_eof(self) -> bool:
        return self._real.can_write_eof()

    def write_eof(self) -> None:
        self._outgoing.finish(self._real.write_eof)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._real.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._real.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._real.get_write_buffer_size() + self._outgoing.size


class Links:
    """Holds a member's network fault rules and applies them to its connections."""

    def __init__(self) -> None:
        self._protocols: dict[ServerProtocol, int | None] = {}  # protocol -> remote socket id, looked up lazily
        self._links: dict[ServerProtocol, Link] = {}
        self._closed: dict[Rule, _Measure] = {}  # accumulated statistics of closed connections
        self._orders = LinkRules((), 0.0)
        self._timer: asyncio.TimerHandle | None = None

    # ---- connections ----

    def admit(self, protocol: ServerProtocol) -> None:
        """Register a new connection. Call this before passing any data to the protocol."""
        self._protocols[protocol] = None
        if self._orders.rules:
            self._apply((protocol,))

    def forget(self, protocol: ServerProtocol) -> None:
        self._protocols.pop(protocol, None)
        if (link := self._links.pop(protocol, None)) is not None:
            self._closed[link.rule] = _total((self._closed.get(link.rule, _Measure()), link.measure))

    def sockets_of(self, pids: Iterable[int]) -> set[int]:
        """Return the ids of all sockets that these processes have open."""
        from drillyard.emulator.host.far_sockets import numbers_of  # only needed during a network fault

        return set[int]().union(*map(numbers_of, pids))

    def far_socket_of(self, transport: asyncio.Transport) -> int:
        from drillyard.emulator.host.far_sockets import number_of

        far, near = (transport.get_extra_info(name) for name in ("peername", "sockname"))
        return number_of(far, near) if far and near else 0

    # ---- rules ----

    def order(self, orders: LinkRules) -> None:
        """Replace all current rules. The new rules expire after their TTL."""
        if self._timer is not None:
            self._timer.cancel()
        self._orders = orders
        self._closed = {rule: measure for rule, measure in self._closed.items() if rule in orders.rules}
        self._apply(tuple(self._protocols))
        if orders.rules:
            self._timer = asyncio.get_running_loop().call_later(orders.ttl_s, self.order, LinkRules((), 0.0))

    def _apply(self, protocols: Iterable[ServerProtocol]) -> None:
        known = [(rule, self.sockets_of(rule.pids)) for rule in self._orders.rules]
        for protocol in protocols:
            rule = self._rule_for(protocol, known)
            link = self._links.get(protocol)
            if rule is None:
                if link is not None:
                    del self._links[protocol]
                    link.remove()
                continue
            if link is None:
                link = self._links[protocol] = Link(protocol, rule)
            link.follow(rule)

    def _rule_for(self, protocol: ServerProtocol, known: Sequence[tuple[Rule, set[int]]]) -> Rule | None:
        if not known:
            return None
        number = self._protocols[protocol]
        if number is None:
            number = self._protocols[protocol] = self.far_socket_of(protocol.transport)
        _, port, *_ = protocol.transport.get_extra_info("sockname") or ("", 0)
        fitting = (rule for rule, numbers in known if (number in numbers) != rule.is_inverted)
        return next((rule for rule in fitting if rule.port in (0, port)), None)

    def state(self) -> dict[str, Any]:
        """Return the current rules and the measured effect of each."""
        held = sum(link.held_bytes for link in self._links.values())
        rules = [to_builtins(rule) | self._measure_of(rule)._asdict() for rule in self._orders.rules]
        return {"rules": rules, "connections": len(self._links), "held_bytes": held}

    def _measure_of(self, rule: Rule) -> _Measure:
        present = (link.measure for link in self._links.values() if link.rule == rule)
        return _total((self._closed.get(rule, _Measure()), *present))

    # ---- HTTP endpoint ----

    async def answer(self, request: HttpRequest) -> HttpResponse:
        """Set the rules on PUT, and respond with the current state."""
        if request.method != "PUT":
            return json_response(self.state())
        try:
            orders = convert(parse_json(request.body, "the body", endless=True), LinkRules)
        except (ValueError, ValidationError) as error:
            return error_response(str(error), 400)
        if orders.rules and not 0 < orders.ttl_s <= MAX_TTL_S:
            return error_response(f"ttl_s must be above 0 and at most {MAX_TTL_S:.0f}", 400)
        if environment.now() > orders.not_after:
            return error_response("the request has expired: not_after is in the past", 409)
        self.order(orders)
        return json_response(self.state())
