"""Network faults: delays or blocks the traffic on connections to this member.

The fault injector sets rules over HTTP (`controls.LINKS`). A rule selects connections by the pid of the connecting
process, because every member opens its own connections to every other member. Each rule has separate conditions for
incoming and outgoing traffic.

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

MAX_QUEUED_BYTES = 4 << 20  # bytes buffered per connection before applying backpressure
MAX_TTL_S = 3600.0
RETRANSMIT_MS, MAX_RETRANSMITS = 200.0, 6  # Linux's minimum retransmission timeout, doubled on each retry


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


class LinkFaultRule(Struct, frozen=True, forbid_unknown_fields=True):
    """A network fault for connections from the processes in `pids`, or from all other processes if `is_inverted`."""

    pids: tuple[int, ...]
    is_inverted: bool = False
    incoming: RuleCondition | None = None  # applies to data received from the matching processes
    outgoing: RuleCondition | None = None  # applies to data sent to the matching processes
    port: int = 0  # only match connections to this local port; 0 matches any port


class LinkRules(Struct, frozen=True, forbid_unknown_fields=True):
    rules: tuple[LinkFaultRule, ...]
    ttl_s: float
    not_after: float = math.inf  # the request is invalid after this Unix time (a paused member may get it late)


class _LinkStats(NamedTuple):
    longest_wait_ms: float = 0.0
    packets: int = 0
    lost: int = 0


def _merge_stats(parts: Iterable[_LinkStats]) -> _LinkStats:
    waits, packets, lost = zip(_LinkStats(), *parts, strict=True)
    return _LinkStats(max(waits), sum(packets), sum(lost))


class ServerProtocol(Protocol):
    """An asyncio protocol whose `transport` attribute can be replaced with a `LinkFaultProxy`."""

    transport: asyncio.Transport

    def data_received(self, data: bytes) -> None: ...
    def eof_received(self) -> bool | None: ...
    def connection_lost(self, exc: Exception | None) -> None: ...
    def pause_writing(self) -> None: ...
    def resume_writing(self) -> None: ...


class _DelayQueue:
    """A FIFO queue that delays the data in one direction. Each item is (due time, arrival time, data)."""

    def __init__(self, deliver: Callable[[bytes], None]) -> None:
        self.size = self.packets = self.lost = 0
        self._longest_s = 0.0
        self.condition = RuleCondition()
        self._deliver = deliver
        self._held: deque[tuple[float, float, bytes]] = deque()
        self._drain_callbacks: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._random = environment.random()

    def push(self, data: bytes) -> None:
        late_ms = self.condition.delay_ms + self._random.random() * self.condition.jitter_ms
        lost = 0
        while lost < MAX_RETRANSMITS and self._random.random() < self.condition.loss:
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
        self._deliver_due()

    def set_condition(self, condition: RuleCondition) -> None:
        """Change the delay, loss and blocking settings. Queued data is delivered as soon as the new settings allow."""
        if condition == self.condition:
            return
        self.condition, self._longest_s, self.packets, self.lost = condition, 0.0, 0, 0
        if not condition.delay_ms:
            self._held = deque((0.0, came, data) for _, came, data in self._held)
        self._deliver_due()

    def _deliver_due(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        now = self._loop.time()
        while self._held and not self.condition.is_cut:
            due, came, data = self._held[0]
            if due > now:
                self._timer = self._loop.call_at(due, self._deliver_due)
                return
            self._held.popleft()
            self.size -= len(data)
            self._longest_s = max(self._longest_s, now - came)
            self._deliver(data)
        while self._drain_callbacks and not self._held:
            self._drain_callbacks.pop(0)()

    def when_drained(self, ending: Callable[[], None]) -> None:
        """Call `ending` once all queued data has been delivered. No more data may be pushed."""
        self._drain_callbacks.append(ending)
        self._deliver_due()

    @property
    def longest_wait_s(self) -> float:
        """The longest time that any data has spent in the queue, including data that is still queued."""
        waiting_s = self._loop.time() - self._held[0][1] if self._held else 0.0
        return max(self._longest_s, waiting_s)

    def drop(self) -> None:
        self._drain_callbacks.clear()
        self.condition = RuleCondition(is_cut=True)
        self._held.clear()
        self.size = 0


class LinkFaultProxy(asyncio.Transport, asyncio.Protocol):
    """A proxy inserted between a connection's transport and its protocol to apply a fault rule."""

    def __init__(self, protocol: ServerProtocol, rule: LinkFaultRule) -> None:
        super().__init__()
        self.rule = rule
        self._protocol = protocol
        self._real_transport = protocol.transport
        self._incoming = _DelayQueue(self._deliver_incoming)
        self._outgoing = _DelayQueue(self._real_transport.write)
        self._is_closing = False
        self._is_reading = True
        protocol.transport = self
        self._real_transport.set_protocol(self)

    def apply_rule(self, rule: LinkFaultRule) -> None:
        self.rule = rule
        self._set_conditions(rule.incoming or RuleCondition(), rule.outgoing or RuleCondition())

    def _set_conditions(self, incoming: RuleCondition, outgoing: RuleCondition) -> None:
        self._incoming.set_condition(incoming)
        self._outgoing.set_condition(outgoing)
        self._update_flow_control()

    def remove(self) -> None:
        """Deliver all queued data immediately and reconnect the protocol directly to its transport."""
        self._set_conditions(RuleCondition(), RuleCondition())
        self._protocol.transport = self._real_transport
        if not self._real_transport.is_closing():
            self._real_transport.set_protocol(cast(asyncio.BaseProtocol, self._protocol))

    @property
    def buffered_bytes(self) -> int:
        return self._incoming.size + self._outgoing.size

    @property
    def stats(self) -> _LinkStats:
        both = (self._incoming, self._outgoing)
        return _merge_stats(_LinkStats(1000 * one.longest_wait_s, one.packets, one.lost) for one in both)

    def _deliver_incoming(self, data: bytes) -> None:
        self._protocol.data_received(data)
        self._update_flow_control()

    def _update_flow_control(self) -> None:
        """Pause or resume reading, based on the queue size and on whether the wrapped protocol has paused reading."""
        wants = self._is_reading and self._incoming.size < MAX_QUEUED_BYTES
        if not self._real_transport.is_closing() and wants != self._real_transport.is_reading():
            (self._real_transport.resume_reading if wants else self._real_transport.pause_reading)()

    # ---- asyncio.Protocol methods, called by the real transport ----

    def data_received(self, data: bytes) -> None:
        self._incoming.push(data)
        self._update_flow_control()

    def eof_received(self) -> bool | None:
        if not self._incoming.size:
            return self._protocol.eof_received()
        self._incoming.when_drained(self._deliver_eof)
        return True

    def _deliver_eof(self) -> None:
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
        return self._is_closing or self._real_transport.is_closing()

    def close(self) -> None:
        self._is_closing = True
        self._outgoing.when_drained(self._real_transport.close)

    def abort(self) -> None:
        self._is_closing = True
        self._real_transport.abort()

    def pause_reading(self) -> None:
        self._is_reading = False
        self._update_flow_control()

    def resume_reading(self) -> None:
        self._is_reading = True
        self._update_flow_control()

    def is_reading(self) -> bool:
        return self._is_reading

    def can_write_eof(self) -> bool:
        return self._real_transport.can_write_eof()

    def write_eof(self) -> None:
        self._outgoing.when_drained(self._real_transport.write_eof)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._real_transport.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._real_transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._real_transport.get_write_buffer_size() + self._outgoing.size


