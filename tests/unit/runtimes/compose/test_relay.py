"""Tests for the relay into a container network, and for choosing between the relay and direct connections."""

from __future__ import annotations

import asyncio
import contextlib
import random
import shlex
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from fake_docker import FakeDocker, container, is_gone

from drillyard.errors import Misuse
from drillyard.model.deployment import ContainerNetwork, Deployment
from drillyard.runtimes.compose import compose_file, member_routes, records, sidecars
from drillyard.runtimes.compose.docker import Docker, DockerCommandFailed
from drillyard.runtimes.compose.exits import JournalSummary
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.compose.runtime import ComposeRuntime
from drillyard.runtimes.home import Home
from drillyard.system.waiting import Clock, Deadline, poll_until

PATIENCE_S = 60.0
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def two_free_ports() -> int:
    """Return the first of two consecutive free ports."""
    while True:
        first = random.randrange(20000, 32000)
        with contextlib.suppress(OSError), socket.socket() as one, socket.socket() as other:
            one.bind(("0.0.0.0", first))
            other.bind(("0.0.0.0", first + 1))
            return first


@pytest.fixture
def nowhere() -> Iterator[str]:
    """Yield a reserved address that refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


@asynccontextmanager
async def echo(prefix: bytes = b"") -> AsyncIterator[str]:
    """Run a server that echoes its input after EOF, and yield its address."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(prefix + await reader.read())
        with contextlib.suppress(ConnectionError):
            await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()


@asynccontextmanager
async def relay(*addresses: str) -> AsyncIterator[tuple[int, asyncio.subprocess.Process]]:
    """Run the relay script and yield its first port and its process. Retry if the ports are taken."""
    first, process = await spawn_relay(addresses)
    while (line := await stdout_of(process).readline()).strip() != b"ready":
        assert line == b"", line
        await process.wait()
        first, process = await spawn_relay(addresses)
    try:
        yield first, process
    finally:
        close(process)
        await process.wait()


async def spawn_relay(addresses: tuple[str, ...]) -> tuple[int, asyncio.subprocess.Process]:
    first, pipe = two_free_ports(), asyncio.subprocess.PIPE
    program = (sys.executable, "-c", member_routes.RELAY_SOURCE, str(first), *addresses)
    return first, await asyncio.create_subprocess_exec(*program, stdin=pipe, stdout=pipe)


def stdout_of(process: asyncio.subprocess.Process) -> asyncio.StreamReader:
    assert process.stdout is not None
    return process.stdout


def close(process: asyncio.subprocess.Process) -> None:
    assert process.stdin is not None
    process.stdin.close()


def with_relay(addresses: Callable[[str], tuple[str, str]], work: Callable[[int], Awaitable[None]]) -> None:
    """Run an echo server and a relay to `addresses(echo address)`, then call `work` with the relay's first port."""

    async def run() -> None:
        async with asyncio.timeout(PATIENCE_S), echo() as there, relay(*addresses(there)) as (first, _):
            await work(first)

    asyncio.run(run())


async def connect_to(port: int) -> Streams:
    return await asyncio.open_connection("127.0.0.1", port)


def test_relay_is_bidirectional_and_supports_half_close() -> None:
    async def work(first: int) -> None:
        for port in (first, first + 1):
            reader, writer = await connect_to(port)
            writer.write(b"all that ")
            writer.write(b"\x00\xff is said")
            writer.write_eof()  # the echo server responds only after EOF
            assert await reader.read() == b"all that \x00\xff is said"
            writer.close()

    with_relay(lambda there: (there, there), work)


def test_large_payload_is_relayed_intact() -> None:
    data = bytes(range(256)) * 8192  # 2 MiB

    async def work(first: int) -> None:
        reader, writer = await connect_to(first)
        writer.write(data)
        writer.write_eof()
        assert await reader.read() == data
        writer.close()

    with_relay(lambda there: (there, there), work)


def test_concurrent_connections_are_independent() -> None:
    async def say(port: int, word: bytes) -> bytes:
        reader, writer = await connect_to(port)
        writer.write(word)
        writer.write_eof()
        answer = await reader.read()
        writer.close()
        return answer

    async def work(first: int) -> None:
        words = [b"%d" % at for at in range(20)]
        assert await asyncio.gather(*(say(first + at % 2, word) for at, word in enumerate(words))) == words

    with_relay(lambda there: (there, there), work)


