"""A fake `docker` command, and sample container records.

The command is a generated shell script that logs every call and matches its arguments against glob patterns. A match
either prints canned output or runs a shell snippet.
"""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any

import psutil

from drillyard.runtimes.compose.docker import PROJECT, SERVICE, Container, Docker

ID = "4f8c3e2ab1d09c7de5f60718293a4b5c6d7e8f90a1b2c3d4e5f60718293a4b5c"
STARTED = "2026-09-20T08:15:30.123456789Z"
NOW = "2026-09-20T09:00:00.123456789Z"  # the daemon's current time
ZERO = "0001-01-01T00:00:00Z"


class FakeDocker:
    """A fake `docker` executable in `directory`. The first matching pattern wins, so add specific patterns first."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._cases: list[str] = []
        self.program = directory / "docker"
        self.called = directory / "called"
        self._records = directory / "records.json"
        self._write()

    @property
    def docker(self) -> Docker:
        return Docker(str(self.program))

    @property
    def calls(self) -> list[str]:
        """The calls so far, each as a string of space-separated arguments."""
        return self.called.read_text().splitlines() if self.called.exists() else []

    def respond(self, pattern: str, out: object = "", *, err: str = "", code: int = 0) -> None:
        """Respond to calls that match `pattern` with `out`, which is encoded as JSON unless it is a string."""
        text = out if isinstance(out, str) else json.dumps(out)
        shell = f"printf %s {shlex.quote(text)}; printf %s {shlex.quote(err)} >&2; exit {code}"
        self.respond_with_script(pattern, shell)

    def set_containers(self, *records: dict[str, Any]) -> None:
        """Set the containers that every `ps` and `inspect` call returns, replacing any earlier ones."""
        is_first = not self._records.exists()
        self._records.write_text(json.dumps(records))
        self._records.with_name("ids").write_text("".join(f"{one['Id']}\n" for one in records))
        if is_first:
            self.respond_with_script("ps -a -q *", 'cat "$(dirname "$0")/ids"')
            self.respond_with_script("container inspect *", 'cat "$(dirname "$0")/records.json"')

    def respond_with_time(self) -> None:
        """Report `NOW` as the daemon's system time."""
        self.respond("info --format {{.SystemTime}}", f"{NOW}\n")

    def set_empty(self) -> None:
        """Report that there are no containers or volumes."""
        self.respond("ps *")
        self.respond("volume ls *")

    def respond_with_script(self, pattern: str, shell: str) -> None:
        """Run the `shell` snippet for calls that match `pattern`. The snippet gets the arguments in "$@"."""
        quoted = "".join(part if part == "*" else shlex.quote(part) for part in _parts(pattern))
        self._cases.append(f"  {quoted})\n{shell}\n  ;;")
        self._write()

    def _write(self) -> None:
        cases = "\n".join(self._cases)
        self.program.write_text(
            f"#!/bin/sh\nprintf '%s\\n' \"$*\" >>{shlex.quote(str(self.called))}\n"
            f'case "$*" in\n{cases}\n  *) echo "no answer was planned for: $*" >&2; exit 99 ;;\nesac\n'
        )
        self.program.chmod(0o755)


def _parts(pattern: str) -> list[str]:
    """Split the pattern at each `*`, keeping the asterisks as separate items."""
    parts = [part for text in pattern.split("*") for part in (text, "*")][:-1]
    return [part for part in parts if part]


def record(
    service: str = "pd0",
    *,
    file: Path | str = "/home/me/docker-compose.yaml",
    state: dict[str, Any] | None = None,
    **changes: Any,
) -> dict[str, Any]:
    """Return abridged `docker container inspect` output for a running container.

    `state` and `changes` override fields. `file` is the Compose file that created the container.
    """
    return {
        "Id": ID,
        "Created": "2026-09-20T08:15:29.98Z",
        "Path": "/pd-server",
        "Args": ["--name=pd0"],
        "State": {
            "Status": "running",
            "Running": True,
            "Paused": False,
            "Restarting": False,
            "OOMKilled": False,
            "Dead": False,
            "Pid": 4711,
            "ExitCode": 0,
            "Error": "",
            "StartedAt": STARTED,
            "FinishedAt": ZERO,
            "Health": {
                "Status": "healthy",
                "FailingStreak": 0,
                "Log": [{"Start": STARTED, "End": STARTED, "ExitCode": 0, "Output": "  ok\n"}],
            },
            **(state or {}),
        },
        "Image": "sha256:0f3c",
        "Name": f"/drillyard-default-{service}-1",
        "RestartCount": 0,
        "HostConfig": {
            "Memory": 536870912,
            "PortBindings": {"2379/tcp": [{"HostIp": "127.0.0.1", "HostPort": "12379"}]},
            "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 0},
        },
        "Config": {
            "Image": "pingcap/pd:v8.5.5",
            "Cmd": ["--name=pd0", "--data-dir=/data"],
            "Labels": {
                PROJECT: "drillyard-default",
                SERVICE: service,
                "com.docker.compose.oneoff": "False",
                "com.docker.compose.project.config_files": str(file),
            },
        },
        "NetworkSettings": {"Networks": {"drillyard-default_default": {"IPAddress": "172.18.0.2"}}},
        **changes,
    }


def container(service: str = "tikv0", status: str = "running", **changes: Any) -> Container:
    """Return a parsed `Container`, which is running by default."""
    told: dict[str, Any] = {
        "id": ID,
        "name": f"drillyard-default-{service}-1",
        "service": service,
        "image": "pingcap/tikv:v8.5.5",
        "kind": "real",
        "status": status,
        "pid": 4711 if status in ("running", "paused") else None,
        "exit_code": 0,
        "is_oom": False,
        "error": "",
        "started_at": 1000.0,
        "started_text": STARTED,
        "finished_at": None,
        "restarts": 0,
        "command": (),
        **changes,
    }
    return Container(**told)


def is_gone(pid: int) -> bool:
    """True if the process no longer exists or is a zombie."""
    try:
        return bool(psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True
