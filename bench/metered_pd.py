"""Run a real PD, optionally behind a TCP proxy that counts the HTTP requests that Drillyard sends to it."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import subprocess
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path

from bench.plan import BenchFailed
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd import PdClient
from drillyard.system.http_server import LOOPBACK

BINARIES = Path(os.environ.get("DRILLYARD_REAL_PD_DIR") or Path(__file__).parents[1] / ".cache" / "real-pd")
CHUNK_BYTES = 64 << 10
_REQUEST = re.compile(rb"(?:GET|POST|PUT|DELETE) (/[^ ?]*)")
_REGION_LIST = re.compile(rb'\{\s*"count":\s*(\d+),\s*"regions":\s*\[')


@dataclass(slots=True)
class PdUsage:
    """Totals by request path. `regions` is the full length of each list, even if the client read only its start."""

    requests: Counter[str] = field(default_factory=Counter)
    response_bytes: Counter[str] = field(default_factory=Counter)
    regions: Counter[str] = field(default_factory=Counter)


class MeteredPd:
    def __init__(self, port: int) -> None:
        self._port = port
        self.direct_address = self.advertised_address = f"{LOOPBACK}:{port}"
        self._usage = PdUsage()
        self._tasks: set[asyncio.Task[None]] = set()  # asyncio keeps only weak references

    def take_usage(self) -> PdUsage:
        """Return the usage since the last call."""
        usage, self._usage = self._usage, PdUsage()
        return usage

    def accept(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        self._tasks.add(task := asyncio.create_task(self._relay(from_client, to_client)))
        task.add_done_callback(self._tasks.discard)

    async def _relay(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        path, answered = "", asyncio.Event()

        async def relay_responses() -> None:
            with suppress(OSError), closing(to_client):
                while chunk := await from_pd.read(CHUNK_BYTES):
                    if path:
                        self._usage.response_bytes[path] += len(chunk)
                    if path and not answered.is_set() and (found := _REGION_LIST.search(chunk)):
                        self._usage.regions[path] += int(found[1])
                    answered.set()
                    to_client.write(chunk)
                    await to_client.drain()
            answered.set()

        with suppress(OSError), closing(to_client):
            from_pd, to_pd = await asyncio.open_connection(LOOPBACK, self._port)
            with closing(to_pd), ExitStack() as cleanup:
                cleanup.callback(asyncio.create_task(relay_responses()).cancel)
                while chunk := await from_client.read(CHUNK_BYTES):
                    if (found := _REQUEST.match(chunk)) and b"Go-http-client" not in chunk:  # PD also calls itself
                        path = found[1].decode()
                        self._usage.requests[path] += 1
                        answered.clear()
                    to_pd.write(chunk)
                if path:
                    await answered.wait()  # a list also counts if the client has stopped waiting for it


@asynccontextmanager
async def run_pd(folder: Path, *, is_metered: bool = True, version: str = "81") -> AsyncIterator[MeteredPd]:
    """Start a single PD member and wait until it is the leader."""
    if not (binary := BINARIES / f"pd-server-{version}").exists():
        raise BenchFailed(f"{binary} is missing; run scripts/build-real-pd")
    async with AsyncExitStack() as opened:
        with socket.create_server((LOOPBACK, 0)) as client, socket.create_server((LOOPBACK, 0)) as peer:
            pd, peer_port = MeteredPd(client.getsockname()[1]), peer.getsockname()[1]
            if is_metered:
                proxy = opened.enter_context(closing(await asyncio.start_server(pd.accept, LOOPBACK, 0)))
                pd.advertised_address = f"{LOOPBACK}:{proxy.sockets[0].getsockname()[1]}"
        process = await asyncio.create_subprocess_exec(
            binary,
            *("--name=pd0", f"--data-dir={folder}/pd", "-L=error", f"--peer-urls=http://{LOOPBACK}:{peer_port}"),
            *(f"--client-urls=http://{pd.direct_address}", f"--advertise-client-urls=http://{pd.advertised_address}"),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        opened.push_async_callback(process.wait)
        opened.callback(process.kill)
        await _wait_for_leader(pd.direct_address)
        yield pd


async def _wait_for_leader(address: str) -> None:
    async with asyncio.timeout(60):
        while True:
            with suppress(CallFailed), closing(PdClient("pd0", address)) as client:
                view = await client.members(timeout_s=2)
                await client.timestamps(view.header.cluster_id, 1, timeout_s=2)
                if view.leader.name:
                    return
            await asyncio.sleep(0.2)