def test_each_port_leads_to_its_own_address() -> None:
    async def run() -> list[bytes]:
        answers = []
        async with asyncio.timeout(PATIENCE_S), echo(b"one") as one, echo(b"two") as two, relay(one, two) as (first, _):
            for port in (first, first + 1):
                reader, writer = await connect_to(port)
                writer.write_eof()
                answers.append(await reader.read())
                writer.close()
        return answers

    assert asyncio.run(run()) == [b"one", b"two"]


def test_unreachable_target_does_not_affect_other_targets(nowhere: str) -> None:
    async def work(first: int) -> None:
        reader, writer = await connect_to(first)
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""
        writer.close()
        reader, writer = await connect_to(first + 1)
        writer.write(b"still there")
        writer.write_eof()
        assert await reader.read() == b"still there"
        writer.close()

    with_relay(lambda there: (nowhere, there), work)


def test_relay_exits_when_stdin_closes() -> None:
    async def run() -> None:
        async with asyncio.timeout(PATIENCE_S), echo() as there, relay(there) as (first, process):
            reader, writer = await connect_to(first)
            writer.write(b"unfinished")
            await writer.drain()
            close(process)
            assert await process.wait() == 0
            with contextlib.suppress(ConnectionError):
                await reader.read()  # either EOF or a reset is acceptable
            writer.close()

    asyncio.run(run())


# --- choosing a route ---


def test_an_address_that_answers_is_reachable(nowhere: str) -> None:
    async def run() -> None:
        async with echo() as there:
            assert await member_routes.is_reachable([there])
        assert await member_routes.is_reachable([nowhere]), "a refused connection shows that the host is reachable"
        assert await member_routes.is_reachable([]), "an empty list counts as reachable"

    asyncio.run(run())


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ({"a:1": OSError(113, "No route to host")}, False),
        ({"a:1": TimeoutError()}, False),
        ({"a:1": OSError(113, "No route to host"), "b:2": ConnectionRefusedError()}, True),
        ({"a:1": TimeoutError(), "b:2": TimeoutError()}, False),
    ],
    ids=["no route", "silence", "one refuses", "all are silent"],
)
def test_reachability_needs_one_response(
    monkeypatch: pytest.MonkeyPatch, answers: dict[str, Exception], expected: bool
) -> None:
    async def connect(host: str, port: int) -> Streams:
        raise answers[f"{host}:{port}"]

    async def run() -> bool:
        monkeypatch.setattr(asyncio, "open_connection", connect)
        return await member_routes.is_reachable(answers)

    assert asyncio.run(run()) is expected


def test_an_address_that_hangs_is_not_waited_for_when_another_answers(
    monkeypatch: pytest.MonkeyPatch, nowhere: str
) -> None:
    monkeypatch.setattr(member_routes, "CONNECT_TIMEOUT_S", PATIENCE_S)
    real, hung = asyncio.open_connection, []

    async def connect(host: str, port: int) -> Streams:
        if host == "hangs":
            try:
                await asyncio.Event().wait()
            finally:
                hung.append("ended")
        return await real(host, port)

    async def run() -> bool:
        monkeypatch.setattr(asyncio, "open_connection", connect)
        async with asyncio.timeout(PATIENCE_S / 2):
            return await member_routes.is_reachable(["hangs:1", nowhere])

    assert asyncio.run(run())
    assert hung == ["ended"], "the hung connection attempt must be cancelled"


def deployment(tmp_path: Path, **hosts: str) -> Deployment:
    """Return a deployment with one PD and one TiKV. `hosts` maps the running members to their IP addresses."""
    plan = ComposePlan("x", tmp_path, "drillyard-x", compose_file.default_topology(1, 1))
    found = {
        name: container(name, "running" if name in hosts else "exited", hosts={"net": hosts.get(name, "")})
        for name in ("pd0", "tikv0")
    }
    return records.build_deployment(plan, found, JournalSummary(), {})


def test_direct_route_follows_container_ip_changes(tmp_path: Path) -> None:
    way = member_routes.ContainerIpRoute(deployment(tmp_path, pd0="172.18.0.2", tikv0="172.18.0.3"))
    assert way.resolve_address("pd0:2379") == "172.18.0.2:2379"
    assert way.resolve_address("tikv0:20160") == "172.18.0.3:20160"
    assert way.resolve_address("tikv0:20180") == "172.18.0.3:20180"
    way.refresh(deployment(tmp_path, pd0="172.18.0.9"))
    assert way.resolve_address("pd0:2380") == "172.18.0.9:2380"
    with pytest.raises(ConnectionRefusedError, match="no running container has the address tikv0:20160"):
        way.resolve_address("tikv0:20160")


