"""Conformance checks for JuiceFS, a file system that stores its metadata in TiKV.

The checks write files with `juicefs sync`, over WebDAV and through a FUSE mount, and keep a reference copy of each in
the `expected` directory. Afterwards every file must match its copy, and `juicefs fsck` must report no errors. File
contents use JuiceFS's local `file` storage, so any data loss can be attributed to the cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import os
import shutil
import socket
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from pathlib import Path

from drillyard.conformance import programs
from drillyard.conformance.results import ConformanceCheck
from drillyard.system.waiting import Clock, Deadline, poll_until

FILES = 12  # number of files synced in each round
LARGE_FILE_BYTES = 6 * 2**20  # larger than one JuiceFS block
PAUSE_S = 3.0
AGAIN_S = 0.5
COMMAND_S = 120.0  # a command times out after this long without progress
STEP_S = 480.0  # overall timeout for a step, even if it is making progress
READY_S = 60.0
NOT_STARTED = "is not available: connect to addr"  # JuiceFS prints this when its TiKV client fails to start
# By default, `juicefs mount` exits unless it is ready within 10 s, which is too short while a member is down.
SERVICE_VARIABLES = {"JFS_MOUNT_TIMEOUT": f"{COMMAND_S:.0f}"}

Step = Callable[[int], Awaitable[None]]
Probe = Callable[[], Awaitable[bool]]


class _StartOutcome(Enum):
    """The outcome of starting a JuiceFS service."""

    SERVES = auto()
    ENDED = auto()


class JuiceFsFailed(Exception):
    """A JuiceFS operation failed or returned incorrect data."""


@dataclass(frozen=True, slots=True)
class Volume:
    """A JuiceFS volume and the local directory that holds its data blocks, cache and logs."""

    name: str  # letters only, because `juicefs sync` looks the volume up in an environment variable with this name
    endpoints: str
    directory: Path
    clock: Clock

    @property
    def metadata_url(self) -> str:
        return f"tikv://{self.endpoints}/{self.name}"

    @property
    def expected_files_dir(self) -> Path:
        return self.directory / "expected"

    def files_copied(self) -> int:
        """Count the stored blocks and the files read back, as a measure of progress.

        JuiceFS updates a directory one transaction at a time, so a healthy sync can take minutes on a busy machine.
        """
        return sum(len(names) for part in ("store", "found") for _, _, names in os.walk(self.directory / part))

    def command(self, *words: str | Path) -> list[str | Path]:
        """Build a `juicefs` command line.

        JuiceFS's profiler is disabled, because all JuiceFS processes would use the same profiler port.
        """
        return [programs.find_executable("juicefs"), "--no-agent", "--quiet", *words]

    async def run(self, *words: str | Path) -> None:
        """Run a `juicefs` command to completion, retrying if its TiKV client fails to start.

        The client requests a timestamp at startup and does not retry, so the command fails immediately while PD has
        no leader. The same happens on a real cluster.
        """
        deadline = Deadline.after(self.clock, READY_S)
        while True:
            ran = await programs.run(self.command(*words), COMMAND_S, {self.name: self.metadata_url}, self.files_copied)
            if NOT_STARTED not in ran.errors or not deadline.left_s:
                break
            await asyncio.sleep(AGAIN_S)
        if ran.code != 0:
            how = f"no progress for {COMMAND_S:g} s" if ran.code is None else f"exit code {ran.code}"
            raise _command_error(words[0], how, ran.errors or ran.out)

    async def format(self) -> None:
        store = f"{self.directory / 'store'}/"
        await self.run("format", "--storage", "file", "--bucket", store, self.metadata_url, self.name)

    @contextlib.asynccontextmanager
    async def run_server(self, serves: Probe, command: str, *words: str | Path) -> AsyncIterator[None]:
        """Run a JuiceFS server for the duration of the block. A failed start is retried as in `run`."""
        own = ("--no-usage-report", "--cache-dir", self.directory / "cache")
        log, deadline = self.directory / f"{command}.log", Deadline.after(self.clock, COMMAND_S)
        while True:
            async with programs.run_in_background(
                self.command(command, *own, *words), log, SERVICE_VARIABLES
            ) as process:
                if await poll_until(partial(_poll_startup, process, serves), deadline) is _StartOutcome.SERVES:
                    yield
                    return
                code = process.returncode
            printed = await asyncio.to_thread(log.read_text, errors="replace")
            if NOT_STARTED not in printed or not deadline.left_s:
                raise _command_error(
                    command, "timed out during startup" if code is None else f"exit code {code}", printed
                )
            await asyncio.sleep(AGAIN_S)


async def _poll_startup(process: asyncio.subprocess.Process, serves: Probe) -> _StartOutcome | None:
    if process.returncode is not None:
        return _StartOutcome.ENDED
    return _StartOutcome.SERVES if await serves() else None


def _command_error(command: str | Path, how: str, printed: str) -> JuiceFsFailed:
    return JuiceFsFailed(f"juicefs {command}: {how}: {' '.join(printed.strip().splitlines()[-3:])}")


async def check_sync_and_webdav(endpoints: str, clock: Clock, duration_s: float) -> tuple[ConformanceCheck, ...]:
    """Sync directories into a volume, and write files over WebDAV."""

    async def exercise_volume(volume: Volume) -> tuple[ConformanceCheck, ...]:
        port = _find_free_port()
        async with volume.run_server(
            partial(_is_webdav_ready, port), "webdav", volume.metadata_url, f"127.0.0.1:{port}"
        ):
            steps = {"sync": partial(_sync_step, volume), "WebDAV": partial(_webdav_step, volume, port)}
            return await _repeat_steps(clock, duration_s, steps)

    return await _run_on_new_volume("files", endpoints, clock, exercise_volume)


async def check_fuse_mount(endpoints: str, clock: Clock, duration_s: float) -> tuple[ConformanceCheck, ...]:
    """Write files in a FUSE mount."""

    async def exercise_volume(volume: Volume) -> tuple[ConformanceCheck, ...]:
        mount = volume.directory / "mount"
        mount.mkdir()

        async def is_mounted() -> bool:
            return await asyncio.to_thread(os.path.ismount, mount)

        try:
            async with volume.run_server(is_mounted, "mount", "--no-syslog", volume.metadata_url, mount):
                return await _repeat_steps(
                    clock, duration_s, {"write, append, rename, link": partial(_mount_step, volume, mount)}
                )
        finally:
            if await is_mounted():
                await volume.run("umount", "--force", mount)

    return await _run_on_new_volume("mounted", endpoints, clock, exercise_volume)


async def _run_on_new_volume(
    name: str, endpoints: str, clock: Clock, use: Callable[[Volume], Awaitable[tuple[ConformanceCheck, ...]]]
) -> tuple[ConformanceCheck, ...]:
    """Create a volume, pass it to the callback `use`, and then verify the volume's files.

    A JuiceFS failure is returned as a failed check instead of being raised, so that the other jobs keep running.
    """
    directory = await asyncio.to_thread(tempfile.mkdtemp, prefix="drillyard-juicefs-")
    try:
        volume = Volume(name, endpoints, Path(directory), clock)
        await volume.format()
        return (*await use(volume), *await _verify_files(volume))
    except JuiceFsFailed as error:
        return (ConformanceCheck("starts and stops", False, str(error)),)
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


async def _repeat_steps(clock: Clock, duration_s: float, steps: Mapping[str, Step]) -> tuple[ConformanceCheck, ...]:
    """Repeat the steps for `duration_s`. Once a step has failed, it is skipped."""
    deadline, number = Deadline.after(clock, duration_s), 0
    checks: dict[str, ConformanceCheck] = {}
    while deadline.left_s:
        number += 1
        for name, step in steps.items():
            if name not in checks or checks[name].is_passed:
                checks[name] = await _run_check(
                    name, partial(step, number), "once" if number == 1 else f"{number} times"
                )
        await asyncio.sleep(PAUSE_S)
    return tuple(checks.values())


async def _run_check(name: str, act: Callable[[], Awaitable[str | None]], note: str = "") -> ConformanceCheck:
    try:
        async with asyncio.timeout(STEP_S):
            found = await act()
    except TimeoutError:
        return ConformanceCheck(name, False, "timed out")
    except (JuiceFsFailed, OSError, http.client.HTTPException) as error:
        return ConformanceCheck(name, False, f"{type(error).__name__}: {error}")
    return ConformanceCheck(name, True, note=found or note)


async def _verify_files(volume: Volume) -> tuple[ConformanceCheck, ...]:
    compared = await _run_check("all files match byte for byte", partial(_compare_files, volume))
    return compared, await _run_check("fsck reports no errors", partial(volume.run, "fsck", volume.metadata_url))


# ---- Workload steps ----


def _write_random_file(path: Path, size: int) -> bytes:
    content = os.urandom(size)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return content


async def _sync_step(volume: Volume, number: int) -> None:
    """Sync a new directory with an empty file, several small files and, every fifth round, a multi-block file."""
    folder = volume.expected_files_dir / "synced" / str(number)
    sizes = [
        0,
        LARGE_FILE_BYTES if number % 5 == 1 else 4096,
        *((number * 7919 + file * 104_729) % 200_000 for file in range(FILES - 2)),
    ]
    for file, size in enumerate(sizes):
        await asyncio.to_thread(_write_random_file, folder / f"file {file}", size)
    await volume.run("sync", f"{folder}/", f"jfs://{volume.name}/synced/{number}/")


async def _webdav_step(volume: Volume, port: int, number: int) -> None:
    name = f"webdav-{number}"
    content = await asyncio.to_thread(_write_random_file, volume.expected_files_dir / name, 100_000 + number)
    await asyncio.to_thread(_request, port, "PUT", f"/{name}", content)
    if await asyncio.to_thread(_request, port, "GET", f"/{name}") != content:
        raise JuiceFsFailed(f"the content of {name} differs from what was written")


def _request(port: int, method: str, path: str, body: bytes | None = None) -> bytes:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=COMMAND_S)) as connection:
        connection.request(method, path, body)
        answer = connection.getresponse()
        content = answer.read()
    if answer.status not in (200, 201, 204):
        raise JuiceFsFailed(f"{method} {path} returned {answer.status} {answer.reason}")
    return content


async def _is_webdav_ready(port: int) -> bool:
    try:
        await asyncio.to_thread(_request, port, "OPTIONS", "/")
    except (OSError, http.client.HTTPException, JuiceFsFailed):
        return False
    return True


def _find_free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


async def _mount_step(volume: Volume, mount: Path, number: int) -> None:
    await asyncio.to_thread(_write_in_mount, volume.expected_files_dir / str(number), mount / str(number))


def _write_in_mount(expected: Path, folder: Path) -> None:
    content = _write_random_file(expected / "renamed", 50_000)
    shutil.copyfile(expected / "renamed", expected / "linked")
    folder.mkdir()
    for mode, part in (("xb", content[:20_000]), ("ab", content[20_000:])):
        with (folder / "first").open(mode) as file:
            file.write(part)
            file.flush()
            os.fsync(file.fileno())
    (folder / "first").rename(folder / "renamed")
    (folder / "linked").hardlink_to(folder / "renamed")
    (folder / "removed").write_bytes(content)
    (folder / "removed").unlink()
    if different := _differing_files(expected, folder):
        raise JuiceFsFailed(f"files in {folder.name} differ from what was written: {', '.join(different)}")


async def _compare_files(volume: Volume) -> str:
    """Read all files back in a new JuiceFS process and compare them with the reference copies."""
    found = volume.directory / "found"
    await volume.run("sync", f"jfs://{volume.name}/", f"{found}/")
    if different := await asyncio.to_thread(_differing_files, volume.expected_files_dir, found):
        raise JuiceFsFailed(
            f"files that differ from what was written: {len(different)}, including {', '.join(different[:3])}"
        )
    return f"{len(_files_in(volume.expected_files_dir))} files"


def _files_in(root: Path) -> set[Path]:
    return {path.relative_to(root) for path in root.rglob("*") if path.is_file()}


def _differing_files(expected: Path, found: Path) -> list[str]:
    """Return the paths of the files that are missing, unexpected or have different content."""
    wanted, there = _files_in(expected), _files_in(found)
    changed = {path for path in wanted & there if (expected / path).read_bytes() != (found / path).read_bytes()}
    return [str(path) for path in sorted((wanted ^ there) | changed)]
