"""Async wrapper for the Docker CLI that parses its JSON output and adds suggested fixes to its errors.

The CLI is used instead of the daemon's socket because it honours the user's Docker context (OrbStack, a rootless
daemon, DOCKER_HOST). Commands run without a shell, have a timeout, and are terminated when the caller is cancelled.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from drillyard.errors import StartRefused

COMMAND_TIMEOUT_S = 30.0  # default timeout; commands that start, stop or pull set their own
PROJECT, SERVICE = "com.docker.compose.project", "com.docker.compose.service"
ONE_OFF = "com.docker.compose.oneoff"  # "True" on containers from `docker compose run`, which are never members
KIND_LABEL = "drillyard.kind"  # set on Drillyard's own images: whether the server is real or emulated
KILLED_CODE = 128 + 9  # exit code of a container killed by SIGKILL
_LINE_LIMIT = 16 << 20  # maximum bytes per event or log line


class DockerCommandFailed(StartRefused):
    """A Docker command failed. `output` holds its full error output."""

    def __init__(self, wrong: str, fix: str, output: str = "") -> None:
        super().__init__(wrong, fix)
        self.output = output

    @property
    def is_not_found(self) -> bool:
        """True if the target of the command does not exist."""
        return self._output_matches("no such")

    @property
    def is_being_removed(self) -> bool:
        """True if another process is already removing the target."""
        return self._output_matches("already in progress")

    @property
    def has_endpoints(self) -> bool:
        """True if Docker refused to remove a network because it still has active endpoints."""
        return self._output_matches("has active endpoints")

    @property
    def is_unknown_image(self) -> bool:
        return self._output_matches("manifest unknown|not found|does not exist")

    def _output_matches(self, pattern: str) -> bool:
        return re.search(pattern, self.output, re.IGNORECASE) is not None


@dataclass(frozen=True, slots=True)
class Container:
    """The state of a container, as reported by `docker inspect`."""

    id: str
    name: str
    service: str
    image: str
    kind: str
    status: str  # created, running, paused, restarting, exited, dead, …
    pid: int | None
    exit_code: int
    is_oom: bool
    error: str  # why the container failed to start
    started_at: float | None
    started_text: str  # Docker's raw StartedAt value, which changes each time the container starts
    finished_at: float | None
    restarts: int  # automatic restarts since the last explicit start
    command: tuple[str, ...]
    hosts: Mapping[str, str] = field(default_factory=dict)  # network -> address
    health: str = ""
    probe_output: str = ""
    ended_text: str = ""  # Docker's raw FinishedAt value; empty if the container has never exited
    config_files: str = ""  # the Compose file that created the container
    published: Mapping[int, int] = field(default_factory=dict)  # container port -> host port

    @property
    def is_running(self) -> bool:
        return self.status in ("running", "paused")

    @property
    def is_alive(self) -> bool:
        """True if the container is running or Docker is about to restart it."""
        return self.is_running or self.status == "restarting"

    @property
    def run(self) -> str:
        """An identifier for the container's current run, from start to exit. It changes on every restart."""
        return f"{self.id[:12]}@{self.started_text}"


@dataclass(frozen=True, slots=True)
class DockerEvent:
    """A container event. `exit_code` is set for `die` events, and `signal` for `kill` events."""

    action: str
    service: str
    container_id: str
    at: float
    exit_code: int | None = None
    signal: str = ""


