"""JuiceFS, a file system with its metadata in TiKV, used for minutes: files are synced into it, written over WebDAV and
written in a FUSE mount. Afterwards everything must be there byte for byte, and `juicefs fsck` must find nothing.

The directory of a run holds `expected`, a copy of every file that was written. File contents lie in a local directory,
as JuiceFS's storage `file` has them, so that nothing but the cluster can lose anything.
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
from drillyard.system.waiting import Clock, Deadline, until

FILES = 12  # synced in each round
LARGEST = 6 * 2**20  # more than one block of JuiceFS
PAUSE_S = 3.0
AGAIN_S = 0.5
COMMAND_S = 120.0  # without progress
STEP_S = 480.0  # with progress too
READY_S = 60.0
NOT_STARTED = "is not available: connect to addr"  # what JuiceFS prints when its client cannot start
# By default a mount ends itself if it is not ready within 10 s. One that starts while a member is away needs longer.
SERVICE_VARIABLES = {"JFS_MOUNT_TIMEOUT": f"{COMMAND_S:.0f}"}

Step = Callable[[int], Awaitable[None]]
Probe = Callable[[], Awaitable[bool]]


class _Start(Enum):
    """How the start of a service went."""

    SERVES = auto()
    ENDED = auto()


class JuiceFsFailed(Exception):
    """JuiceFS did not do what it was asked for."""


@dataclass(frozen=True, slots=True)
class Volume:
    """A file system, and the directory with everything of it that is not in the cluster."""

    name: str  # letters only: `juicefs sync` finds the volume by an environment variable of this name
    endpoints: str
    directory: Path
    clock: Clock

    @property
    def metadata(self) -> str:
        return f"tikv://{self.endpoints}/{self.name}"

    @property
    def expected(self) -> Path:
        return self.directory / "expected"

    def files_copied(self) -> int:
        """Blocks that JuiceFS has stored, and files that it has read back. It changes a directory in one transaction
        after another, so on a busy machine a sync that works can take minutes."""
        return sum(len(names) for part in ("store", "found") for _, _, names in os.walk(self.directory / part))

    def command(self, *words: str | Path) -> list[str | Path]:
        """Without the profiler, whose port all JuiceFS processes of a machine share."""
        return [programs.executable("juicefs"), "--no-agent", "--quiet", *words]

    async def run(self, *words: str | Path) -> None:
        """One command to its end. Its client asks PD for one timestamp at the start and does not retry. A command that
        starts while PD has no leader therefore ends at once, on real members too, and is started again.
        """
        deadline = Deadline.after(self.clock, READY_S)
        while True:
            ran = await programs.run(self.command(*words), COMMAND_S, {self.name: self.metadata}, self.files_copied)
            if NOT_STARTED not in ran.errors or not deadline.left_s:
                break
            await asyncio.sleep(AGAIN_S)
        if ran.code != 0:
            how = f"no progress for {COMMAND_S:g} s" if ran.code is None else f"exit code {ran.code}"
            raise _failure(words[0], how, ran.errors or ran.out)

    async def format(self) -> None:
        store = f"{self.directory / 'store'}/"
        await self.run("format", "--storage", "file", "--bucket", store, self.metadata, self.name)

    @contextlib.asynccontextmanager
    async def service(self, serves: Probe, command: str, *words: str | Path) -> AsyncIterator[None]:
        """A command that serves during the block. It is started again for the same reason as in `run`."""
        own = ("--no-usage-report", "--cache-dir", self.directory / "cache")
        log, deadline = self.directory / f"{command}.log", Deadline.after(self.clock, COMMAND_S)
        while True:
            async with programs.service(self.command(command, *own, *words), log, SERVICE_VARIABLES) as process:
                if await until(partial(_start_of, process, serves), deadline) is _Start.SERVES:
                    yield
                    return
                code = process.returncode
            printed = await asyncio.to_thread(log.read_text, errors="replace")
            if NOT_STARTED not in printed or not deadline.left_s:
                raise _failure(command, "no answer in time" if code is None else f"exit code {code}", printed)
            await asyncio.sleep(AGAIN_S)


async def _start_of(process: asyncio.subprocess.Process, serves: Probe) -> _Start | None:
    if process.returncode is not None:
        return _Start.ENDED
    return _Start.SERVES if await serves() else None


def _failure(command: str | Path, how: str, printed: str) -> JuiceFsFailed:
    return JuiceFsFailed(f"juicefs {command}: {how}: {' '.join(printed.strip().splitlines()[-3:])}")


async def files(endpoints: str, clock: Clock, duration_s: float) -> tuple[ConformanceCheck, ...]:
    """Sync directories into a volume, and write files over WebDAV."""

    async def use(volume: Volume) -> tuple[ConformanceCheck, ...]:
        port = _free_port()
        async with volume.service(partial(_answers, port), "webdav", volume.metadata, f"127.0.0.1:{port}"):
            steps = {"sync": partial(_sync, volume), "WebDAV": partial(_over_webdav, volume, port)}
            return await _use(clock, duration_s, steps)

    return await _on_a_volume("files", endpoints, clock, use)


async def mounted(endpoints: str, clock: Clock, duration_s: float) -> tuple[ConformanceCheck, ...]:
    """Write files in a FUSE mount."""

    async def use(volume: Volume) -> tuple[ConformanceCheck, ...]:
        mount = volume.directory / "mount"
        mount.mkdir()

        async def is_mounted() -> bool:
            return await asyncio.to_thread(os.path.ismount, mount)

        try:
            async with volume.service(is_mounted, "mount", "--no-syslog", volume.metadata, mount):
                return await _use(clock, duration_s, {"write, append, rename, link": partial(_in_mount, volume, mount)})
        finally:
            if await is_mounted():
                await volume.run("umount", "--force", mount)

    return await _on_a_volume("mounted", endpoints, clock, use)


async def _on_a_volume(
    name: str, endpoints: str, clock: Clock, use: Callable[[Volume], Awaitable[tuple[ConformanceCheck, ...]]]
) -> tuple[ConformanceCheck, ...]:
    """Make a volume, use it and verify its files. A failure of JuiceFS is a check, so that other programs go on."""
    directory = await asyncio.to_thread(tempfile.mkdtemp, prefix="drillyard-juicefs-")
    try:
        volume = Volume(name, endpoints, Path(directory), clock)
        await volume.format()
        return (*await use(volume), *await _verify_files(volume))
    except JuiceFsFailed as error:
        return (ConformanceCheck("starts and ends", False, str(error)),)
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


async def _use(clock: Clock, duration_s: float, steps: Mapping[str, Step]) -> tuple[ConformanceCheck, ...]:
    """Take all steps again and again. One that failed is not taken again."""
    deadline, number = Deadline.after(clock, duration_s), 0
    checks: dict[str, ConformanceCheck] = {}
    while deadline.left_s:
        number += 1
        for name, step in steps.items():
            if name not in checks or checks[name].is_passed:
                checks[name] = await _checked(name, partial(step, number), f"{number} times")
        await asyncio.sleep(PAUSE_S)
    return tuple(checks.values())


async def _checked(name: str, act: Callable[[], Awaitable[str | None]], note: str = "") -> ConformanceCheck:
    try:
        async with asyncio.timeout(STEP_S):
            found = await act()
    except TimeoutError:
        return ConformanceCheck(name, False, "no end in time")
    except (JuiceFsFailed, OSError, http.client.HTTPException) as error:
        return ConformanceCheck(name, False, f"{type(error).__name__}: {error}")
    return ConformanceCheck(name, True, note=found or note)


async def _verify_files(volume: Volume) -> tuple[ConformanceCheck, ...]:
    compared = await _checked("every file is there, byte for byte", partial(_compare, volume))
    return compared, await _checked("fsck finds nothing", partial(volume.run, "fsck", volume.metadata))


# ---- what is done with a volume ----


def _write(path: Path, size: int) -> bytes:
    content = os.urandom(size)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return content


async def _sync(volume: Volume, number: int) -> None:
    """An empty file, small ones, and now and then one of several blocks."""
    folder = volume.expected / "synced" / str(number)
    sizes = [
        0,
        LARGEST if number % 5 == 1 else 4096,
        *((number * 7919 + file * 104_729) % 200_000 for file in range(FILES - 2)),
    ]
    for file, size in enumerate(sizes):
        await asyncio.to_thread(_write, folder / f"file {file}", size)
    await volume.run("sync", f"{folder}/", f"jfs://{volume.name}/synced/{number}/")


async def _over_webdav(volume: Volume, port: int, number: int) -> None:
    name = f"webdav-{number}"
    content = await asyncio.to_thread(_write, volume.expected / name, 100_000 + number)
    await asyncio.to_thread(_request, port, "PUT", f"/{name}", content)
    if await asyncio.to_thread(_request, port, "GET", f"/{name}") != content:
        raise JuiceFsFailed(f"{name} has other content than was written")


def _request(port: int, method: str, path: str, body: bytes | None = None) -> bytes:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=COMMAND_S)) as connection:
        connection.request(method, path, body)
        answer = connection.getresponse()
        content = answer.read()
    if answer.status not in (200, 201, 204):
        raise JuiceFsFailed(f"{method} {path} was answered with {answer.status} {answer.reason}")
    return content


async def _answers(port: int) -> bool:
    try:
        await asyncio.to_thread(_request, port, "OPTIONS", "/")
    except (OSError, http.client.HTTPException, JuiceFsFailed):
        return False
    return True


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


async def _in_mount(volume: Volume, mount: Path, number: int) -> None:
    await asyncio.to_thread(_write_in_mount, volume.expected / str(number), mount / str(number))


def _write_in_mount(expected: Path, folder: Path) -> None:
    content = _write(expected / "renamed", 50_000)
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
    if different := _differences(expected, folder):
        raise JuiceFsFailed(f"{folder.name} has not what was written: {', '.join(different)}")


async def _compare(volume: Volume) -> str:
    """Read everything by another process than wrote it."""
    found = volume.directory / "found"
    await volume.run("sync", f"jfs://{volume.name}/", f"{found}/")
    if different := await asyncio.to_thread(_differences, volume.expected, found):
        raise JuiceFsFailed(
            f"{len(different)} files are not as they were written, among them {', '.join(different[:3])}"
        )
    return f"{len(_files_in(volume.expected))} files"


def _files_in(root: Path) -> set[Path]:
    return {path.relative_to(root) for path in root.rglob("*") if path.is_file()}


def _differences(expected: Path, found: Path) -> list[str]:
    """The files that are missing, too many, or of other content."""
    wanted, there = _files_in(expected), _files_in(found)
    changed = {path for path in wanted & there if (expected / path).read_bytes() != (found / path).read_bytes()}
    return [str(path) for path in sorted((wanted ^ there) | changed)]