class LinkFaultController:
    """Holds a member's network fault rules and applies them to its connections."""

    def __init__(self) -> None:
        self._protocols: dict[ServerProtocol, int | None] = {}  # protocol -> remote socket id, looked up lazily
        self._links: dict[ServerProtocol, LinkFaultProxy] = {}
        self._closed_stats: dict[LinkFaultRule, _LinkStats] = {}  # accumulated statistics of closed connections
        self._rule_set = LinkRules((), 0.0)
        self._sockets_by_pid: dict[int, set[int]] = {}
        self._timer: asyncio.TimerHandle | None = None

    # ---- connections ----

    def register(self, protocol: ServerProtocol) -> None:
        """Register a new connection. Call this before passing any data to the protocol."""
        self._protocols[protocol] = None
        if self._rule_set.rules:
            self._apply_rules((protocol,))

    def unregister(self, protocol: ServerProtocol) -> None:
        self._protocols.pop(protocol, None)
        if (link := self._links.pop(protocol, None)) is not None:
            self._closed_stats[link.rule] = _merge_stats((self._closed_stats.get(link.rule, _LinkStats()), link.stats))

    def socket_ids(self, pids: Sequence[int]) -> set[int]:
        """Return the ids of all sockets that these processes have open.

        Listing sockets blocks all traffic, and doing it for each connection of a burst can cost a PD leader its lease.
        The lists are therefore reused until the next iteration of the event loop. Any connection that is registered by
        then was accepted before they were made.
        """
        from drillyard.emulator.host.socket_owners import process_socket_ids  # only needed during a network fault

        if not self._sockets_by_pid:
            asyncio.get_running_loop().call_soon(self._sockets_by_pid.clear)
        for pid in set(pids) - self._sockets_by_pid.keys():
            self._sockets_by_pid[pid] = process_socket_ids(pid)
        return set[int]().union(*(self._sockets_by_pid[pid] for pid in pids))

    def peer_socket_id(self, transport: asyncio.Transport) -> int:
        from drillyard.emulator.host.socket_owners import remote_socket_id

        far, near = (transport.get_extra_info(name) for name in ("peername", "sockname"))
        return remote_socket_id(far, near) if far and near else 0

    # ---- rules ----

    @property
    def has_rules(self) -> bool:
        return bool(self._rule_set.rules)

    def set_rules(self, orders: LinkRules) -> None:
        """Replace all current rules. The new rules expire after their TTL."""
        if self._timer is not None:
            self._timer.cancel()
        self._rule_set = orders
        self._closed_stats = {rule: measure for rule, measure in self._closed_stats.items() if rule in orders.rules}
        self._apply_rules(tuple(self._protocols))
        if orders.rules:
            self._timer = asyncio.get_running_loop().call_later(orders.ttl_s, self.set_rules, LinkRules((), 0.0))

    def _apply_rules(self, protocols: Iterable[ServerProtocol]) -> None:
        known = [(rule, self.socket_ids(rule.pids)) for rule in self._rule_set.rules]
        for protocol in protocols:
            rule = self._rule_for(protocol, known)
            link = self._links.get(protocol)
            if rule is None:
                if link is not None:
                    del self._links[protocol]
                    link.remove()
                continue
            if link is None:
                link = self._links[protocol] = LinkFaultProxy(protocol, rule)
            link.apply_rule(rule)

    def _rule_for(
        self, protocol: ServerProtocol, known: Sequence[tuple[LinkFaultRule, set[int]]]
    ) -> LinkFaultRule | None:
        if not known:
            return None
        number = self._protocols[protocol]
        if number is None:
            number = self._protocols[protocol] = self.peer_socket_id(protocol.transport)
        _, port, *_ = protocol.transport.get_extra_info("sockname") or ("", 0)
        fitting = (rule for rule, numbers in known if (number in numbers) != rule.is_inverted)
        return next((rule for rule in fitting if rule.port in (0, port)), None)

    def state(self) -> dict[str, Any]:
        """Return the current rules and the measured effect of each."""
        held = sum(link.buffered_bytes for link in self._links.values())
        rules = [to_builtins(rule) | self._rule_stats(rule)._asdict() for rule in self._rule_set.rules]
        return {"rules": rules, "connections": len(self._links), "held_bytes": held}

    def _rule_stats(self, rule: LinkFaultRule) -> _LinkStats:
        present = (link.stats for link in self._links.values() if link.rule == rule)
        return _merge_stats((self._closed_stats.get(rule, _LinkStats()), *present))

    # ---- HTTP endpoint ----

    async def handle_request(self, request: HttpRequest) -> HttpResponse:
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
        self.set_rules(orders)
        return json_response(self.state())