class Docker:
    """Runs `docker` commands as the current user."""

    def __init__(self, program: str = "docker") -> None:
        self._program = program

    async def run(
        self, *arguments: str, timeout_s: float = COMMAND_TIMEOUT_S, environment: Mapping[str, str] | None = None
    ) -> str:
        """Run a command and return its stdout. Raises DockerCommandFailed on error or timeout."""
        process = await self._start(arguments, environment)
        try:
            async with asyncio.timeout(timeout_s):
                out, err = await process.communicate()
        except TimeoutError:
            raise _timeout_error(arguments, timeout_s) from None
        finally:
            await terminate_command(process)
        if process.returncode:
            raise explain_error(arguments, err.decode("utf-8", "replace") or out.decode("utf-8", "replace"))
        return out.decode("utf-8", "replace")

    async def stream(self, *arguments: str) -> AsyncGenerator[str, None]:
        """Run a command and yield each line of its stdout and stderr. Raises DockerCommandFailed if it fails."""
        process = await self._start(arguments, None, err=asyncio.subprocess.STDOUT)
        assert process.stdout is not None
        last = b""
        try:
            while line := await process.stdout.readline():
                yield line.decode("utf-8", "replace").rstrip("\n")
                last = line
            if await process.wait():
                raise explain_error(arguments, last.decode("utf-8", "replace"))
        finally:
            await terminate_command(process)

    async def compose(
        self, *arguments: str, timeout_s: float = COMMAND_TIMEOUT_S, environment: Mapping[str, str] | None = None
    ) -> str:
        """Run `docker compose` and return its stdout.

        Any `.env` file in the working directory is ignored. Such a file belongs to another project, and a syntax
        error in it would make every Compose command fail.
        """
        return await self.run(
            "compose", "--env-file", os.devnull, *arguments, timeout_s=timeout_s, environment=environment
        )

    async def run_for_lines(self, *arguments: str, timeout_s: float = COMMAND_TIMEOUT_S) -> list[str]:
        """Run a command and return its stdout and stderr lines. Raises DockerCommandFailed on error or timeout."""
        try:
            async with asyncio.timeout(timeout_s), contextlib.aclosing(self.stream(*arguments)) as stream:
                return [line async for line in stream]
        except TimeoutError:
            raise _timeout_error(arguments, timeout_s) from None

    async def start_with_stdin(self, *arguments: str) -> asyncio.subprocess.Process:
        """Start a command with a stdin pipe that stays open until the caller closes it."""
        return await self._start(arguments, None, asyncio.subprocess.STDOUT, asyncio.subprocess.PIPE)

    async def _start(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str] | None,
        err: int = asyncio.subprocess.PIPE,
        stdin: int = asyncio.subprocess.DEVNULL,
    ) -> asyncio.subprocess.Process:
        if shutil.which(self._program) is None:
            fix = "install Docker Engine (or OrbStack, Docker Desktop), or use `--runtime local`"
            raise DockerCommandFailed(f"the `{self._program}` command was not found", fix)
        starting = asyncio.ensure_future(
            asyncio.create_subprocess_exec(
                self._program,
                *arguments,
                stdin=stdin,
                stdout=asyncio.subprocess.PIPE,
                stderr=err,
                env={**os.environ, **(environment or {})},
                limit=_LINE_LIMIT,
                process_group=0,  # shield from Ctrl-C: an interrupted `compose up` leaves an undefined state
            )
        )
        try:
            return await asyncio.shield(starting)
        except asyncio.CancelledError:
            await terminate_command(await starting)
            raise

    # ---- Queries ----

    async def server_info(self) -> dict[str, Any]:
        """Return the Server section of `docker version`. Raises DockerCommandFailed if the daemon is unreachable."""
        version = json.loads(await self.run("version", "--format", "{{json .}}"))
        server: dict[str, Any] = version.get("Server") or {}
        return {**server, "Arch": server.get("Arch") or _engine_details(server).get("Arch", "")}

    async def compose_version(self) -> tuple[int, ...]:
        """Return the version of the Compose plugin, or () if the version string contains no numbers.

        Raises DockerCommandFailed if the plugin is missing or older than v2.
        """
        try:
            version = str(json.loads(await self.run("compose", "version", "--format", "json"))["version"])
        except DockerCommandFailed as refused:
            if is_unreachable(refused.output):
                raise
            version = ""
        except (ValueError, KeyError):
            version = ""
        numbers = tuple(int(part) for part in re.findall(r"\d+", version)[:3])
        if not version or (numbers and numbers[0] < 2):
            fix = "install the plugin (package docker-compose-plugin or docker-compose-v2)"
            raise DockerCommandFailed("`docker compose` is missing or older than v2", fix)
        return numbers

    async def containers(self, project: str) -> tuple[Container, ...]:
        """Return all of the project's service containers, including stopped ones."""
        which = ("--filter", f"label={PROJECT}={project}", "--filter", f"label={ONE_OFF}=False")
        ids = (await self.run("ps", "-a", "-q", "--no-trunc", *which)).split()
        return tuple(_parse_container(record) for record in await self.inspect("container", *ids))

    async def container_names(self, label: str) -> tuple[str, ...]:
        """Return the names of all containers with this label."""
        return tuple((await self.run("ps", "-a", "--format", "{{.Names}}", "--filter", f"label={label}")).split())

    async def daemon_time(self) -> str:
        """Return the daemon's current time, formatted for --since and --until.

        The daemon's clock may differ from this machine's.
        """
        return (await self.run("info", "--format", "{{.SystemTime}}")).strip()

    async def inspect(self, what: str, *names: str) -> list[dict[str, Any]]:
        """Inspect containers, images, networks or volumes, skipping any that do not exist."""
        if not names:
            return []
        try:
            text = await self.run(what, "inspect", *names)
        except DockerCommandFailed as refused:
            if not refused.is_not_found:
                raise
            if len(names) == 1:
                return []
            return [record for name in names for record in await self.inspect(what, name)]
        records: list[dict[str, Any]] = json.loads(text)
        return records

    async def project_resources(self, what: str, project: str) -> tuple[str, ...]:
        """Return the names of the project's networks or volumes."""
        listed = await self.run(what, "ls", "--format", "{{.Name}}", "--filter", f"label={PROJECT}={project}")
        return tuple(listed.split())

    async def volumes(self) -> tuple[str, ...]:
        """Return the names of all volumes."""
        return tuple((await self.run("volume", "ls", "--format", "{{.Name}}")).split())

    async def events(self, project: str, since: str) -> AsyncGenerator[DockerEvent, None]:
        """Stream the project's container events, starting at `since`."""
        lines = self.stream(*_events_command(project), "--since", since)
        async with contextlib.aclosing(lines):
            async for line in lines:
                event = _parse_event(line)
                if event is not None:
                    yield event

    async def past_events(self, project: str, since: str) -> list[DockerEvent]:
        """Return the project's past container events. The daemon keeps only its last 256 events."""
        lines = await self.run_for_lines(
            *_events_command(project), "--since", since, "--until", await self.daemon_time()
        )
        return [event for line in lines if (event := _parse_event(line)) is not None]


