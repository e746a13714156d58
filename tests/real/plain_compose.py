"""Helpers that run subjects/tikv/docker-compose.yaml with the `docker` command only, without Drillyard.

Each `Project` has a unique name and its own published ports, and is removed on exit. Its state is read from `docker
inspect`, the daemon's events and the published ports.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import json
import os
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.ports import free_port
from tests.support.waiting import until

SUBJECT = Path(__file__).parents[2] / "subjects" / "tikv"
FILE = SUBJECT / "docker-compose.yaml"
LOCAL = SUBJECT / "local.env"
ARM64 = SUBJECT / "arm64.env"

REAL_PD = "drillyard/pd-source:local"
EMULATED_PD = "drillyard/pd-emulator:local"
EMULATED_TIKV = "drillyard/tikv-emulator:local"

PDS = ("pd0", "pd1", "pd2")
TIKVS = ("tikv0", "tikv1", "tikv2")
SIX = (*PDS, *TIKVS)

COMMAND_S = 240.0
PATIENCE_S = 120.0
# run-server loses signals until it has installed its traps, which can take 60 ms (see images/README.md).
DEAF = dt.timedelta(milliseconds=150)

Done = subprocess.CompletedProcess[str]


def bare_environment(**variables: str) -> dict[str, str]:
    """Return a minimal environment for `docker`, so that inherited variables cannot affect the Compose file."""
    kept = {name: os.environ[name] for name in ("PATH", "HOME") if name in os.environ}
    return kept | {name: text for name, text in os.environ.items() if name.startswith("DOCKER_")} | variables


def attempt(*command: str, environment: Mapping[str, str] | None = None) -> Done:
    """Run a command without checking its exit code."""
    environment = bare_environment() if environment is None else environment
    return subprocess.run(
        command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_S
    )


def must(*command: str, environment: Mapping[str, str] | None = None) -> str:
    """Run a command, assert that it succeeds, and return its stdout."""
    done = attempt(*command, environment=environment)
    assert done.returncode == 0, f"{' '.join(command)} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def config(*options: str, env_file: Path | None = None, files: Sequence[Path] = (FILE,)) -> str:
    """Return the output of `docker compose config` with no inherited variables."""
    chosen = [word for file in files for word in ("-f", str(file))]
    if env_file is not None:
        chosen += ["--env-file", str(env_file)]
    return must("docker", "compose", *chosen, "config", *options)


def new_name() -> str:
    return f"drillyard-test-{secrets.token_hex(4)}"


def instant(text: str) -> dt.datetime | None:
    """Parse a Docker timestamp. Return None for the zero time, which means that the event has not happened."""
    return None if text.startswith("0001-") else dt.datetime.fromisoformat(text)


@dataclass(frozen=True)
class Container:
    """A service's container, as reported by `docker inspect`."""

    id: str
    service: str
    image: str
    status: str
    exit_code: int
    out_of_memory: bool
    started: dt.datetime | None
    restarts: int
    health: str
    health_says: str
    published: dict[str, list[str]]

    @staticmethod
    def of(told: Any) -> Container:
        state = told["State"]
        health = state.get("Health") or {"Status": "none", "Log": None}
        ports = told["HostConfig"]["PortBindings"] or {}
        return Container(
            id=told["Id"],
            service=told["Config"]["Labels"]["com.docker.compose.service"],
            image=told["Config"]["Image"],
            status=state["Status"],
            exit_code=state["ExitCode"],
            out_of_memory=state["OOMKilled"],
            started=instant(state["StartedAt"]),
            restarts=told["RestartCount"],
            health=health["Status"],
            health_says=health["Log"][-1]["Output"] if health["Log"] else "",
            published={port: [f"{on['HostIp']}:{on['HostPort']}" for on in ons] for port, ons in ports.items()},
        )


