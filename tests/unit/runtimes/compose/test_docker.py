"""Tests for the Docker CLI wrapper: error messages, timeouts, subprocess cleanup and output parsing."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from fake_docker import ID, NOW, STARTED, ZERO, FakeDocker, is_gone, record

from drillyard.runtimes.compose import docker
from drillyard.runtimes.compose.docker import Docker, DockerCommandFailed, DockerEvent, explain_error
from drillyard.system.waiting import Clock, Deadline, poll_until

FOREVER_S, GONE_S = 60.0, 10.0
SOCKET = "unix:///var/run/docker.sock"
NO_DAEMON = "cannot connect to the Docker daemon"
NO_SOCKET = f"{NO_DAEMON} at {SOCKET}"
NO_PERMISSION = "this user does not have permission to access the Docker daemon"
NO_COMPOSE = "`docker compose` is missing or older than v2"
NO_SPACE = "Docker has run out of disk space"
OTHER_MACHINE = "the image is built for a different CPU architecture"
PROXY = "Error response from daemon: driver failed programming external connectivity on endpoint pd0 (4f8c3e2a): "
NETWORK = "Error response from daemon: failed to set up container networking: "

# Error messages from Docker 20.10 to 29, the Compose plugin and Docker Desktop.
REFUSALS = [
    (
        f"Cannot connect to the Docker daemon at {SOCKET}. Is the docker daemon running?",
        NO_SOCKET,
        "start it",
    ),
    (
        f"failed to connect to the docker API at {SOCKET}; check if the path is correct and if the daemon is running: "
        "dial unix /var/run/docker.sock: connect: no such file or directory",
        NO_SOCKET,
        "--runtime local",
    ),
    (
        "error during connect: Get http://docker.example.com:2375/v1.24/containers/json: dial tcp: i/o timeout",
        NO_DAEMON,
        "start it",
    ),
    (
        "Cannot connect to the Docker daemon at tcp://docker.example.com:2375. Is the docker daemon running?",
        f"{NO_DAEMON} at tcp://docker.example.com:2375",
        "start it",
    ),
    (
        f"Got permission denied while trying to connect to the Docker daemon socket at {SOCKET}: "
        'Get "http://%2Fvar%2Frun%2Fdocker.sock/v1.24/containers/json": dial unix /var/run/docker.sock: '
        "connect: permission denied",
        NO_PERMISSION,
        "group `docker`",
    ),
    (f"permission denied while trying to connect to the docker API at {SOCKET}", NO_PERMISSION, "group `docker`"),
    (
        "permission denied while trying to connect to the Docker daemon socket at unix:///var/run/docker.sock",
        NO_PERMISSION,
        "rootless",
    ),
    ("docker: 'compose' is not a docker command.\nSee 'docker --help'", NO_COMPOSE, "docker-compose-plugin"),
    ("docker: unknown command: docker compose\n\nRun 'docker --help' for more information", NO_COMPOSE, "install"),
    ("unknown shorthand flag: 'p' in -p\nSee 'docker --help'.", NO_COMPOSE, "docker-compose-v2"),
    (f"{PROXY}Bind for 127.0.0.1:2379 failed: port is already allocated", "port 2379 is already in use", "PD_PORT"),
    (
        f"{PROXY}Error starting userland proxy: listen tcp4 127.0.0.1:2379: bind: address already in use",
        "port 2379 is already in use",
        "stop the process that uses it",
    ),
    (
        "Error response from daemon: Ports are not available: exposing port TCP 127.0.0.1:20160 -> 0.0.0.0:0: "
        "listen tcp 127.0.0.1:20160: bind: address already in use",
        "port 20160 is already in use",
        "TIKV_PORT",
    ),
    (
        f"{NETWORK}driver failed programming external connectivity on endpoint pd0 (4f8c3e2a): "
        "failed to bind host port for 127.0.0.1:2379:172.18.0.2:2379/tcp: address already in use",
        "port 2379 is already in use",
        "PD_PORT",
    ),
    (
        f"{NETWORK}driver failed programming external connectivity on endpoint pd0 (4f8c3e2a): "
        "failed to bind host port 127.0.0.1:2379/tcp: address already in use",
        "port 2379 is already in use",
        "PD_PORT",
    ),
    (
        "failed to register layer: Error processing tar file(exit status 1): write /bin/tikv-server: "
        "no space left on device",
        NO_SPACE,
        "docker system df",
    ),
    (
        "no matching manifest for linux/arm64/v8 in the manifest list entries",
        "the image is not built for linux/arm64/v8",
        "multi-architecture",
    ),
    ("exec /tikv-server: exec format error", OTHER_MACHINE, "multi-architecture"),
    (
        "Error response from daemon: failed to create task for container: OCI runtime create failed: "
        "runc create failed: unable to start container process: error during container init: "
        "error setting rlimits for ready process: "
        "error setting rlimit type 7: operation not permitted: unknown",
        "the container's open-file limit exceeds the Docker daemon's hard limit",
        "TIKV_OPEN_FILES",
    ),
]


@pytest.mark.parametrize(("words", "wrong", "fix"), REFUSALS, ids=[case[0][-40:] for case in REFUSALS])
def test_known_errors_are_explained_with_fix(words: str, wrong: str, fix: str) -> None:
    refused = explain_error(("compose", "up"), f"{words}\n")
    assert refused.problem == wrong
    assert fix in refused.fix
    assert refused.output == words, "the full output must be kept"


@pytest.mark.parametrize(
    ("arguments", "words", "wrong"),
    [
        (("pull", "--quiet", "x"), "first\nsecond: gone\n\n", "`docker pull` failed: second: gone"),
        (("container", "inspect", "x"), "odd\n", "`docker container inspect` failed: odd"),
        (("compose", "-p", "x", "-f", "y", "create", "--pull"), "odd", "`docker compose create` failed: odd"),
        (("kill", "x"), " \n", "`docker kill x` failed: no error output"),
    ],
)
def test_unknown_error_quotes_last_line(arguments: tuple[str, ...], words: str, wrong: str) -> None:
    refused = explain_error(arguments, words)
    assert refused.problem == wrong
    assert refused.fix == "run `docker ps -a` to check the state of the containers"


@pytest.mark.parametrize(("words", "wrong"), [case[:2] for case in REFUSALS], ids=[case[0][-40:] for case in REFUSALS])
def test_only_connection_errors_count_as_unreachable(words: str, wrong: str) -> None:
    assert docker.is_unreachable(words) == wrong.startswith((NO_DAEMON, NO_PERMISSION))


# --- calls -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def fake(tmp_path: Path) -> FakeDocker:
    return FakeDocker(tmp_path)


def test_run_returns_stdout(fake: FakeDocker) -> None:
    fake.respond("ps -a --filter *", "grüß\n", err="a warning\n")
    assert asyncio.run(fake.docker.run("ps", "-a", "--filter", "a=b c; $d")) == "grüß\n"
    assert fake.calls == ["ps -a --filter a=b c; $d"]


@pytest.mark.parametrize(("out", "err"), [("", "it broke"), ("it broke", "")], ids=["stderr", "stdout"])
def test_failed_run_reports_output(fake: FakeDocker, out: str, err: str) -> None:
    fake.respond("kill x", out, err=err, code=3)
    with pytest.raises(DockerCommandFailed, match="`docker kill x` failed: it broke; run `docker ps -a`"):
        asyncio.run(fake.docker.run("kill", "x"))


def test_run_extends_inherited_environment(fake: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_CONTEXT", "orbstack")
    fake.respond_with_script("up", 'echo "$DOCKER_CONTEXT $PD_IMAGE"')
    assert asyncio.run(fake.docker.run("up", environment={"PD_IMAGE": "pd"})) == "orbstack pd\n"


def test_missing_docker_gives_install_hint(tmp_path: Path) -> None:
    nowhere = Docker(str(tmp_path / "docker"))
    with pytest.raises(DockerCommandFailed, match=r"the `.*docker` command was not found") as raised:
        asyncio.run(nowhere.run("ps"))
    assert "install Docker Engine" in raised.value.fix


HANGS = 'sleep 600 & echo $$ $! >"$(dirname "$0")/pids"; wait'


async def pids_of(fake: FakeDocker) -> list[int]:
    """Wait for the fake to start, and return its PID and its child's PID."""

    async def look() -> list[int] | None:
        path = fake.program.with_name("pids")
        found = path.read_text().split() if path.exists() else []
        return [int(pid) for pid in found] if len(found) == 2 else None

    found = await poll_until(look, Deadline.after(Clock(), FOREVER_S))
    assert found is not None, "the fake did not start"
    return found


