"""Tests that every client resolves a member's advertised address through the `dial` function."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest
from stub_cluster import PDS, TIKVS, StubCluster

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd import PdClient
from drillyard.clients.tikv import AttemptResult, RawClient
from drillyard.model.member import DeployedMember
from drillyard.model.observation import ExpectedCluster, Observation, Probe, Reading
from drillyard.model.topology import Role
from drillyard.probes.prober import Prober

TIMEOUT_S = 60.0
NONCE = b"dial"


class FakeResolver:
    """A `dial` function that resolves host names like a container network and records each lookup."""

    def __init__(self, places: dict[str, str]) -> None:
        self.places = places
        self.asked: list[str] = []

    def __call__(self, address: str) -> str:
        self.asked.append(address)
        if address not in self.places:
            raise ConnectionRefusedError(f"no running container has the address {address}")
        return self.places[address]


def resolve_nothing(address: str) -> str:
    raise ConnectionRefusedError(f"no running container has the address {address}")


def advertised_address(name: str) -> str:
    return f"{name}:{2379 if name in PDS else 20160}"


def status_address(name: str) -> str:
    return f"{name}:20180"


async def advertise_host_names(stub: StubCluster) -> FakeResolver:
    """Make the stubs advertise host names, and return the only resolver that knows them."""
    places = {advertised_address(name): address for name, address in stub.addresses.items()}
    deployment = await stub.runtime.deployment("stub")
    places |= {status_address(name): deployment.member(name).addresses["status"] for name in TIKVS}
    stub.addresses.update({name: advertised_address(name) for name in stub.addresses})
    return FakeResolver(places)


def run_with_resolver(directory: Path, work: Callable[[FakeResolver], Awaitable[None]]) -> None:
    async def run() -> None:
        async with StubCluster(directory) as stub:
            await work(await advertise_host_names(stub))

    asyncio.run(run())


STARTED = ExpectedCluster(
    (
        *(DeployedMember(name, Role.PD, addresses={"client": advertised_address(name)}) for name in PDS),
        *(
            DeployedMember(
                name, Role.TIKV, addresses={"client": advertised_address(name), "status": status_address(name)}
            )
            for name in TIKVS
        ),
    )
)


async def run_all_probes(dial: Dial) -> Observation:
    """Run every probe once and return the observation."""
    now = time.time()
    running = [
        Reading(m.name, Probe.PROCESS, now, now, replace(m, pid=1, started_at=now - 30)) for m in STARTED.members
    ]
    seen = Observation(1, now, STARTED, tuple(running))
    prober = Prober(STARTED, time.time, NONCE, timeout_s=TIMEOUT_S, dial=dial)
    try:
        for ask in (
            prober.probe_pd_quorum,
            prober.probe_timestamps,
            prober.probe_stores,
            prober.probe_region_counts,
            prober.probe_data_path,
        ):
            seen = seen.with_readings(await ask(seen))
    finally:
        await prober.close()
    return seen


# --- resolvable addresses ---


def test_http_uses_resolved_address_and_advertised_host_header() -> None:
    heads: list[str] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhi")
        writer.close()

    async def run() -> bytes:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        place = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        client = HttpClient("pd0:2379", lambda address: {"pd0:2379": place}[address])
        try:
            return (await client.get("/health", timeout_s=TIMEOUT_S)).body
        finally:
            client.close()
            server.close()

    assert asyncio.run(run()) == b"hi"
    assert [line for line in heads[0].split("\r\n") if line.lower().startswith("host:")] == ["Host: pd0:2379"]


def test_each_new_connection_resolves_the_address_again(tmp_path: Path) -> None:
    """A restarted container may have a different IP address."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n%d" % writer.get_extra_info("sockname")[1])
        writer.close()

    async def run() -> None:
        servers = [await asyncio.start_server(serve, "127.0.0.1", 0) for _ in range(2)]
        ports = [server.sockets[0].getsockname()[1] for server in servers]
        places = FakeResolver({"pd0:2379": f"127.0.0.1:{ports[0]}"})
        client = HttpClient("pd0:2379", places)
        assert (await client.get("/", timeout_s=TIMEOUT_S)).body == b"%d" % ports[0]
        places.places["pd0:2379"] = f"127.0.0.1:{ports[1]}"
        assert (await client.get("/", timeout_s=TIMEOUT_S)).body == b"%d" % ports[1]
        assert places.asked == ["pd0:2379"] * 2
        client.close()
        for server in servers:
            server.close()

    asyncio.run(run())


