"""An in-memory network with the latency and bandwidth of a single rack.

Each host transmits one write at a time, so writes queue up when its link is saturated. As with TCP, bytes arrive in
order and are never lost, and a paused process still accepts connections and data. Network faults are applied by the
members themselves, as they are on real sockets.

A machine that is powered off sends nothing, not even a reset, until a new process starts on it.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections import deque
from collections.abc import Callable
from itertools import chain, count
from typing import Any, cast

from drillyard.runtimes.virtual.loop import (
    NO_REAL_IO_MESSAGE,
    SECOND_US,
    VirtualEnvironment,
    VirtualLoop,
    VirtualScheduler,
)

SUBNET = "192.0.2."  # reserved for documentation, so no real host uses it
MIN_LATENCY_US, MAX_LATENCY_US = 200, 300  # range of the one-way latency, sampled for each write
WRITE_US = 50  # fixed transmission time per write
BLOCK_BYTES, BLOCK_US = 12_500, 100  # additional transmission time per full block (1 Gbit/s)
BUFFER_BYTES = 2 << 20  # combined size of the sender's and receiver's kernel buffers
HIGH_WATER = 64 << 10
FIRST_PORT = 32768
SYN_RETRY_S, CONNECT_ATTEMPTS = 1.0, 20  # a connection to a silent machine times out after these attempts

Address = tuple[str, int]
Factory = Callable[[], asyncio.BaseProtocol]
_NO_PROTOCOL = asyncio.Protocol()  # ignores all events; a socket has it before it is opened and after it is closed


class VirtualNetwork:
    """The state that all hosts of a simulation share."""

    def __init__(self) -> None:
        self.listeners: dict[Address, ListeningSocket] = {}
        self.powered_off: dict[str, list[Socket]] = {}  # machine -> the far ends of the connections that it had


class ListeningSocket:
    """Stands in for both an `asyncio.Server` and its listening socket."""

    def __init__(self, host: VirtualHost, address: Address, factory: Factory) -> None:
        self.host = host
        self.factory = factory
        self.sockets = (self,)
        self._address = address

    def getsockname(self) -> Address:
        return self._address

    def close(self) -> None:
        if self.host.listeners.get(self._address) is self:
            del self.host.listeners[self._address]


class VirtualHost(VirtualLoop):
    """A simulated process's event loop, with networking."""

    delivers_whole_writes = True  # lets gRPC do without HTTP/2 framing (see `wire.packed_frames`)

    def __init__(
        self,
        schedule: VirtualScheduler,
        environment: VirtualEnvironment,
        name: str,
        network: VirtualNetwork,
    ) -> None:
        super().__init__(schedule, environment)
        self.name = name
        self.network = network
        self.listeners = network.listeners
        self._powered_off = network.powered_off
        self.sockets: dict[Socket, None] = {}
        self._ports = count(FIRST_PORT)
        self._sending_until_us = 0
        latencies_us = range(MIN_LATENCY_US, MAX_LATENCY_US)
        self._latencies_us = chain.from_iterable(environment.random.choices(latencies_us, k=256) for _ in count())
        for orphan in self._powered_off.pop(name, ()):  # as the machine's response to their next retransmission
            orphan.host.call_soon(orphan.reset)

    def power_off(self) -> None:
        """Drop all connections without telling the other ends, and ignore new ones. `close` must follow."""
        self._powered_off[self.name] = [socket.peer for socket in self.sockets]
        for socket in tuple(self.sockets):
            socket.vanish()

    def reserve_link(self, size: int) -> int:
        """Reserve the link for a write of `size` bytes, and return the data's arrival time in microseconds."""
        now_us, free_us = self.schedule.now_us, self._sending_until_us
        sent_us = (free_us if free_us > now_us else now_us) + WRITE_US
        if size >= BLOCK_BYTES:
            sent_us += size // BLOCK_BYTES * BLOCK_US
        self._sending_until_us = sent_us
        return sent_us + next(self._latencies_us)

    async def create_server(self, factory: Factory, host: str, port: int, **_: Any) -> ListeningSocket:  # type: ignore[override]
        if host != self.name or self.is_closed():
            raise OSError(errno.EADDRNOTAVAIL, NO_REAL_IO_MESSAGE)
        self.check_address_free((host, port))
        listener = self.listeners[host, port] = ListeningSocket(self, (host, port), factory)
        return listener

    def check_address_free(self, address: Address) -> None:
        if address in self.listeners:
            raise OSError(errno.EADDRINUSE, "Address already in use")

    async def create_connection(  # type: ignore[override]
        self, factory: Factory, host: str = "", port: int = 0, **_: Any
    ) -> tuple[Socket, asyncio.BaseProtocol]:
        if not host.startswith(SUBNET):
            raise OSError(errno.ENETUNREACH, NO_REAL_IO_MESSAGE)
        await asyncio.sleep(2 * (self.reserve_link(0) - self.schedule.now_us) / SECOND_US)
        attempts = 0
        while host in self._powered_off:
            if (attempts := attempts + 1) > CONNECT_ATTEMPTS:
                raise OSError(errno.ETIMEDOUT, "Connection timed out")
            await asyncio.sleep(SYN_RETRY_S)
        listener = self.listeners.get((host, port))
        if listener is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        near, far = Socket(self, (self.name, next(self._ports))), Socket(listener.host, (host, port))
        near.peer, far.peer = far, near
        listener.host.call_soon(far.open, listener.factory)
        near.open(factory)
        return near, near.get_protocol()

    def close(self) -> None:
        """Close all listeners and connections, as the kernel does when a process is killed."""
        for listener in [one for one in self.listeners.values() if one.host is self]:
            listener.close()
        for socket in tuple(self.sockets):
            socket.release()
        super().close()