async def wait_for_exit(pids: list[int]) -> bool:
    """True if all the processes exit within `GONE_S`. Otherwise, kill them and return False."""

    async def look() -> bool | None:
        return all(is_gone(pid) for pid in pids) or None

    are_gone = await poll_until(look, Deadline.after(Clock(), GONE_S)) is not None
    for pid in [] if are_gone else pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return are_gone


@pytest.mark.parametrize("stubborn", [False, True], ids=["exits on SIGTERM", "has to be killed"])
def test_timeout_kills_process_tree(fake: FakeDocker, stubborn: bool) -> None:
    fake.respond_with_script("ps", ('trap "" TERM; ' if stubborn else "") + HANGS)

    async def run() -> None:
        for timeout_s in (0.2, 2.0, 20.0):  # retry until the shell has had time to start its child
            with pytest.raises(DockerCommandFailed, match=rf"`docker ps` timed out after {timeout_s:g} s") as raised:
                await fake.docker.run("ps", timeout_s=timeout_s)
            assert "docker info" in raised.value.fix
            if fake.program.with_name("pids").exists():
                break
        assert await wait_for_exit(await pids_of(fake))

    asyncio.run(run())


def test_cancellation_kills_process_tree(fake: FakeDocker) -> None:
    fake.respond_with_script("ps", HANGS)

    async def run() -> None:
        calling = asyncio.create_task(fake.docker.run("ps", timeout_s=FOREVER_S))
        pids = await pids_of(fake)
        calling.cancel()
        with pytest.raises(asyncio.CancelledError):
            await calling
        assert await wait_for_exit(pids)

    asyncio.run(run())