def test_pd_client_resolves_addresses_for_grpc_and_http(tmp_path: Path) -> None:
    async def work(names: FakeResolver) -> None:
        client = PdClient("pd1", advertised_address("pd1"), names)
        view = await client.members(timeout_s=TIMEOUT_S)
        assert view.leader.client_urls == ["http://pd0:2379"], "the advertised URL must not be rewritten"
        assert (await client.query_health(timeout_s=TIMEOUT_S)).status == 200
        assert set(names.asked) == {"pd1:2379"}
        client.close()

    run_with_resolver(tmp_path, work)


def test_raw_client_resolves_the_store_address_from_pd(tmp_path: Path) -> None:
    async def work(names: FakeResolver) -> None:
        client = RawClient([advertised_address(name) for name in PDS], timeout_s=TIMEOUT_S, dial=names)
        written = await client.put(b"a", b"1")
        assert written.is_ok, written
        assert written.store == "tikv0:20160", "the store is identified by its advertised address"
        assert (await client.get(b"a")).value == b"1"
        assert set(names.asked) == {*map(advertised_address, PDS), "tikv0:20160"}
        client.close()

    run_with_resolver(tmp_path, work)


def test_prober_resolves_every_address(tmp_path: Path) -> None:
    async def work(names: FakeResolver) -> None:
        seen = await run_all_probes(names)
        assert [reading for reading in seen.readings if reading.failure is not None] == []
        assert {reading.probe for reading in seen.readings} == set(Probe) - {Probe.PLACEMENT}  # only for a real PD
        assert set(names.asked) == {
            *map(advertised_address, PDS),
            *map(status_address, TIKVS),
            *map(advertised_address, TIKVS),
        }

    run_with_resolver(tmp_path, work)


# --- unresolvable addresses ---


def test_unresolvable_http_address_is_refused() -> None:
    with pytest.raises(CallFailed, match="nothing is listening at pd0:2379") as raised:
        asyncio.run(HttpClient("pd0:2379", resolve_nothing).get("/health", timeout_s=TIMEOUT_S))
    assert raised.value.kind == calls.REFUSED


PD_CALLS: list[tuple[str, Callable[[PdClient], Awaitable[object]]]] = [
    ("gRPC", lambda pd: pd.members(timeout_s=TIMEOUT_S)),
    ("a stream", lambda pd: pd.timestamps(7, 2, timeout_s=TIMEOUT_S)),
    ("HTTP", lambda pd: pd.query_health(timeout_s=TIMEOUT_S)),
]


@pytest.mark.parametrize("ask", [case[1] for case in PD_CALLS], ids=[case[0] for case in PD_CALLS])
def test_unresolvable_pd_address_is_refused(ask: Callable[[PdClient], Awaitable[object]]) -> None:
    async def run() -> None:
        client = PdClient("pd0", "pd0:2379", resolve_nothing)
        try:
            await ask(client)
        finally:
            client.close()

    with pytest.raises(CallFailed, match="nothing is listening at pd0:2379") as raised:
        asyncio.run(run())
    assert raised.value.kind == calls.REFUSED


@pytest.mark.parametrize("gone", ["pd", "tikv0"])
def test_write_to_unresolvable_address_definitely_fails(tmp_path: Path, gone: str) -> None:
    async def work(names: FakeResolver) -> None:
        names.places = {address: place for address, place in names.places.items() if not address.startswith(gone)}
        client = RawClient([advertised_address(name) for name in PDS], timeout_s=TIMEOUT_S, dial=names)
        outcome = await client.put(b"a", b"1")
        assert (outcome.result, outcome.kind) == (AttemptResult.FAILED, calls.REFUSED)
        client.close()

    run_with_resolver(tmp_path, work)


def test_all_probes_fail_if_no_address_resolves() -> None:
    seen = asyncio.run(run_all_probes(resolve_nothing))
    kinds = {reading.probe: reading.failure.kind for reading in seen.readings if reading.failure is not None}
    for probe in (Probe.PD_MEMBERS, Probe.PD_SELF, Probe.PD_HEALTH, Probe.STORE_SELF):
        assert kinds[probe] == calls.REFUSED
    assert kinds[Probe.TIMESTAMPS] == kinds[Probe.DATA_PATH] == calls.NO_LEADER
    assert all(reading.answer is None for reading in seen.readings if reading.probe is not Probe.PROCESS)