def _events_command(project: str) -> list[str]:
    actions = ("start", "die", "pause", "unpause", "oom", "kill")
    filters = [f"label={PROJECT}={project}", "type=container", *(f"event={action}" for action in actions)]
    return ["events", "--format", "{{json .}}", *(part for one in filters for part in ("--filter", one))]


def _timeout_error(arguments: Sequence[str], timeout_s: float) -> DockerCommandFailed:
    wrong = f"`docker {_command_text(arguments)}` timed out after {timeout_s:g} s"
    return DockerCommandFailed(wrong, "check whether `docker info` responds, and restart the daemon if it does not")


def explain_error(arguments: Sequence[str], output: str) -> DockerCommandFailed:
    """Convert Docker's error output to an exception with an explanation and a suggested fix."""
    text = output.strip()
    for pattern, wrong, fix in _KNOWN_ERRORS:
        found = re.search(pattern, text, re.IGNORECASE | re.DOTALL)
        if found is not None:
            details = {key: value for key, value in found.groupdict().items() if value is not None}
            details["at"] = f" at {details['at']}" if "at" in details else ""
            return DockerCommandFailed(wrong.format_map(details), fix.format_map(details), text)
    last = next((line for line in reversed(text.splitlines()) if line.strip()), "no error output")
    fix = "run `docker ps -a` to check the state of the containers"
    return DockerCommandFailed(f"`docker {_command_text(arguments)}` failed: {last.strip()}", fix, text)


def is_unreachable(output: str) -> bool:
    """True if the output shows that the CLI cannot connect to the Docker daemon."""
    return any(re.search(pattern, output, re.IGNORECASE | re.DOTALL) for pattern, *_ in _UNREACHABLE)


_UNREACHABLE: tuple[tuple[str, str, str], ...] = (
    (
        r"permission denied.*(?:docker daemon|docker API|docker\.sock)",
        "this user does not have permission to access the Docker daemon",
        "add the user to the group `docker` and log in again, or use a rootless daemon",
    ),
    (
        r"(?:cannot connect to the docker daemon|failed to connect to the docker API|error during connect)"
        r"(?:.*?(?P<at>(?:unix|tcp|ssh|npipe)://[^\s,;]+[^\s,;.?]))?",
        "cannot connect to the Docker daemon{at}",
        "start it (`systemctl start docker`, OrbStack, Docker Desktop), or use `--runtime local`",
    ),
)
_KNOWN_ERRORS: tuple[tuple[str, str, str], ...] = (
    *_UNREACHABLE,
    (
        r"(?:is not a docker command|unknown command: docker compose|unknown (?:shorthand )?flag)",
        "`docker compose` is missing or older than v2",
        "install the plugin (package docker-compose-plugin or docker-compose-v2)",
    ),
    (
        r"(?:Bind for |listen tcp4? |exposing port TCP |bind host port (?:for )?)\S*?:(?P<port>\d+)\b.*"
        r"(?:already allocated|address already in use|not available)",
        "port {port} is already in use",
        "stop the process that uses it, or choose other ports with PD_PORT, TIKV_PORT and TIKV_STATUS_PORT",
    ),
    (
        r"no space left on device",
        "Docker has run out of disk space",
        "free some space (`docker system df` shows the usage)",
    ),
    (
        r"error setting rlimit",
        "the container's open-file limit exceeds the Docker daemon's hard limit",
        "set TIKV_OPEN_FILES to the daemon's hard limit or less, or raise that limit",
    ),
    (
        r"no matching manifest for (?P<platform>\S+)",
        "the image is not built for {platform}",
        "use multi-architecture images, such as pingcap/pd and pingcap/tikv",
    ),
    (
        r"exec format error",
        "the image is built for a different CPU architecture",
        "use multi-architecture images, such as pingcap/pd and pingcap/tikv",
    ),
)


