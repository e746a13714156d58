"""Connect from this machine to members in a container network.

On Linux and OrbStack, container IP addresses are directly reachable. Elsewhere a temporary sidecar, the relay,
publishes a loopback port for each member address and forwards the traffic. A test connection decides which method is
used.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager

from drillyard.model.deployment import ContainerNetwork, Deployment
from drillyard.model.topology import LOOPBACK
from drillyard.runtimes.compose import sidecars
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.contract import MemberRoute

ROUTE_MODES = BY_ADDRESS, BY_RELAY = "addresses", "relay"
CONNECT_TIMEOUT_S = 1.0  # a local bridge network accepts or refuses a connection immediately
FIRST_PORT = 40000  # inside the relay

# Source code of the relay. The relay listens on one port per target address, starting at FIRST_PORT, and forwards
# connections until its stdin closes.
RELAY_SOURCE = """
import asyncio, sys
async def passed_on(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
        writer.write_eof()
    except OSError:
        writer.close()
async def main(first, addresses):
    def to(address):
        host, _, port = address.rpartition(":")
        async def serve(reader, writer):
            try:
                far_reader, far_writer = await asyncio.open_connection(host, int(port))
            except OSError:
                writer.transport.abort()
                return
            await asyncio.gather(passed_on(reader, far_writer), passed_on(far_reader, writer))
            writer.close()
            far_writer.close()
        return serve
    for at, address in enumerate(addresses):
        await asyncio.start_server(to(address), "0.0.0.0", first + at)
    print("ready", flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.buffer.read)
asyncio.run(main(int(sys.argv[1]), sys.argv[2:]))
"""


class ContainerIpRoute(MemberRoute):
    """Connects directly to the containers' IP addresses."""

    words = "at their container IP addresses"

    def __init__(self, deployment: Deployment) -> None:
        self._dials = container_addresses(deployment)

    def resolve_address(self, address: str) -> str:
        try:
            return self._dials[address]
        except KeyError:
            raise ConnectionRefusedError(f"no running container has the address {address}") from None

    def refresh(self, deployment: Deployment) -> None:
        self._dials = container_addresses(deployment)


class RelayRoute(MemberRoute):
    """Connects through loopback ports that the relay forwards into the container network."""

    def __init__(self, container: str, ports: dict[str, int]) -> None:
        self.words = f"through the relay {container}"
        self._ports = ports

    def resolve_address(self, address: str) -> str:
        try:
            return f"{LOOPBACK}:{self._ports[address]}"
        except KeyError:
            raise ConnectionRefusedError(f"the relay does not forward {address}") from None


def container_addresses(deployment: Deployment) -> dict[str, str]:
    """Map each member's advertised addresses to its container's current IP address and port."""
    hosts = deployment.network.hosts if deployment.network else {}
    return {
        address: f"{hosts[member.name]}:{address.rpartition(':')[2]}"
        for member in deployment.members
        if member.name in hosts
        for address in member.addresses.values()
    }


@asynccontextmanager
async def open_route(docker: Docker, deployment: Deployment, decided: str | None = None) -> AsyncIterator[MemberRoute]:
    """Provide a route to the members for the duration of the block.

    The connection method is detected automatically, unless `decided` is "addresses" or "relay".
    """
    if decided == BY_ADDRESS or (decided is None and await is_reachable(container_addresses(deployment).values())):
        yield ContainerIpRoute(deployment)
        return
    assert deployment.network is not None
    addresses = [address for member in deployment.members for address in member.addresses.values()]
    async with _run_relay(docker, deployment.network, addresses, deployment.name) as relay:
        yield relay


async def is_reachable(dials: Iterable[str]) -> bool:
    """True if any address accepts or actively refuses a connection, or if there are no addresses to try."""
    trials = [asyncio.ensure_future(_responds(dial)) for dial in dials]
    if not trials:
        return True
    try:
        for trial in asyncio.as_completed(trials):
            if await trial:
                return True
        return False
    finally:
        for trial in trials:
            trial.cancel()
        await asyncio.gather(*trials, return_exceptions=True)


async def _responds(dial: str) -> bool:
    host, _, port = dial.rpartition(":")
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            _, writer = await asyncio.open_connection(host, int(port))
    except ConnectionRefusedError:
        return True
    except (OSError, TimeoutError):
        return False
    writer.close()
    return True


@asynccontextmanager
async def _run_relay(
    docker: Docker, network: ContainerNetwork, addresses: Sequence[str], name: str
) -> AsyncIterator[MemberRoute]:
    await sidecars.ensure_image(docker)
    container = f"drillyard-relay-{name}-{os.urandom(4).hex()}"
    ports = [part for at in range(len(addresses)) for part in ("-p", f"{LOOPBACK}::{FIRST_PORT + at}")]
    options = ("--name", container, "--network", network.name, *ports)
    program = RELAY_SOURCE, str(FIRST_PORT), *addresses
    relay = await sidecars.Sidecar.start(docker, name, options, program, f"the relay into {network.name}")
    try:
        bindings = (await docker.inspect("container", container))[0]["NetworkSettings"]["Ports"]
        given = [int(bindings[f"{FIRST_PORT + at}/tcp"][0]["HostPort"]) for at in range(len(addresses))]
        yield RelayRoute(container, dict(zip(addresses, given, strict=True)))
    finally:
        await relay.close()
