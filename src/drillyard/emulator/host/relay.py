"""A TCP proxy that applies the emulator's network fault rules (see `links`) to a real server.

The relay listens on the server's advertised ports, and the server listens on the same ports at another loopback
address. Data is forwarded unchanged, so TLS works. The relay keeps a port open only while the server is listening on
it. The relay also answers the filter on the server's fsync calls (see `intercepted_syncs`).

Faults are set over a Unix socket. A request is one line of JSON: the link rules, or an object that holds the fsync
delay under the key `controls.SYNCS`. In place of either, `null` changes nothing. The response is the current state.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import cast

import msgspec

from drillyard.emulator.host.intercepted_syncs import InterceptedSyncs
from drillyard.emulator.host.links import LinkFaultController, LinkRules
from drillyard.emulator.host.sync_delay_request import SyncDelayRequest
from drillyard.emulator.host.sync_filter import FilterUnavailable
from drillyard.system.environment import raise_open_files_limit
from drillyard.wire.controls import SYNCS

POLL_S = 0.02

Address = tuple[str, int]
SyncListener = int | FilterUnavailable  # the listener of `sync_filter`, or the reason why there is none


class _ForwardingProtocol(asyncio.Protocol):
    """One side of a proxied connection. Forwards everything that it receives to the other side."""

    transport: asyncio.Transport
    other: _ForwardingProtocol

    def __init__(self, links: LinkFaultController | None = None) -> None:
        """Pass `links` only for the client-facing side, where the fault rules are applied."""
        self._links = links
        self.has_eof = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if self._links is not None:
            self._links.register(self)

    def data_received(self, data: bytes) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.write(data)

    def eof_received(self) -> bool | None:
        self.has_eof = True
        if self.other.has_eof or self.other.transport.is_closing():
            self.transport.close()
        else:
            with contextlib.suppress(OSError):  # the connection was reset
                self.other.transport.write_eof()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        if self._links is not None:
            self._links.unregister(self)
        self.other.transport.close()

    def pause_writing(self) -> None:
        self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        self.other.transport.resume_reading()


def _address_family(host: str) -> int:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


async def _connect(server: Address) -> socket.socket | None:
    with contextlib.suppress(OSError), contextlib.ExitStack() as on_failure:
        connection = on_failure.enter_context(socket.socket(_address_family(server[0]), proto=socket.IPPROTO_TCP))
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, server)
        on_failure.pop_all()
        return connection
    return None


async def _proxy_connection(links: LinkFaultController, accepted: socket.socket, server: Address) -> None:
    if (made := await _connect(server)) is None:
        accepted.close()
        return
    outer, inner = _ForwardingProtocol(links), _ForwardingProtocol()
    outer.other, inner.other = inner, outer
    begin = asyncio.get_running_loop().connect_accepted_socket
    # Set up both sides together, so that both are ready before any data arrives.
    await asyncio.gather(begin(lambda: outer, accepted), begin(lambda: inner, made))


async def _listen(links: LinkFaultController, advertised: Address, server: Address) -> None:
    while (probe := await _connect(server)) is None:  # noqa: ASYNC110 - another process opens the port
        await asyncio.sleep(POLL_S)
    probe.close()
    listener = socket.create_server(advertised, family=_address_family(advertised[0]), backlog=1024)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted sockets inherit this option
    listener.setblocking(False)
    async with asyncio.TaskGroup() as calls:
        while True:
            try:
                accepted, _ = await asyncio.get_running_loop().sock_accept(listener)
                calls.create_task(_proxy_connection(links, accepted, server))
            except OSError:  # too many open files, or the client disconnected
                await asyncio.sleep(POLL_S)


def _control_links(links: LinkFaultController, settings: object) -> object:
    if (rules := msgspec.convert(settings, LinkRules | None)) is not None:
        _reject_if_late(rules.not_after)
        links.set_rules(rules)
    return links.state()


def _control_syncs(syncs: InterceptedSyncs | FilterUnavailable, settings: object) -> object:
    if isinstance(syncs, FilterUnavailable):
        return {"obstacle": str(syncs)}
    if (delay := msgspec.convert(settings, SyncDelayRequest | None)) is not None:
        _reject_if_late(delay.not_after)
        syncs.set_delay(delay)
    return syncs.state()


def _reject_if_late(not_after: float) -> None:
    if time.time() > not_after:
        raise TimeoutError("the request has expired")


async def _handle_control_request(
    links: LinkFaultController,
    syncs: InterceptedSyncs | FilterUnavailable,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    with closing(writer), contextlib.suppress(OSError, msgspec.DecodeError):
        request = msgspec.json.decode(await reader.readline())
        is_for_syncs = isinstance(request, dict) and SYNCS in request
        state = _control_syncs(syncs, request[SYNCS]) if is_for_syncs else _control_links(links, request)
        writer.write(json.dumps(state).encode())


async def _serve(
    control: Path, host: str, inner_host: str, ports: Sequence[int], lifeline: int, sync_listener: SyncListener
) -> None:
    def exit_now() -> None:
        """Exit immediately, so that the ports are free as soon as the server has exited."""
        control.unlink(missing_ok=True)
        os._exit(0)

    links = LinkFaultController()
    syncs = InterceptedSyncs(sync_listener, control.parent) if isinstance(sync_listener, int) else sync_listener
    await asyncio.start_unix_server(partial(_handle_control_request, links, syncs), control)
    asyncio.get_running_loop().add_reader(lifeline, exit_now)
    await asyncio.gather(*(_listen(links, (host, port), (inner_host, port)) for port in ports))


def run(
    control: Path, host: str, inner_host: str, ports: Sequence[int], lifeline: int, sync_listener: SyncListener
) -> None:
    """Run the relay until the `lifeline` pipe reaches EOF."""
    raise_open_files_limit()
    asyncio.run(_serve(control, host, inner_host, ports, lifeline, sync_listener))
