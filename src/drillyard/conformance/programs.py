"""Locate third-party programs and run them as subprocesses with a timeout.

Executables are looked up in DRILLYARD_REAL_PD_DIR, where the `scripts/build-…` scripts put them, and then on the
PATH. Python clients must be installed in the current environment. A missing program is reported with installation
instructions; it is never installed automatically.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from drillyard.system.processes import kill_group
from drillyard.system.waiting import run_shielded

DIRECTORY = "DRILLYARD_REAL_PD_DIR"
PROGRAM_S = 120.0
GRACE_S = 20.0  # time between SIGTERM and SIGKILL when stopping a service

FUSE = "FUSE"

_BUILD_HINT = "run `scripts/{}` in your Drillyard checkout (needs {})"
_GO = "Go 1.21 or newer"
INSTALL_HINTS: Mapping[str, str] = {
    "pd-ctl": _BUILD_HINT.format("build-real-pd", _GO),
    "pd-server-81": _BUILD_HINT.format("build-real-pd", _GO),
    "pd-server-66": _BUILD_HINT.format("build-real-pd", _GO),
    "client-go-conformance": _BUILD_HINT.format("build-client-go", _GO),
    "client-go-newest-conformance": _BUILD_HINT.format("build-client-go newest", "Go 1.25.12 or newer"),
    "client-rust-conformance": _BUILD_HINT.format("build-client-rust", "Rust with Cargo"),
    "client-java-conformance": _BUILD_HINT.format("build-client-java", "JDK 11 or newer, and Maven"),
    "juicefs": "install JuiceFS, or run `scripts/build-juicefs` in your Drillyard checkout (x86-64 Linux)",
    FUSE: "use a Linux machine with /dev/fuse, and either install fuse3 or run as root",
    "tikv-client": "`pip install tikv-client==0.0.4` (Python 3.11 on x86-64 Linux)",
    "tikv-python": "`pip install tikv-python==0.1.1`",
}


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """The exit code and output of a subprocess."""

    code: int | None  # None if the process timed out
    out: str
    errors: str


class ProgramMissing(Exception):
    """A required program is not installed."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is not available on this machine")
        self.fix = INSTALL_HINTS[name]


def require(name: str) -> None:
    """Raise `ProgramMissing` unless the named executable, or FUSE, is available."""
    if name != FUSE:
        find_executable(name)
    elif not os.access("/dev/fuse", os.R_OK | os.W_OK) or not (os.geteuid() == 0 or shutil.which("fusermount3")):
        raise ProgramMissing(FUSE)


def find_executable(name: str) -> Path:
    named = os.environ.get(DIRECTORY)
    if named and os.access(path := Path(named) / name, os.X_OK):
        return path
    found = shutil.which(name)
    if found is None:
        raise ProgramMissing(name)
    return Path(found)


def package_version(name: str) -> str:
    import importlib.metadata  # imported lazily, because no other command needs it

    try:
        return importlib.metadata.version(name)
    except importlib.metadata.PackageNotFoundError:
        raise ProgramMissing(name) from None


async def run(
    command: Sequence[str | Path],
    within_s: float = PROGRAM_S,
    variables: Mapping[str, str] | None = None,
    progress: Callable[[], int] = lambda: 0,
) -> ProgramResult:
    """Run a command to completion, killing it on timeout or cancellation.

    The timeout is renewed as long as the value returned by `progress` keeps increasing.
    """
    before = await asyncio.to_thread(progress)
    process = await asyncio.create_subprocess_exec(
        *map(str, command),
        env={**os.environ, **(variables or {})},
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    reading = asyncio.ensure_future(process.communicate())
    try:
        done, _ = await asyncio.wait([reading], timeout=within_s)
        while not done and (now := await asyncio.to_thread(progress)) > before:
            before = now
            done, _ = await asyncio.wait([reading], timeout=within_s)
        code = process.returncode if done else None
        if not done:
            process.kill()
        out, errors = await reading
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        reading.cancel()
    return ProgramResult(code, out.decode("utf-8", "replace"), errors.decode("utf-8", "replace"))


@contextlib.asynccontextmanager
async def run_in_background(
    command: Sequence[str | Path], log: Path, variables: Mapping[str, str]
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a program for the duration of the block, then stop its process group. Output is written to `log`."""
    with log.open("wb") as file:
        process = await asyncio.create_subprocess_exec(
            *map(str, command),
            env={**os.environ, **variables},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        await run_shielded(_stop_service(process))


async def _stop_service(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.terminate()
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(process.wait(), GRACE_S)
    kill_group(process.pid)
    await process.wait()


def client_script_command(name: str) -> list[str]:
    """Return the command that runs a script from the `clients` directory."""
    return [sys.executable, str(Path(__file__).with_name("clients") / name)]