@dataclass(frozen=True)
class Event:
    """A Docker daemon event for one of the project's containers."""

    at: dt.datetime
    service: str
    action: str
    signal: str

    @staticmethod
    def of(told: Any) -> Event:
        attributes = told["Actor"]["Attributes"]
        at = dt.datetime.fromtimestamp(told["timeNano"] // 1000 / 1e6, dt.UTC)
        return Event(at, attributes["com.docker.compose.service"], told["Action"], attributes.get("signal", ""))


class Project:
    """A temporary Compose project. It uses the images in `local.env` unless `variables` override them."""

    def __init__(self, *, overlay: Path | None = None, **variables: str) -> None:
        self.name = new_name()
        self.pd_port, self.tikv_port, self.tikv_status_port = (free_port() for _ in range(3))
        ports = {"PD_PORT": self.pd_port, "TIKV_PORT": self.tikv_port, "TIKV_STATUS_PORT": self.tikv_status_port}
        self._environment = bare_environment(**{name: str(port) for name, port in ports.items()}, **variables)
        self.use(FILE, *([overlay] if overlay else []))
        self._label = f"label=com.docker.compose.project={self.name}"
        self._underway: list[subprocess.Popen[bytes]] = []

    def use(self, *files: Path) -> None:
        """Set the Compose files for subsequent commands."""
        chosen = [word for file in files for word in ("-f", str(file))]
        self._compose = ["docker", "compose", "-p", self.name, *chosen, "--env-file", str(LOCAL)]

    def __enter__(self) -> Project:
        self._events = tempfile.TemporaryFile()  # closed in __exit__
        # --since replays any events that occur before the listener has connected.
        command = ["docker", "events", "--since", f"{time.time():.6f}", "--filter", self._label]
        command += ["--filter", "type=container", "--format", "{{json .}}"]
        self._listener = subprocess.Popen(command, env=bare_environment(), stdout=self._events)
        return self

    def __exit__(self, *_: object) -> None:
        try:
            for process in self._underway:
                end(process, signal.SIGKILL)
            # Kill the containers first, because a real PD takes 12 s to shut down gracefully.
            attempt("docker", "compose", "-p", self.name, "kill")
            attempt("docker", "compose", "-p", self.name, "down", "--volumes", "--timeout", "1")
            # Objects requested by an interrupted `up` can appear late, and `down` by project name misses some.
            until(self._is_swept, f"{self.name} is completely removed", timeout_s=COMMAND_S)
        finally:
            end(self._listener, signal.SIGTERM)
            self._events.close()

    def _is_swept(self) -> bool:
        left = self.left()
        for kind, names in left.items():
            if names:
                attempt("docker", kind, "rm", "--force", *names)
        return not any(left.values())

    def left(self) -> dict[str, list[str]]:
        """Return the names of the project's existing containers, networks and volumes."""
        asks = {"container": ("--all", "--format={{.Names}}"), "network": (), "volume": ()}
        return {
            kind: must("docker", kind, "ls", "--filter", self._label, *(options or ("--format={{.Name}}",))).split()
            for kind, options in asks.items()
        }

    def try_compose(self, *arguments: str) -> Done:
        return attempt(*self._compose, *arguments, environment=self._environment)

    def compose(self, *arguments: str) -> str:
        return must(*self._compose, *arguments, environment=self._environment)

    def up(self, *options: str) -> None:
        self.compose("up", "-d", *options)

    def begin_up(self) -> subprocess.Popen[bytes]:
        """`up -d` in the background."""
        process = subprocess.Popen(
            [*self._compose, "up", "-d"],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._underway.append(process)
        return process

    def execute(self, service: str, *command: str) -> Done:
        return attempt("docker", "exec", self.container(service).id, *command)

    def containers(self) -> dict[str, Container]:
        """Return the containers by service name, including those that were created but never started."""
        ids = must("docker", "ps", "--all", "--quiet", "--no-trunc", "--filter", self._label).split()
        if not ids:
            return {}
        # If a container has just been removed, `inspect` fails but still prints the others.
        told = json.loads(attempt("docker", "inspect", "--type=container", *ids).stdout or "[]")
        return {container.service: container for container in map(Container.of, told)}

    def container(self, service: str) -> Container:
        return self.containers()[service]

    def events(self) -> list[Event]:
        size = os.fstat(self._events.fileno()).st_size
        lines = os.pread(self._events.fileno(), size, 0).split(b"\n")[:-1]  # skip an incomplete last line
        return [Event.of(json.loads(line)) for line in lines]

    def wait_for_event(self, action: str, service: str, *, times: int = 1) -> Event:
        def seen() -> Event | None:
            found = [event for event in self.events() if (event.action, event.service) == (action, service)]
            return found[times - 1] if len(found) >= times else None

        event = until(seen, f"event {action!r} number {times} from {service}", timeout_s=PATIENCE_S)
        assert isinstance(event, Event)
        return event

    def wait_until_healthy(self) -> None:
        def are() -> bool:
            return {name: container.health for name, container in self.containers().items()} == dict.fromkeys(
                SIX, "healthy"
            )

        until(are, "all six containers are healthy", timeout_s=PATIENCE_S)

    def get(self, path: str) -> str | None:
        """GET an API path from the first PD's published port. Return the body, or None on failure."""
        return get(f"http://localhost:{self.pd_port}/pd/api/v1/{path}")

    def stores_up(self) -> int:
        """Count the stores that are Up by matching lines, as `grep -c` would."""
        return sum('"state_name": "Up"' in line for line in (self.get("stores") or "").splitlines())

    def wait_until_three_stores_are_up(self) -> None:
        until(lambda: self.stores_up() == 3, "three stores are Up", timeout_s=PATIENCE_S)

    def stores(self) -> list[Any]:
        return list(json.loads(self.get("stores") or '{"stores": []}')["stores"])

    def cluster_id(self) -> int:
        return int(json.loads(self.get("cluster") or "{}")["id"])

    def stop(self) -> None:
        """Stop the containers without removing them, once each has run long enough to handle signals."""
        until(self._can_hear, "every container can handle signals", timeout_s=PATIENCE_S)
        self.compose("stop")

    def _can_hear(self) -> bool:
        heard = dt.datetime.now(dt.UTC) - DEAF
        running = [container for container in self.containers().values() if container.status == "running"]
        return all(container.started is not None and container.started < heard for container in running)

    def stop_what_is_still_starting(self) -> None:
        """Repeat `stop` until nothing runs, since the daemon may still start containers for an interrupted `up`."""

        def is_quiet() -> bool:
            if any(container.status != "exited" for container in self.that_ran().values()):
                self.stop()
                return False
            last = max((event.at for event in self.events()), default=None)
            return last is None or dt.datetime.now(dt.UTC) - last > dt.timedelta(seconds=1)

        until(is_quiet, "everything has stopped", timeout_s=COMMAND_S)

    def that_ran(self) -> dict[str, Container]:
        return {name: container for name, container in self.containers().items() if container.started is not None}

    def assert_ended_in_good_order(self) -> None:
        """Assert that every container that was started exited with 0 within its grace period."""
        ran = self.that_ran()
        assert {name: (container.status, container.exit_code) for name, container in ran.items()} == dict.fromkeys(
            ran, ("exited", 0)
        )
        assert not [name for name, container in ran.items() if container.out_of_memory]
        for name in ran:
            self.wait_for_event("die", name)
        killed = [event.service for event in self.events() if event.action == "kill" and event.signal == "9"]
        assert not killed


def end(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(number)
    process.wait(COMMAND_S)


def interrupt(process: subprocess.Popen[bytes]) -> None:
    """Simulate Ctrl-C by sending SIGINT to the process group, which includes the Compose plugin."""
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGINT)
    process.wait(COMMAND_S)


# Ignore proxy variables, because all requests go to localhost.
_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(url: str) -> str | None:
    """Return the response body, or None if the request fails or the status is not 200."""
    try:
        with _opener.open(url, timeout=10) as answer:
            return str(answer.read().decode()) if answer.status == 200 else None
    except OSError:
        return None


# Debian's BusyBox wget is built without timeout support and crashes on -T, whereas Alpine's supports it. This wrapper
# implements -T with `timeout` and passes all other arguments to BusyBox.
_WGET = """#!/bin/sh
limit=900
left=$#
while [ "$left" -gt 0 ]; do
    case $1 in
        -T) limit=$2; shift; left=$((left - 1)) ;;
        *) set -- "$@" "$1" ;;
    esac
    shift
    left=$((left - 1))
done
exec timeout "$limit" /bin/busybox wget "$@"
"""


def busybox() -> Path:
    """Return the path of a statically linked BusyBox, installing it if possible."""
    if shutil.which("busybox") is None and os.geteuid() == 0 and shutil.which("apt-get"):
        must("apt-get", "update")
        must("apt-get", "install", "--yes", "--no-install-recommends", "busybox-static")
    found = shutil.which("busybox")
    if found is None:
        raise AssertionError("busybox is missing; apt-get install busybox-static")
    return Path(found)


@contextlib.contextmanager
def image(kind: str, base: str, home: Path, *, with_wget: bool) -> Iterator[str]:
    """Build a temporary image from `base` without curl, optionally adding BusyBox's wget, and yield its name."""
    home.mkdir()
    lines = [f"FROM {base}", 'RUN rm "$(command -v curl)" && ! command -v wget']
    if with_wget:
        shutil.copy(busybox(), home / "busybox")
        (home / "wget").write_text(_WGET)
        (home / "wget").chmod(0o755)
        # Run wget during the build to fail early if BusyBox was built for another architecture.
        lines += ["COPY busybox /bin/busybox", "COPY wget /usr/bin/wget", "RUN wget -T 2 --help"]
    with _built(kind, home, lines) as name:
        yield name


@contextlib.contextmanager
def image_of_binary(tikv: Path, home: Path) -> Iterator[str]:
    """Build a temporary image that runs a real TiKV as PID 1, as the official images do.

    The binary must be compatible with Debian bookworm's libraries.
    """
    home.mkdir()
    shutil.copy(tikv, home / "tikv-server")
    lines = ["FROM drillyard/base:local", "COPY tikv-server /", "RUN test -e /etc/localtime && /tikv-server --version"]
    with _built("real-tikv", home, [*lines, 'ENTRYPOINT ["/tikv-server"]']) as name:
        yield name


@contextlib.contextmanager
def _built(kind: str, home: Path, lines: Sequence[str]) -> Iterator[str]:
    name = f"drillyard/test-{kind}:{secrets.token_hex(4)}"
    (home / "Dockerfile").write_text("\n".join(lines) + "\n")
    try:
        must("docker", "build", "--quiet", "--tag", name, str(home), environment=bare_environment(DOCKER_BUILDKIT="0"))
        yield name
    finally:
        attempt("docker", "image", "rm", "--force", name)


# A stub server on the PD and TiKV status ports. Any path other than the configured one gets the opposite result.
_SERVER = """
import http.server, pathlib, threading

class Answers(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        code, path, body = pathlib.Path("/answer").read_text().split(" ", 2)
        code = int(code) if self.path == path else 500 if code == "200" else 200
        self.send_response(code)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

servers = [http.server.ThreadingHTTPServer(("0.0.0.0", port), Answers) for port in (2379, 20180)]
for server in servers:
    threading.Thread(target=server.serve_forever).start()
pathlib.Path("/dev/shm/store-was-up").touch()
print("ready", flush=True)
"""


class Answering:
    """A container that gives scripted responses to health checks. Its store is marked as having been Up."""

    def __init__(self, image: str, *options: str) -> None:
        self._name = new_name()
        self._options = (*options, "--entrypoint", "python3", image, "-u", "-c", _SERVER)

    def __enter__(self) -> Answering:
        try:
            must("docker", "run", "--detach", "--name", self._name, *self._options)
            until(
                lambda: "ready" in must("docker", "logs", self._name), "the stub server is ready", timeout_s=PATIENCE_S
            )
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        attempt("docker", "rm", "--force", "--volumes", self._name)

    def answer(self, code: int, path: str, body: str) -> None:
        must("docker", "exec", self._name, "sh", "-c", f"printf %s '{code} {path} {body}' >/answer")

    def shell(self, line: str) -> Done:
        """Run a shell command in the container, the same way the daemon runs a health check."""
        return attempt("docker", "exec", self._name, "/bin/sh", "-c", line)