@pytest.mark.parametrize("address", ["pd1:2379", "pd0:2378", "172.18.0.2:2379"])
def test_unknown_address_is_refused(tmp_path: Path, address: str) -> None:
    with pytest.raises(ConnectionRefusedError, match=f"no running container has the address {address}"):
        member_routes.ContainerIpRoute(deployment(tmp_path, pd0="172.18.0.2")).resolve_address(address)


def test_no_addresses_without_running_containers_in_network(tmp_path: Path) -> None:
    assert member_routes.container_addresses(replace(deployment(tmp_path, pd0="172.18.0.2"), network=None)) == {}
    assert member_routes.container_addresses(replace(deployment(tmp_path), network=ContainerNetwork("net"))) == {}


def test_relay_route_uses_local_ports() -> None:
    way = member_routes.RelayRoute("drillyard-relay-x", {"pd0:2379": 33001})
    assert way.resolve_address("pd0:2379") == "127.0.0.1:33001"
    assert way.words == "through the relay drillyard-relay-x"
    with pytest.raises(ConnectionRefusedError, match="the relay does not forward pd1:2379"):
        way.resolve_address("pd1:2379")


@pytest.mark.parametrize("answers", [True, False])
def test_route_is_chosen_by_reachability(
    tmp_path: Path, nowhere: str, monkeypatch: pytest.MonkeyPatch, answers: bool
) -> None:
    tried: list[str] = []

    async def is_reachable(dials: Iterable[str]) -> bool:
        tried.extend(dials)
        return answers

    monkeypatch.setattr(member_routes, "is_reachable", is_reachable)
    fake = FakeDocker(tmp_path)
    fake.respond("image inspect *", [{"Id": "sha256:0f3c"}])
    fake.respond_with_script("run *", "echo no such network: net; exit 125")

    async def run() -> str:
        async with member_routes.open_route(fake.docker, deployment(tmp_path, pd0="172.18.0.2")) as way:
            return way.words

    if answers:
        assert asyncio.run(run()) == "at their container IP addresses"
        assert fake.calls == []
    else:
        with pytest.raises(DockerCommandFailed, match="the relay into net did not start: no such network: net"):
            asyncio.run(run())
    assert set(tried) == {"172.18.0.2:2379", "172.18.0.2:2380"}