def test_cancellation_during_spawn_kills_process_tree(fake: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command may already have children before `create_subprocess_exec` returns."""
    fake.respond_with_script("ps", HANGS)
    real = asyncio.create_subprocess_exec

    async def run() -> None:
        may_return, started = asyncio.Event(), []

        async def start(*program: str, **options: Any) -> asyncio.subprocess.Process:
            started.append(await real(*program, **options))
            await may_return.wait()
            return started[0]

        monkeypatch.setattr(asyncio, "create_subprocess_exec", start)
        calling = asyncio.create_task(fake.docker.run("ps", timeout_s=FOREVER_S))
        pids = await pids_of(fake)
        calling.cancel()
        await asyncio.sleep(0)
        may_return.set()
        with pytest.raises(asyncio.CancelledError):
            await calling
        are_gone = await wait_for_exit(pids)
        await started[0].communicate()  # reap the process even if the assertion below fails
        assert are_gone

    asyncio.run(run())


def test_closing_stream_kills_process_tree(fake: FakeDocker) -> None:
    fake.respond_with_script("logs --follow x", f"echo one; echo two >&2; {HANGS}")

    async def run() -> list[str]:
        lines = []
        async with contextlib.aclosing(fake.docker.stream("logs", "--follow", "x")) as stream:
            async for line in stream:
                lines.append(line)
                if len(lines) == 2:
                    break
            pids = await pids_of(fake)
        assert await wait_for_exit(pids)
        return lines

    assert asyncio.run(run()) == ["one", "two"], "expected both stdout and stderr"


def test_failed_stream_reports_last_line(fake: FakeDocker) -> None:
    fake.respond("logs ends well", "one\ntwo\n")
    fake.respond("logs ends badly", "one\n", err="Error response from daemon: no such container\n", code=1)
    lines: list[str] = []

    async def run(how: str) -> None:
        async for line in fake.docker.stream("logs", "ends", how):
            lines.append(line)  # noqa: PERF401 - what came before the refusal counts

    asyncio.run(run("well"))
    assert lines == ["one", "two"]
    lines.clear()
    with pytest.raises(
        DockerCommandFailed, match="`docker logs ends` failed: Error response from daemon: no such container"
    ):
        asyncio.run(run("badly"))
    assert lines == ["one", "Error response from daemon: no such container"], "output must precede the error"


def test_lines_interleaves_stdout_and_stderr(fake: FakeDocker) -> None:
    fake.respond_with_script("logs x", "echo one; echo two >&2; echo three")
    assert asyncio.run(fake.docker.run_for_lines("logs", "x")) == ["one", "two", "three"]


def test_lines_raises_on_failure(fake: FakeDocker) -> None:
    fake.respond("logs x", err=f"Cannot connect to the Docker daemon at {SOCKET}.", code=1)
    with pytest.raises(DockerCommandFailed, match=NO_SOCKET):
        asyncio.run(fake.docker.run_for_lines("logs", "x"))


def test_lines_timeout_kills_process_tree(fake: FakeDocker) -> None:
    fake.respond_with_script("logs x", f"echo one; {HANGS}")

    async def run() -> None:
        for timeout_s in (0.2, 2.0, 20.0):
            with pytest.raises(DockerCommandFailed, match=rf"`docker logs x` timed out after {timeout_s:g} s"):
                await fake.docker.run_for_lines("logs", "x", timeout_s=timeout_s)
            if fake.program.with_name("pids").exists():
                break
        assert await wait_for_exit(await pids_of(fake))

    asyncio.run(run())


# --- queries ---


def event(**changes: Any) -> dict[str, Any]:
    return {
        "Type": "container",
        "Action": "die",
        "Actor": {
            "ID": ID,
            "Attributes": {"com.docker.compose.service": "tikv1", "exitCode": "137", "name": "x-tikv1-1"},
        },
        "scope": "local",
        "time": 1790000000,
        "timeNano": 1790000000000000000,
        **changes,
    }


def test_malformed_events_are_skipped(fake: FakeDocker) -> None:
    killed = event(Action="kill", Actor={"ID": ID, "Attributes": {"signal": "15"}})
    lines = [
        json.dumps(event()),
        "level=warning msg=odd",
        "null",
        "7",
        "[]",
        "{}",
        json.dumps(event(Actor={"ID": ID})),
        json.dumps(event(timeNano="soon")),
        json.dumps(event(Actor={"ID": ID, "Attributes": {"exitCode": "many"}})),
        "",
        json.dumps(killed),
    ]
    fake.respond("events *", "\n".join(lines) + "\n")

    async def run() -> list[DockerEvent]:
        return [one async for one in fake.docker.events("drillyard-x", "5")]

    assert asyncio.run(run()) == [
        DockerEvent("die", "tikv1", ID, 1790000000.0, 137, ""),
        DockerEvent("kill", "", ID, 1790000000.0, None, "15"),
    ]
    assert "--filter label=com.docker.compose.project=drillyard-x --filter type=container" in fake.calls[0]
    assert fake.calls[0].endswith("--since 5"), "a live stream has no --until"


def test_past_events_use_daemon_clock(fake: FakeDocker) -> None:
    fake.respond_with_time()
    fake.respond("events *", f"level=warning msg=odd\n{json.dumps(event())}\n")
    happened = asyncio.run(fake.docker.past_events("drillyard-x", "5"))
    assert happened == [DockerEvent("die", "tikv1", ID, 1790000000.0, 137, "")]
    assert fake.calls[0] == "info --format {{.SystemTime}}"
    assert "--filter label=com.docker.compose.project=drillyard-x --filter type=container" in fake.calls[1]
    assert fake.calls[1].endswith(f"--since 5 --until {NOW}")


def test_past_events_query_times_out(fake: FakeDocker, monkeypatch: pytest.MonkeyPatch) -> None:
    fake.respond_with_time()
    fake.respond_with_script("events *", f"echo '{json.dumps(event())}'; {HANGS}")
    monkeypatch.setattr(Docker.run_for_lines, "__kwdefaults__", {"timeout_s": 2.0})
    with pytest.raises(DockerCommandFailed, match=r"`docker .*` timed out after 2 s"):
        asyncio.run(fake.docker.past_events("drillyard-x", "5"))


@pytest.mark.parametrize("ask", ["past", "coming"])
def test_failed_events_command_raises(fake: FakeDocker, ask: str) -> None:
    fake.respond_with_time()
    fake.respond("events *", f"{json.dumps(event())}\n", err="error during connect: EOF", code=1)
    told: list[DockerEvent] = []

    async def run() -> None:
        if ask == "past":
            await fake.docker.past_events("drillyard-x", "5")
        async for one in fake.docker.events("drillyard-x", "5"):
            told.append(one)  # noqa: PERF401 - what came before the refusal counts

    with pytest.raises(DockerCommandFailed, match=NO_DAEMON):
        asyncio.run(run())
    assert len(told) == (0 if ask == "past" else 1)


def test_events_of_one_off_containers_are_ignored(fake: FakeDocker) -> None:
    labels = {"com.docker.compose.service": "tikv1", "exitCode": "0"}
    lines = [
        json.dumps(event(Actor={"ID": "run", "Attributes": {**labels, "com.docker.compose.oneoff": "True"}})),
        json.dumps(event(Actor={"ID": ID, "Attributes": {**labels, "com.docker.compose.oneoff": "False"}})),
    ]
    fake.respond_with_time()
    fake.respond("events *", "\n".join(lines) + "\n")
    assert [one.container_id for one in asyncio.run(fake.docker.past_events("drillyard-x", "5"))] == [ID]


def test_inspect_skips_missing_objects(fake: FakeDocker) -> None:
    gone = "Error response from daemon: No such container: b"
    fake.respond("container inspect a b c", [{"Id": "a"}, {"Id": "c"}], err=gone, code=1)
    fake.respond("container inspect a", [{"Id": "a"}])
    fake.respond("container inspect b", [], err=gone, code=1)
    fake.respond("container inspect c", [{"Id": "c"}])
    assert asyncio.run(fake.docker.inspect("container", "a", "b", "c")) == [{"Id": "a"}, {"Id": "c"}]
    assert asyncio.run(fake.docker.inspect("container", "b")) == []
    assert asyncio.run(fake.docker.inspect("container")) == [], "an empty query must not call Docker"


def test_inspect_raises_on_other_errors(fake: FakeDocker) -> None:
    fake.respond("image inspect a", err=f"Cannot connect to the Docker daemon at {SOCKET}.", code=1)
    with pytest.raises(DockerCommandFailed, match=NO_DAEMON):
        asyncio.run(fake.docker.inspect("image", "a"))


def test_the_containers_of_a_project_are_found_by_its_label(fake: FakeDocker) -> None:
    which = "--filter label=com.docker.compose.project=drillyard-x --filter label=com.docker.compose.oneoff=False"
    fake.respond(f"ps -a -q --no-trunc {which}", f"{ID}\n")
    fake.respond(f"container inspect {ID}", [record()])
    found = asyncio.run(fake.docker.containers("drillyard-x"))
    assert [(one.id, one.service) for one in found] == [(ID, "pd0")]


def test_a_project_without_containers_has_none(fake: FakeDocker) -> None:
    fake.respond("ps *", "")
    assert asyncio.run(fake.docker.containers("drillyard-x")) == ()


def test_container_names_are_listed_by_label(fake: FakeDocker) -> None:
    fake.respond("ps -a --format {{.Names}} --filter label=drillyard.relay=x", "a\nb\n")
    assert asyncio.run(fake.docker.container_names("drillyard.relay=x")) == ("a", "b")


def test_networks_and_volumes_are_found_by_their_label(fake: FakeDocker) -> None:
    wanted = "volume ls --format {{.Name}} --filter label=com.docker.compose.project=drillyard-x"
    fake.respond(wanted, "a\nb\n")
    assert asyncio.run(fake.docker.project_resources("volume", "drillyard-x")) == ("a", "b")


@pytest.mark.parametrize(
    "server",
    [
        {"Version": "20.10.24", "Arch": "arm64"},
        {"Version": "29.0.0", "Components": [{"Name": "Engine", "Details": {"Arch": "arm64"}}, {"Name": "runc"}]},
    ],
    ids=["at the top", "in its component"],
)
def test_daemon_architecture_is_found_in_either_location(fake: FakeDocker, server: dict[str, Any]) -> None:
    fake.respond("version --format *", {"Client": {"Arch": "amd64"}, "Server": server})
    assert asyncio.run(fake.docker.server_info())["Arch"] == "arm64"


@pytest.mark.parametrize(
    ("version", "numbers"),
    [
        ("v2.27.0", (2, 27, 0)),
        ("2.5.0", (2, 5, 0)),
        ("5.0.1", (5, 0, 1)),
        ("dev", ()),
        ("v2.40.3-desktop.1", (2, 40, 3)),
    ],
)
def test_compose_v2_or_newer_is_accepted(fake: FakeDocker, version: str, numbers: tuple[int, ...]) -> None:
    fake.respond("compose version --format json", {"version": version})
    assert asyncio.run(fake.docker.compose_version()) == numbers


NO_PLUGIN = "docker: 'compose' is not a docker command.\nSee 'docker --help'"


@pytest.mark.parametrize(
    ("out", "err", "code"),
    [
        ('{"version": "1.29.2"}', "", 0),
        ('{"version": "v1.29.2"}', "", 0),
        ("docker-compose version 1.29.2", "", 0),
        ("{}", "", 0),
        ("", NO_PLUGIN, 1),
        ("", "docker: unknown command: docker compose", 1),
        ("", "something else", 1),
    ],
    ids=["v1", "v1 with a v", "no JSON", "no version", "no plugin", "no plugin, newer message", "it fails"],
)
def test_an_older_compose_or_none_is_refused(fake: FakeDocker, out: str, err: str, code: int) -> None:
    fake.respond("compose version --format json", out, err=err, code=code)
    with pytest.raises(DockerCommandFailed, match=NO_COMPOSE) as raised:
        asyncio.run(fake.docker.compose_version())
    assert "docker-compose-plugin" in raised.value.fix


ASKS: list[Callable[[Docker], Awaitable[object]]] = [lambda one: one.compose_version(), lambda one: one.server_info()]


@pytest.mark.parametrize("ask", ASKS, ids=["compose", "server"])
@pytest.mark.parametrize(("words", "wrong"), [(REFUSALS[0][0], NO_DAEMON), (REFUSALS[4][0], NO_PERMISSION)])
def test_unreachable_daemon_is_reported(
    fake: FakeDocker, ask: Callable[[Docker], Awaitable[object]], words: str, wrong: str
) -> None:
    fake.respond("*", err=words, code=1)

    async def run() -> None:
        await ask(fake.docker)

    with pytest.raises(DockerCommandFailed, match=wrong):
        asyncio.run(run())


# --- parsing container records ---


def test_a_record_of_a_running_container() -> None:
    found = docker._parse_container(record())
    assert found == docker.Container(
        id=ID,
        name="drillyard-default-pd0-1",
        service="pd0",
        image="pingcap/pd:v8.5.5",
        kind="real",
        status="running",
        pid=4711,
        exit_code=0,
        is_oom=False,
        error="",
        started_at=1789892130.123456789,
        started_text=STARTED,
        finished_at=None,
        restarts=0,
        command=("/pd-server", "--name=pd0"),
        hosts={"drillyard-default_default": "172.18.0.2"},
        health="healthy",
        probe_output="ok",
        config_files="/home/me/docker-compose.yaml",
        ended_text="",
        published={2379: 12379},
    )
    assert found.is_running
    assert found.run == f"{ID[:12]}@{STARTED}"


def test_a_record_of_a_container_that_never_started() -> None:
    state = {"Status": "created", "Running": False, "Pid": 0, "StartedAt": ZERO, "Health": None}
    settings = {"Networks": {"drillyard-default_default": {"IPAddress": ""}}}
    found = docker._parse_container(record(state=state, NetworkSettings=settings))
    assert (found.status, found.pid, found.started_at, found.finished_at) == ("created", None, None, None)
    assert (found.health, found.probe_output, found.hosts, found.is_running) == ("", "", {}, False)


def test_minimal_record() -> None:
    config: dict[str, Any] = {"Labels": None, "Cmd": None}
    bare = {"Id": ID, "Name": "x", "Path": "/x", "Args": None, "State": {"Status": "dead"}, "Config": config}
    found = docker._parse_container(bare)
    assert (found.name, found.service, found.command, found.published) == ("x", "", ("/x",), {})
    assert (found.started_at, found.finished_at, found.ended_text, found.restarts) == (None, None, "", 0)


def test_record_keeps_raw_exit_time() -> None:
    found = docker._parse_container(record(state={"Status": "exited", "FinishedAt": "2026-09-20T10:15:30.5+02:00"}))
    assert (found.finished_at, found.ended_text) == (1789892130.5, "2026-09-20T10:15:30.5+02:00")
    again = docker._parse_container(record(state={"FinishedAt": "2026-09-20T08:15:29Z"}))
    assert (again.is_running, again.ended_text) == (True, "2026-09-20T08:15:29Z"), "the exit time survives a restart"
    assert docker._parse_container(record(state={"FinishedAt": ZERO})).ended_text == ""


def test_command_includes_entrypoint() -> None:
    """An entrypoint in the Compose file leaves `Cmd` empty."""
    config: dict[str, Any] = {"Image": "x", "Cmd": None, "Entrypoint": ["/tikv-server", "--pd=pd:2379"], "Labels": {}}
    found = docker._parse_container(record(Path="/tikv-server", Args=["--pd=pd:2379"], Config=config))
    assert found.command == ("/tikv-server", "--pd=pd:2379")


@pytest.mark.parametrize(
    ("state", "status"),
    [
        ({"Status": "paused", "Paused": True}, "paused"),
        ({"Status": "restarting", "Restarting": True}, "restarting"),
        ({"Status": "running", "Restarting": True}, "restarting"),
        ({"Status": "exited", "Running": False}, "exited"),
    ],
)
def test_container_status_is_parsed(state: dict[str, Any], status: str) -> None:
    found = docker._parse_container(record(state=state))
    assert found.status == status
    assert found.is_running == (status == "paused")


@pytest.mark.parametrize(
    ("flag", "code", "is_oom"),
    [(True, 137, True), (True, 1, False), (True, 0, False), (False, 137, False)],
    ids=["OOM kill", "ordinary exit", "a health check was killed", "external kill"],
)
def test_oom_flag_counts_only_with_sigkill(flag: bool, code: int, is_oom: bool) -> None:
    state = {"Status": "exited", "OOMKilled": flag, "ExitCode": code}
    assert docker._parse_container(record(state=state)).is_oom is is_oom


@pytest.mark.parametrize(
    ("bindings", "published"),
    [
        (None, {}),
        ({"2379/tcp": None}, {}),
        ({"2379/tcp": [{"HostIp": "127.0.0.1", "HostPort": ""}]}, {}),
        (
            {"20160/tcp": [{"HostIp": "", "HostPort": "1"}], "20180/tcp": [{"HostIp": "", "HostPort": "2"}]},
            {20160: 1, 20180: 2},
        ),
    ],
    ids=["none", "exposed only", "left to the daemon", "two"],
)
def test_published_ports(bindings: object, published: dict[int, int]) -> None:
    assert docker._parse_container(record(HostConfig={"PortBindings": bindings})).published == published


@pytest.mark.parametrize(
    ("labels", "kind"),
    [({"drillyard.kind": "emulated"}, "emulated"), ({"drillyard.kind": "other"}, "real"), ({}, "real"), (None, "real")],
)
def test_server_kind_is_read_from_image_label(labels: object, kind: str) -> None:
    assert docker.server_kind({"Labels": labels}) == kind


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        (STARTED, 1789892130.123456789),
        ("2026-09-20T08:15:30Z", 1789892130.0),
        ("2026-09-20T10:15:30.5+02:00", 1789892130.5),
        ("2026-09-20T03:15:30.000000001-05:00", 1789892130.0),
        (ZERO, None),
        ("", None),
        (None, None),
        ("yesterday", None),
    ],
)
def test_parse_go_timestamp(text: object, seconds: float | None) -> None:
    found = docker._parse_time(text)
    assert found == (None if seconds is None else pytest.approx(seconds, abs=1e-6))