class Socket(asyncio.Transport):
    """One end of a virtual TCP connection. Internally, an empty message signals EOF."""

    peer: Socket

    def __init__(self, host: VirtualHost, address: Address) -> None:
        super().__init__()
        self.host = host
        self.address = address
        self._protocol = _NO_PROTOCOL
        self._unread: deque[bytes] = deque()  # data received while reading is paused
        self._is_reading = True
        self._is_closed = False
        self._has_vanished = False
        self._has_sent_eof = False
        self._last_arrival_us = 0  # arrival time of the last write
        self._sent_bytes = 0  # bytes sent that the peer has not yet read
        self._pause_above_bytes = BUFFER_BYTES + HIGH_WATER
        self._is_writing_paused = False
        host.sockets[self] = None

    def open(self, factory: Factory) -> None:
        if not self._is_closed:
            self._protocol = protocol = cast(asyncio.Protocol, factory())
            protocol.connection_made(self)

    def get_protocol(self) -> asyncio.Protocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast(asyncio.Protocol, protocol)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return {"sockname": self.address, "peername": self.peer.address}.get(name, default)

    # ---- Writing ----

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not data or self._has_sent_eof:
            return
        self._send(data if type(data) is bytes else bytes(data))
        if self._sent_bytes > self._pause_above_bytes and not self._is_writing_paused:
            self._is_writing_paused = True
            self._protocol.pause_writing()

    def _send(self, data: bytes) -> None:
        size, peer = len(data), self.peer
        self._sent_bytes += size
        if (arrival_us := self.host.reserve_link(size)) > self._last_arrival_us:
            self._last_arrival_us = arrival_us
        if not peer._is_closed:
            peer.host.call_at_us(self._last_arrival_us, (peer._on_data, data))
        elif data and not peer._has_vanished:  # the reset takes as long to come back
            self.host.call_at_us(2 * self._last_arrival_us - self.host.schedule.now_us, (self.reset,))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not self._has_sent_eof:
            self._has_sent_eof = True
            self._send(b"")

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._pause_above_bytes = BUFFER_BYTES + (HIGH_WATER if high is None else high)

    def get_write_buffer_size(self) -> int:
        return max(0, self._sent_bytes - BUFFER_BYTES)

    def _resume_writing(self) -> None:
        if self._is_writing_paused and not self._is_closed:
            self._is_writing_paused = False
            self._protocol.resume_writing()

    # ---- Reading ----

    def _on_data(self, data: bytes, is_next: bool = False) -> None:
        if self._is_closed:
            return
        if not is_next and (self._unread or not self._is_reading):
            self._unread.append(data)
            return
        peer = self.peer
        peer._sent_bytes -= len(data)
        if peer._is_writing_paused and peer._sent_bytes <= BUFFER_BYTES:
            peer.host.call_soon(peer._resume_writing)
        if data:
            self._protocol.data_received(data)
        elif not self._protocol.eof_received():
            self.close()

    def _drain_unread(self) -> None:
        while self._unread and self._is_reading and not self._is_closed:
            self._on_data(self._unread.popleft(), is_next=True)

    def is_reading(self) -> bool:
        return self._is_reading and not self._is_closed

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            if self._unread:
                self.host.call_soon(self._drain_unread)

    # ---- Closing ----

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self._close_with_error(None)

    abort = close

    def reset(self) -> None:
        self._close_with_error(ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)))

    def _close_with_error(self, error: OSError | None) -> None:
        if not self._is_closed:
            self.release()
            self.host.call_soon(self._notify_protocol_of_close, error)

    def _notify_protocol_of_close(self, error: OSError | None) -> None:
        protocol, self._protocol = self._protocol, _NO_PROTOCOL
        protocol.connection_lost(error)

    def vanish(self) -> None:
        """Close the socket without notifying its protocol or the other end."""
        self._is_closed = self._has_vanished = self._has_sent_eof = True
        del self.host.sockets[self]

    def release(self) -> None:
        """Close the socket without notifying its protocol."""
        self._is_closed = True
        del self.host.sockets[self]
        self.write_eof()
        if self.peer._sent_bytes:  # closing with unread data resets the connection
            self.peer.host.call_at_us(
                max(self._last_arrival_us, self.host.schedule.now_us) + MIN_LATENCY_US, (self.peer.reset,)
            )
