"""Connect to pods through loopback ports that the Kubernetes API server forwards.

Pod addresses are never used directly, because on this machine's network they may belong to unrelated hosts.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

from drillyard.clients.calls import split_address
from drillyard.errors import MissingPermission, RuntimeRefusal, StartRefused
from drillyard.model.deployment import Deployment
from drillyard.model.topology import LOOPBACK
from drillyard.runtimes.contract import MemberRoute
from drillyard.runtimes.kubernetes.api import KubernetesApi

DATA_CHANNEL = b"\0"  # prefix of the data channel; channel 1 carries errors
CHUNK = 32 << 10


class ForwardedRoute(MemberRoute):
    words = "by port forwarding"

    def __init__(self, dials: Mapping[str, str]) -> None:
        self._dials = dials
        self._down: frozenset[str] = frozenset()

    def resolve_address(self, address: str) -> str:
        if address in self._down or address not in self._dials:
            raise ConnectionRefusedError(f"no running pod has the address {address}")
        return self._dials[address]

    def refresh(self, deployment: Deployment) -> None:
        down = (member for member in deployment.members if not member.running or member.pending)
        self._down = frozenset(address for member in down for address in member.addresses.values())


def loopback_address_for(host: str) -> str:
    """Return a stable loopback address that represents a member's host name on this machine."""
    digest = hashlib.sha256(host.encode()).digest()
    return f"127.{64 + digest[0] % 128}.{digest[1]}.{1 + digest[2] % 254}"


@asynccontextmanager
async def forward_ports(
    api: KubernetesApi, pods: Mapping[str, str], *, is_for_clients: bool = False
) -> AsyncIterator[ForwardedRoute]:
    """Forward a local port for each entry in `pods`, which maps member addresses to pod names.

    By default the local ports are ephemeral. If `is_for_clients` is true, each member keeps its own port number and
    gets a separate loopback address from `loopback_address_for`.
    """
    if not await api.is_allowed("get", "pods/portforward"):
        raise MissingPermission(f"the user of context {api.place.context!r} lacks permission to get pods/portforward")
    connections: set[asyncio.Task[None]] = set()

    def accept(pod: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.add(task := asyncio.create_task(_forward(api, pod, port, reader, writer)))
        task.add_done_callback(connections.discard)

    dials = {}
    try:
        async with AsyncExitStack() as listening:
            for address, pod in pods.items():
                host, port = split_address(address)
                here = (loopback_address_for(host), port) if is_for_clients else (LOOPBACK, 0)
                try:
                    server = await asyncio.start_server(partial(accept, pod, port), *here)
                except OSError as error:
                    fix = "stop the process that uses this port or, on macOS, run `sudo ifconfig lo0 alias ADDRESS`"
                    raise StartRefused(f"cannot listen on {here[0]}:{here[1]}: {error.strerror}", fix) from error
                listening.callback(server.close)
                dials[address] = f"{here[0]}:{server.sockets[0].getsockname()[1]}"
            yield ForwardedRoute(dials)
    finally:
        for task in connections:
            task.cancel()
        await asyncio.gather(*connections, return_exceptions=True)


async def _forward(
    api: KubernetesApi, pod: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Forward one connection to a pod. Errors are reported to the client by closing the connection."""
    try:
        with suppress(RuntimeRefusal):
            async with api.open_websocket(pod, "portforward", ports=port) as session:
                ways = [
                    asyncio.create_task(way) for way in (_copy_to_pod(reader, session), _copy_from_pod(session, writer))
                ]
                try:
                    await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    for way in ways:
                        way.cancel()
                    await asyncio.gather(*ways, return_exceptions=True)
    finally:
        writer.close()


async def _copy_to_pod(reader: asyncio.StreamReader, session: Any) -> None:
    while data := await reader.read(CHUNK):
        await session.send_bytes(DATA_CHANNEL + data)


async def _copy_from_pod(session: Any, writer: asyncio.StreamWriter) -> None:
    for _ in range(2):  # skip the first message on each channel, which holds the port number
        await session.receive_bytes()
    while (message := await session.receive_bytes()).startswith(DATA_CHANNEL):
        writer.write(message[1:])
        await writer.drain()
