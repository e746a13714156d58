"""PD members without stores, on virtual time: the asynchronous counterpart of `PdProcesses`.

The members are the shipped server, run by the virtual runtime's keeper. They share one simulated host, so a port
identifies a member, as it does with processes.
"""

from __future__ import annotations

import asyncio
import http.client
import io
import json
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from drillyard.model.deployment import Operation
from drillyard.model.topology import Member, Purpose, Role, Topology
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.virtual import world
from drillyard.runtimes.virtual.keeper import VirtualKeeper
from drillyard.runtimes.virtual.network import SUBNET
from drillyard.wire.rpc import Channel
from tests.support.fake_stores import FakeStores, PdClient
from tests.support.pd_processes import CONFIG
from tests.support.waiting import until_async

HOST = f"{SUBNET}10"
V1 = "/pd/api/v1"


def on_virtual_pds(
    home: Path, steps: Callable[[VirtualPds], Awaitable[None]], members: int = 3, config: str = CONFIG, seed: int = 1
) -> None:
    """Run `await steps(servers)` once all members are healthy. `config` is the text of their configuration file."""

    async def work(made: world.VirtualWorld) -> None:
        await made.runtime.prepare(UpRequest("test", Topology.of(pd=members, tikv=0), runtime="virtual"))
        servers = VirtualPds(made.runtime.keepers["test"], config)
        await servers.start()
        await servers.wait_until_healthy()
        await steps(servers)

    async def run() -> None:
        with world.create(home, seed) as made:
            await made.run(work(made))

    asyncio.run(run())


class VirtualPds:
    """Members are addressed by their index (`place`). Connections need no cleanup: they end with the simulation."""

    def __init__(self, keeper: VirtualKeeper, config: str) -> None:
        self._keeper = keeper
        self._config = config
        self.names = [member.name for member in keeper.plan.topology.members]
        self.client_ports = [2379 + 2 * place for place in range(len(self.names))]
        self.peer_ports = [port + 1 for port in self.client_ports]
        founders = Topology(tuple(self._member(place) for place in range(len(self.names))))
        self._set_members(*(replace(member, membership=founders.initial_cluster) for member in founders.members))

    def _member(self, place: int, membership: str = "") -> Member:
        ports = {Purpose.CLIENT: self.client_ports[place], Purpose.PEER: self.peer_ports[place]}
        return Member(self.names[place], Role.PD, HOST, ports, membership=membership)

    def _set_members(self, *members: Member) -> None:
        self._keeper.plan = plan = replace(self._keeper.plan, topology=Topology(members))
        for member in members:
            plan.config_path(member.name).write_text(self._config)

    def add(self, name: str) -> int:
        """Add a member that joins the existing ones when it is started, and return its place."""
        join = "--join=" + ",".join(f"http://{HOST}:{port}" for port in self.client_ports)
        place = len(self.names)
        self.names.append(name)
        self.client_ports.append(self.client_ports[-1] + 2)
        self.peer_ports.append(self.peer_ports[-1] + 2)
        self._set_members(*self._keeper.plan.topology.members, self._member(place, join))
        return place

    # ---- lifecycle ----

    @property
    def running(self) -> list[int]:
        return [place for place, name in enumerate(self.names) if name in self._keeper.runs]

    async def start(self, *places: int) -> None:
        """Start the given members, or all of them."""
        await self._act(Operation.START, *(places or range(len(self.names))))

    async def kill(self, *places: int) -> None:
        """Like SIGKILL, for all given members at the same instant."""
        await self._act(Operation.KILL, *places)

    async def pause(self, place: int) -> None:
        """Like SIGSTOP: the member's sockets still accept connections and data."""
        await self._act(Operation.PAUSE, place)

    async def resume(self, place: int) -> None:
        await self._act(Operation.RESUME, place)

    async def _act(self, operation: Operation, *places: int) -> None:
        for place in places:
            await self._keeper.act(self.names[place], operation)

    def log(self, place: int) -> Path:
        return self._keeper.plan.log_path(self.names[place])

    # ---- gRPC ----

    def channel(self, place: int) -> Channel:
        return Channel(HOST, self.client_ports[place])

    def client(self) -> PdClient:
        return PdClient(self.client_ports, HOST)

    def fake_stores(self) -> FakeStores:
        return FakeStores(self.client_ports, [f"127.0.0.1:3{place}160" for place in range(3)], HOST)

    # ---- HTTP ----

    async def _request(self, place: int, method: str, path: str, data: bytes = b"") -> tuple[int, str, bytes]:
        reader, writer = await asyncio.open_connection(HOST, self.client_ports[place])
        head = f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\nContent-Length: {len(data)}\r\n\r\n"
        with closing(writer):
            writer.write(head.encode() + data)
            received = await reader.read()
        with http.client.HTTPResponse(SimpleNamespace(makefile=lambda _: io.BytesIO(received))) as answer:
            answer.begin()
            return answer.status, answer.headers.get("Content-Type", ""), answer.read()

    async def get(self, place: int, path: str) -> tuple[int, str, bytes]:
        """Status (0 if there is no response within 5 seconds), content type and body."""
        with suppress(OSError):
            async with asyncio.timeout(5):
                return await self._request(place, "GET", path)
        return 0, "", b""

    async def ask(self, place: int, path: str) -> Any:
        """The JSON of a response with status 200, otherwise None."""
        status, _, body = await self.get(place, path)
        return json.loads(body) if status == 200 else None

    async def send(self, place: int, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Status and JSON of the response, or its text for an error that is not JSON."""
        async with asyncio.timeout(15):
            status, _, text = await self._request(
                place, method, path, b"" if body is None else json.dumps(body).encode()
            )
        try:
            return status, json.loads(text)
        except ValueError:
            if status == 200:
                raise
            return status, text.decode()

    async def member_names(self, place: int) -> list[str]:
        answer = await self.ask(place, f"{V1}/members")
        return sorted(member["name"] for member in answer["members"]) if answer else []

    # ---- waiting ----

    async def wait_for_leader(self, *places: int, among: list[int] | None = None) -> int:
        """Wait until the given members (default: all running ones) agree on a leader, optionally one of `among`."""

        async def agreed() -> str | None:
            answers = [await self.ask(place, f"{V1}/leader") for place in places or self.running]
            names = {answer["name"] if answer else None for answer in answers}
            name = names.pop() if len(names) == 1 else None
            return name if name and (among is None or self.names.index(name) in among) else None

        what = "a leader" if among is None else f"a leader among {among}"
        return self.names.index(await until_async(agreed, what, timeout_s=20, interval_s=0.1))

    async def wait_until_healthy(self, *places: int) -> None:
        """Wait until each given member (default: all running ones) reports exactly these members as healthy."""
        places = places or tuple(self.running)

        async def is_healthy() -> bool:
            for place in places:
                health = await self.ask(place, f"{V1}/health") or []
                if {each["name"] for each in health if each["health"]} != {self.names[each] for each in places}:
                    return False
            return True

        await until_async(is_healthy, f"members {places} are healthy", interval_s=0.1)