def test_a_relay_runs_as_long_as_it_is_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the real relay script through a fake `docker` that prints warnings first."""
    first = two_free_ports()
    monkeypatch.setattr(member_routes, "FIRST_PORT", first)
    monkeypatch.setenv("DRILLYARD_RELAY_IMAGE", "mine:1")
    fake = FakeDocker(tmp_path)
    fake.respond("image inspect mine:1", [{"Id": "sha256:0f3c"}])
    runs = 'while [ "$1" != -c ]; do shift; done; echo $$ >"$(dirname "$0")/pid"; '
    pulls = "echo 'Unable to find image locally'; echo 'WARNING: no logs are kept' >&2; "
    fake.respond_with_script("run *", f'{runs}{pulls}exec {shlex.quote(sys.executable)} "$@"')
    ports = {f"{first + at}/tcp": [{"HostIp": "127.0.0.1", "HostPort": str(first + at)}] for at in range(2)}
    fake.respond("container inspect drillyard-relay-x-*", [{"NetworkSettings": {"Ports": ports}}])

    async def run() -> None:
        async with asyncio.timeout(PATIENCE_S), echo(b"pd") as pd, echo(b"kv") as kv:
            addresses = [pd, kv]
            async with member_routes._run_relay(fake.docker, ContainerNetwork("net"), addresses, "x") as way:
                for at, word in enumerate((b"pd", b"kv")):
                    assert way.resolve_address(addresses[at]) == f"127.0.0.1:{first + at}"
                    reader, writer = await connect_to(first + at)
                    writer.write_eof()
                    assert await reader.read() == word
                    writer.close()
            pid = int((tmp_path / "pid").read_text())

            async def look() -> bool | None:
                return is_gone(pid) or None

            assert await poll_until(look, Deadline.after(Clock(), PATIENCE_S))

    asyncio.run(run())
    call = next(one for one in fake.calls if one.startswith("run "))
    assert call.startswith("run --rm -i --label drillyard.relay=x --name drillyard-relay-x-")
    assert f"-p 127.0.0.1::{first} -p 127.0.0.1::{first + 1} --entrypoint python3 mine:1 -c" in call
    assert "--network net " in call


def relay_startup_error(docker: Docker) -> DockerCommandFailed:
    async def run() -> None:
        async with (
            asyncio.timeout(PATIENCE_S),
            member_routes._run_relay(docker, ContainerNetwork("net"), ["pd0:2379"], "x"),
        ):
            raise AssertionError("unreachable")

    with pytest.raises(DockerCommandFailed) as raised:
        asyncio.run(run())
    return raised.value


FIX = "set DRILLYARD_RELAY_IMAGE to a local image that contains Python"


@pytest.mark.parametrize(
    ("shell", "words"),
    [
        ("echo 'a warning' >&2; echo 'exec: \"python3\": not found'; exit 127", 'a warning exec: "python3": not found'),
        ("echo not ready; exit 1", "not ready"),
        ("exit 1", ""),
        ("for at in $(seq 200); do echo line $at; done; exit 1", "line 199 line 200"),
    ],
    ids=["a Docker error", "a line that merely contains 'ready'", "no output", "long output"],
)
def test_relay_startup_failure_reports_output(tmp_path: Path, shell: str, words: str) -> None:
    fake = FakeDocker(tmp_path)
    fake.respond("image inspect *", [{"Id": "sha256:0f3c"}])
    fake.respond_with_script("run *", shell)
    refused = relay_startup_error(fake.docker)
    start = "the relay into net did not start: "
    assert refused.problem.startswith(start)
    assert refused.problem.endswith(words)
    assert len(refused.problem) <= len(start) + 300
    assert refused.fix == FIX


def test_relay_is_killed_after_startup_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sidecars, "START_TIMEOUT_S", 2.0)
    monkeypatch.setattr(sidecars, "EXIT_TIMEOUT_S", 0.2)
    fake = FakeDocker(tmp_path)
    fake.respond("image inspect *", [{"Id": "sha256:0f3c"}])
    fake.respond_with_script("run *", 'echo $$ >"$(dirname "$0")/pid"; echo hm; exec sleep 600')
    refused = relay_startup_error(fake.docker)
    assert refused.problem == "the relay into net did not start: hm timed out after 2 s"
    assert refused.fix == FIX
    assert is_gone(int((tmp_path / "pid").read_text()))


def test_missing_relay_image_is_pulled(tmp_path: Path) -> None:
    fake = FakeDocker(tmp_path)
    missing = "Error response from daemon: No such image: python:3-alpine"
    fake.respond("image inspect *", [], err=missing, code=1)
    fake.respond("pull *", err="Error response from daemon: pull access denied for python", code=1)

    async def run() -> None:
        async with member_routes.open_route(
            fake.docker, deployment(tmp_path, pd0="172.18.0.2"), member_routes.BY_RELAY
        ):
            raise AssertionError("unreachable")

    wrong = (
        "the sidecar image python:3-alpine is not available locally and "
        "cannot be pulled: .*pull access denied for python"
    )
    with pytest.raises(DockerCommandFailed, match=wrong) as raised:
        asyncio.run(run())
    assert raised.value.fix == FIX
    assert fake.calls[-1] == "pull --quiet python:3-alpine"


def test_environment_variable_overrides_route(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake = FakeDocker(tmp_path)
    runtime = ComposeRuntime(Home(tmp_path), fake.docker)

    async def run() -> str:
        async with runtime.open_route(deployment(tmp_path, pd0="172.18.0.2")) as way:
            return way.words

    async def never(dials: object) -> bool:
        raise AssertionError("reachability must not be probed")

    monkeypatch.setattr(member_routes, "is_reachable", never)
    monkeypatch.setenv("DRILLYARD_REACH", "addresses")
    assert asyncio.run(run()) == "at their container IP addresses"
    monkeypatch.setenv("DRILLYARD_REACH", "magic")
    with pytest.raises(Misuse, match="DRILLYARD_REACH='magic' is not valid; use addresses or relay"):
        asyncio.run(run())


def test_without_docker_there_is_no_relay(tmp_path: Path) -> None:
    nowhere = Docker(str(tmp_path / "docker"))

    async def run() -> None:
        async with member_routes.open_route(nowhere, deployment(tmp_path, pd0="172.18.0.2"), member_routes.BY_RELAY):
            raise AssertionError("unreachable")

    with pytest.raises(DockerCommandFailed, match=r"the `.*docker` command was not found"):
        asyncio.run(run())
