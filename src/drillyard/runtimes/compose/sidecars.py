"""Sidecar containers, which run small Python programs next to the members so that member images need no extra tools.

A long-running sidecar exits when its stdin closes, so it never outlives its caller. Each sidecar is labelled with its
cluster's name, which lets `down` find any leftovers.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from drillyard.runtimes.compose.docker import COMMAND_TIMEOUT_S, Docker, DockerCommandFailed, terminate_command
from drillyard.system.waiting import run_shielded

PULL_TIMEOUT_S, START_TIMEOUT_S, EXIT_TIMEOUT_S = 600.0, 30.0, 10.0
IMAGE = "python:3-alpine"
IMAGE_FIX = "set DRILLYARD_RELAY_IMAGE to a local image that contains Python"
LABEL = "drillyard.relay"
_FROM_STDIN = "import json, sys; sys.argv = json.loads(sys.stdin.readline()); exec(sys.argv[0])"


def image() -> str:
    return os.environ.get("DRILLYARD_RELAY_IMAGE") or IMAGE


async def ensure_image(docker: Docker) -> None:
    """Pull the sidecar image if it is not available locally."""
    if not await docker.inspect("image", image()):
        try:
            await docker.run("pull", "--quiet", image(), timeout_s=PULL_TIMEOUT_S)
        except DockerCommandFailed as refused:
            wrong = f"the sidecar image {image()} is not available locally and cannot be pulled"
            raise DockerCommandFailed(f"{wrong}: {refused.problem}", IMAGE_FIX, refused.output) from refused


def source_of(program: ModuleType) -> str:
    return Path(program.__file__ or "").read_text(encoding="utf-8")


def command(deployment: str, options: Sequence[str], source: str, *arguments: str) -> tuple[str, ...]:
    """Return the `docker` arguments that run a sidecar."""
    program = ("--entrypoint", "python3", image(), "-c", source, *arguments)
    return ("run", "--rm", "-i", "--label", f"{LABEL}={deployment}", *options, *program)


def capability_options(capability: str) -> tuple[str, ...]:
    """Return the `docker run` options that drop every Linux capability except `capability`."""
    return ("--user", "0", "--cap-drop", "ALL", "--cap-add", capability)


class Sidecar:
    """A running sidecar. It prints `ready` once it has started, then one response line for each JSON request line."""

    def __init__(self, process: asyncio.subprocess.Process, title: str, fix: str) -> None:
        self._process = process
        self._title = title
        self._fix = fix
        self._request_lock = asyncio.Lock()

    @classmethod
    async def start(
        cls,
        docker: Docker,
        deployment: str,
        options: Sequence[str],
        program: Sequence[str],
        title: str,
        fix: str = IMAGE_FIX,
    ) -> Sidecar:
        """Start a sidecar and wait until it is ready. Raises DockerCommandFailed on failure.

        `program` is the source code followed by its arguments. Both are sent through stdin, so that the agent in a
        trial cannot discover the injected fault by listing processes.
        """
        process = await docker.start_with_stdin(*command(deployment, options, _FROM_STDIN))
        side = cls(process, title, fix)
        try:
            assert process.stdin is not None
            process.stdin.write(json.dumps(list(program)).encode() + b"\n")
            await side._read("ready", START_TIMEOUT_S, "did not start")
        except BaseException:
            await run_shielded(side.close())
            raise
        return side

    @property
    def has_exited(self) -> bool:
        return self._process.returncode is not None

    async def wait(self) -> None:
        await self._process.wait()

    async def request(self, request: object) -> Any:
        """Send a request and return the response. On failure, close the sidecar and raise DockerCommandFailed."""
        # Shielded because an unread response would be mistaken for the response to the next request.
        return await run_shielded(self._send_request(request))

    async def _send_request(self, request: object) -> Any:
        assert self._process.stdin is not None
        async with self._request_lock:
            self._process.stdin.write(json.dumps(request).encode() + b"\n")
            try:
                return json.loads(await self._read("answer", COMMAND_TIMEOUT_S, "did not respond"))
            except DockerCommandFailed:
                await self.close()
                raise

    async def _read(self, first_word: str, timeout_s: float, failure: str) -> str:
        """Return the rest of the next line that starts with `first_word`, skipping any messages from Docker itself."""
        assert self._process.stdout is not None
        lines: list[str] = []
        try:
            async with asyncio.timeout(timeout_s):
                while line := (await self._process.stdout.readline()).decode("utf-8", "replace"):
                    if line.split()[:1] == [first_word]:
                        return line.removeprefix(first_word)
                    lines.append(line)
        except TimeoutError:
            lines.append(f"timed out after {timeout_s:g} s")
        text = " ".join("".join(lines).split())[-300:]
        raise DockerCommandFailed(f"{self._title} {failure}: {text}", self._fix)

    async def close(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXIT_TIMEOUT_S):
                await self._process.wait()
        await terminate_command(self._process)