def server_kind(config: Mapping[str, Any]) -> str:
    """Return "emulated" or "real" for an image or container, based on the label on Drillyard's own images."""
    return "emulated" if (config.get("Labels") or {}).get(KIND_LABEL) == "emulated" else "real"


def _command_text(arguments: Sequence[str]) -> str:
    """Return a short form of the command for error messages, without its options."""
    if arguments[0] == "compose":
        return "compose " + next(
            (argument for argument in arguments if argument in ("create", "start", "up", "down", "ls")), ""
        )
    return " ".join(one for one in arguments[:2] if not one.startswith("-"))


def _engine_details(server: Mapping[str, Any]) -> dict[str, Any]:
    for component in server.get("Components") or []:
        if component.get("Name") == "Engine":
            details: dict[str, Any] = component.get("Details") or {}
            return details
    return {}


def _parse_container(record: Mapping[str, Any]) -> Container:
    state, config, host = record["State"], record["Config"], record.get("HostConfig") or {}
    labels = config.get("Labels") or {}
    networks = (record.get("NetworkSettings") or {}).get("Networks") or {}
    health = state.get("Health") or {}
    probes = health.get("Log") or [{}]
    return Container(
        id=record["Id"],
        name=str(record["Name"]).lstrip("/"),
        service=labels.get(SERVICE, ""),
        image=config.get("Image", ""),
        kind=server_kind(config),
        status="restarting" if state.get("Restarting") else state["Status"],
        pid=state.get("Pid") or None,
        exit_code=state.get("ExitCode", 0),
        # OOMKilled alone is unreliable. It stays set after a restart, and is also set if only a health check process
        # ran out of memory.
        is_oom=bool(state.get("OOMKilled")) and state.get("ExitCode") == KILLED_CODE,
        error=state.get("Error", ""),
        started_at=_parse_time(state.get("StartedAt")),
        started_text=str(state.get("StartedAt")),
        finished_at=_parse_time(state.get("FinishedAt")),
        restarts=record.get("RestartCount", 0),
        command=(str(record.get("Path", "")), *(record.get("Args") or ())),
        hosts={name: one["IPAddress"] for name, one in networks.items() if one.get("IPAddress")},
        health=health.get("Status", ""),
        probe_output=str((probes[-1] or {}).get("Output", "")).strip(),
        ended_text=str(state["FinishedAt"]) if _parse_time(state.get("FinishedAt")) is not None else "",
        config_files=labels.get("com.docker.compose.project.config_files", ""),
        published={
            int(inside.partition("/")[0]): int(bindings[0]["HostPort"])
            for inside, bindings in (host.get("PortBindings") or {}).items()
            if bindings and bindings[0].get("HostPort", "").isdigit()
        },
    )


def _parse_time(text: object) -> float | None:
    """Parse an RFC 3339 timestamp into seconds since the epoch. Return None for Go's zero time or invalid input."""
    match = re.fullmatch(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)", str(text))
    if match is None or match[1].startswith("0001"):
        return None
    zone = "+00:00" if match[3] == "Z" else match[3]
    return datetime.fromisoformat(match[1] + zone).timestamp() + float(match[2] or 0)


def _parse_event(line: str) -> DockerEvent | None:
    try:
        record = json.loads(line)
        actor = record["Actor"]
        attributes = actor["Attributes"]
        if attributes.get(ONE_OFF) == "True":
            return None
        code = attributes.get("exitCode")
        return DockerEvent(
            action=str(record["Action"]),
            service=str(attributes.get(SERVICE, "")),
            container_id=str(actor["ID"]),
            at=record["timeNano"] / 1e9,
            exit_code=int(code) if code is not None else None,
            signal=str(attributes.get("signal", "")),
        )
    except (ValueError, KeyError, TypeError):
        return None  # the line is not an event


async def terminate_command(process: asyncio.subprocess.Process) -> None:
    """Terminate a running command. The whole process group is signalled, because Compose is a child of `docker`."""
    if process.returncode is not None:
        return
    gone = (ProcessLookupError, PermissionError)  # macOS raises PermissionError if only zombies remain
    with contextlib.suppress(*gone):
        os.killpg(process.pid, signal.SIGTERM)
    try:
        async with asyncio.timeout(2.0):
            await process.wait()
    except TimeoutError:
        with contextlib.suppress(*gone):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
